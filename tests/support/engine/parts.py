"""Builds an engine in which some parts are replaced, to remove a rule."""

from raftkv.engine.core import RaftCore


def core_with(*replacements: type) -> type[RaftCore]:
    """Return a core class whose parts, or whose `Engine`, are of the given subclasses.

    A replaced part can reach all others through `self.engine`.
    """

    class Core(RaftCore):
        def __init__(self, **arguments):
            super().__init__(**arguments)
            parts = {type(part): part for part in (self._engine, *vars(self._engine).values())}
            for replacement in replacements:
                part = parts[next(base for base in replacement.__mro__ if base in parts)]
                part.__class__ = replacement
                part.engine = self._engine
            self._engine.members.invalidate()

    return Core
