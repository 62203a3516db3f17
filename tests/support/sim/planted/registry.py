"""Registers and installs planted bugs. The product has no switches for them.

A mutant is a subclass or a replaced function that removes one rule. `tests.tools.sim.mutants` runs
them.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import FunctionType
from typing import Any

from raftkv.engine.core import RaftCore
from tests.support.engine.parts import core_with

_MODULES = ("consensus", "reads", "history", "past_reads", "watches", "versions", "sessions",
            "scripts", "acl", "encryption", "chunks", "stalls", "clocks", "search",
            "old_copies", "returns")  # fmt: skip

Plant = Callable[[], AbstractContextManager[type[RaftCore]]]


@dataclass(frozen=True)
class Mutant:
    """One planted bug.

    Attributes:
        name: Name on the command line and the generated page.
        rule: The rule that the bug breaks, in one line.
        plant: Context manager that installs the bug and yields the core class to run.
        first_seed: Lower seeds cannot find it.
    """

    name: str
    rule: str
    plant: Plant
    first_seed: int


_MUTANTS: dict[str, Mutant] = {}


def all_mutants() -> dict[str, Mutant]:
    """Return the mutants by name; each module registers its own when it is imported."""
    for name in _MODULES:
        importlib.import_module(f"{__package__}.{name}")
    return _MUTANTS


def mutant(name: str, rule: str, first_seed: int = 0) -> Callable[[Plant], Plant]:
    def add(plant: Plant) -> Plant:
        _MUTANTS[name] = Mutant(name, rule, plant, first_seed)
        return plant

    return add


def engine_bug(name: str, rule: str, *others: type) -> Callable[[type], type]:
    """Register a subclass of a part of the engine, and any other parts, as a planted bug."""

    def add(part: type) -> type:
        mutant(name, rule)(lambda: contextlib.nullcontext(core_with(part, *others)))
        return part

    return add


def core_bug(name: str, rule: str) -> Callable[[type[RaftCore]], type[RaftCore]]:
    """Register a core subclass as a planted bug."""

    def add(core_class: type[RaftCore]) -> type[RaftCore]:
        mutant(name, rule)(lambda: contextlib.nullcontext(core_class))
        return core_class

    return add


def patch_bug(name: str, rule: str, owner: Any, **replacements: Any) -> None:
    """Register replaced attributes of a module or class as a planted bug."""
    mutant(name, rule)(lambda: patched(owner, **replacements))


def _check_parameters(original: object, replacement: object) -> None:
    """Refuse an outdated replacement: its `TypeError` would fail tests as if they found the bug."""
    if inspect.isfunction(original) and inspect.isfunction(replacement):
        theirs, ours = _positional_counts(original), _positional_counts(replacement)
        if not any(count in ours for count in theirs):
            raise TypeError(f"{replacement.__name__} cannot replace {original.__qualname__}")


def _positional_counts(function: FunctionType) -> range:
    code = function.__code__
    most = 255 if code.co_flags & inspect.CO_VARARGS else code.co_argcount
    return range(code.co_argcount - len(function.__defaults__ or ()), most + 1)


@contextlib.contextmanager
def patched(owner: Any, **replacements: Any) -> Iterator[type[RaftCore]]:
    """Temporarily set attributes that a module or class has, or inherits."""
    own = dict(vars(owner))
    for name, value in replacements.items():
        _check_parameters(inspect.getattr_static(owner, name), value)
    for name, value in replacements.items():
        setattr(owner, name, value)
    try:
        yield RaftCore
    finally:
        for name in replacements:
            if name in own:
                setattr(owner, name, own[name])
            else:
                delattr(owner, name)
