"""The script cache and the function libraries.

Both are replicated, so that EVALSHA and FCALL keep working after a leader change.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_dict
from raftkv.kv.algorithms.ordered_map import OrderedMap
from raftkv.kv.state.owners import NO_OWNER
from raftkv.system.fair_share import Budget, budget_of

# These limits decide what is refused or evicted, and so are part of the log format.
EVAL_SCRIPTS_MAX: Final = 500
TEXT_BYTES_MAX: Final = 64 * 1024 * 1024
# Counted for each loaded script in its owner's share, beside its text.
_SCRIPT_BYTES: Final = 256

_FULL: Final = (
    "ERR too many scripts: SCRIPT FLUSH forgets all of them, FUNCTION FLUSH the libraries"
)
_NONE: Final[Mapping[Any, Any]] = MappingProxyType({})


def digest_of(text: bytes) -> bytes:
    """Return a script's SHA-1 in hex, by which EVALSHA names it."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


class Function(NamedTuple):
    """Metadata of a function, available without running its library.

    Attributes:
        name: As registered; requests match it case-insensitively.
        description: As registered, if any.
        flags: As registered, such as `no-writes`.
    """

    name: bytes
    description: bytes | None
    flags: tuple[bytes, ...]


class Library(NamedTuple):
    """A library's name, source code and functions, as loaded by FUNCTION LOAD."""

    name: bytes
    text: bytes
    functions: tuple[Function, ...]


_NO_LIBRARIES: Final[OrderedMap[Library]] = OrderedMap()
pack_library: Final = msgspec.msgpack.Encoder().encode
unpack_library: Final = msgspec.msgpack.Decoder(Library).decode


class Script(NamedTuple):
    """A cached script.

    Attributes:
        text: Its source code.
        owner: Whose share of the cache it counts towards: that of the first user who sent it.
        position: For SCRIPT LOAD, how many loaded scripts are older.
    """

    text: bytes
    owner: int = NO_OWNER
    position: int = 0


class ScriptCache(NamedTuple):
    """All cached scripts and libraries; immutable.

    Attributes:
        loaded: Scripts by digest, from SCRIPT LOAD.
        passing: Scripts by digest, from EVAL, oldest first; may be evicted.
        size: Total bytes of source code.
        libraries: Libraries by name, oldest first.
        functions: The library of each function, by the function's lowercase name.
        loaded_bytes: The accounted size of the loaded scripts of each owner.
        library_bytes: The libraries' part of `size`.
    """

    loaded: Mapping[bytes, Script] = _NONE
    passing: Mapping[bytes, Script] = _NONE
    size: int = 0
    libraries: OrderedMap[Library] = _NO_LIBRARIES
    functions: Mapping[bytes, Library] = _NONE
    loaded_bytes: Mapping[int, int] = _NONE
    library_bytes: int = 0

    def find(self, digest: bytes) -> bytes | None:
        """Return the source code of a script, if it is cached."""
        script = self.loaded.get(digest) or self.passing.get(digest)
        return None if script is None else script.text

    def budget(self) -> Budget[int]:
        """Return who holds the part of the cache that cannot be evicted."""
        libraries = (NO_OWNER, self.library_bytes)
        return budget_of("script cache", TEXT_BYTES_MAX, [libraries, *self.loaded_bytes.items()])

    def check_share(self, owner: int, passing_bytes: int = 0) -> None:
        """Raise `CommandError` if an owner, with a script from EVAL, exceeds its share."""
        budget = self.budget()
        budget.add(owner, passing_bytes)
        if budget.is_over_share(owner):
            raise CommandError(_FULL)

    def with_text(self, digest: bytes, text: bytes, owner: int, *, is_loaded: bool) -> ScriptCache:
        """Return a copy with the script added, evicting EVAL scripts as needed.

        Raises:
            CommandError: There is no room for it.
        """
        passing = dict(self.passing)
        size = self.size - len(passing.pop(digest, Script(b"")).text)
        known = self._replace(passing=passing, size=size)._with_room(1, len(text))
        return known.with_script(digest, text, owner, is_loaded=is_loaded)

    def with_script(
        self, digest: bytes, text: bytes, owner: int, *, is_loaded: bool
    ) -> ScriptCache:
        """Return a copy with a new script added, whatever the limits."""
        size = self.size + len(text)
        if not is_loaded:
            return self._replace(passing={**self.passing, digest: Script(text, owner)}, size=size)
        script = Script(text, owner, len(self.loaded))
        held = self.loaded_bytes.get(owner, 0) + len(text) + _SCRIPT_BYTES
        return self._replace(
            loaded=persistent_dict.updated(self.loaded or {}, {digest: script}),
            loaded_bytes={**self.loaded_bytes, owner: held},
            size=size,
        )

    def without_texts(self) -> ScriptCache:
        """Return a copy without scripts, keeping the libraries."""
        return self._replace(
            loaded=_NONE, passing=_NONE, loaded_bytes=_NONE, size=self.library_bytes
        )

    def without_libraries(self) -> ScriptCache:
        """Return a copy without libraries, keeping the scripts."""
        size = self.size - self.library_bytes
        return self._replace(size=size, libraries=_NO_LIBRARIES, functions=_NONE, library_bytes=0)

    def with_library(self, library: Library) -> ScriptCache:
        """Return a copy with the library added, replacing one of the same name.

        Raises:
            CommandError: There is no room for it, or another library has one of its functions.
        """
        known = self.without_library(library.name)
        for function in library.functions:
            if function.name.lower() in known.functions:
                name = function.name.decode()
                raise CommandError(f"ERR Function {name} already exists")
        functions = dict.fromkeys([one.name.lower() for one in library.functions], library)
        return known._replace(
            size=known.size + len(library.text),
            libraries=known.libraries.with_last(library.name, library),
            functions=persistent_dict.updated(known.functions or {}, functions),
            library_bytes=known.library_bytes + len(library.text),
        )._with_room(0, 0)

    def without_library(self, name: bytes) -> ScriptCache:
        """Return a copy without the library, if it exists."""
        library = self.libraries.get(name)
        if library is None:
            return self
        functions = self.functions
        for key in {one.name.lower() for one in library.functions}:
            functions = persistent_dict.without(functions, key)
        return self._replace(
            size=self.size - len(library.text),
            libraries=self.libraries.without(name),
            functions=functions,
            library_bytes=self.library_bytes - len(library.text),
        )

    def _with_room(self, count: int, coming_bytes: int) -> ScriptCache:
        """Return a copy that has room for `count` more scripts of this total size.

        It evicts the oldest scripts from EVAL of the owner who has the most.

        Raises:
            CommandError: The content that cannot be evicted already exceeds the limit.
        """
        passing, size = dict(self.passing), self.size
        bytes_max = TEXT_BYTES_MAX - coming_bytes
        while passing and (size > bytes_max or len(passing) + count > EVAL_SCRIPTS_MAX):
            by_size = size > bytes_max
            amounts = [(one.owner, len(one.text) + 1 if by_size else 1) for one in passing.values()]
            owner = budget_of("scripts from EVAL", EVAL_SCRIPTS_MAX, amounts).largest()
            oldest = next(key for key, one in passing.items() if one.owner == owner)
            size -= len(passing.pop(oldest).text)
        if size > bytes_max:
            raise CommandError(_FULL)
        return self._replace(passing=passing, size=size)
