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

# These limits decide what is refused or evicted, and so are part of the log format. Scripts cached
# by EVAL are evicted oldest first.
EVAL_SCRIPTS_MAX: Final = 500
TEXT_BYTES_MAX: Final = 64 * 1024 * 1024

_FULL: Final = (
    "ERR too many scripts: SCRIPT FLUSH forgets all of them, FUNCTION FLUSH the libraries"
)
_NONE: Final[Mapping[bytes, Any]] = MappingProxyType({})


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


pack_library: Final = msgspec.msgpack.Encoder().encode
unpack_library: Final = msgspec.msgpack.Decoder(Library).decode


class ScriptCache(NamedTuple):
    """All cached scripts and libraries; immutable.

    Attributes:
        loaded: Source code by digest, from SCRIPT LOAD.
        passing: Source code by digest, from EVAL; may be evicted.
        size: Total bytes of source code.
        libraries: Libraries by name.
        functions: The library of each function, by the function's lowercase name.
    """

    loaded: Mapping[bytes, bytes] = _NONE
    passing: Mapping[bytes, bytes] = _NONE
    size: int = 0
    libraries: Mapping[bytes, Library] = _NONE
    functions: Mapping[bytes, Library] = _NONE

    def find(self, digest: bytes) -> bytes | None:
        """Return the source code of a script, if it is cached."""
        text = self.loaded.get(digest)
        return self.passing.get(digest) if text is None else text

    def with_text(self, digest: bytes, text: bytes, *, is_loaded: bool) -> ScriptCache:
        """Return a copy with the script added, evicting EVAL scripts as needed.

        Raises:
            CommandError: There is no room for it.
        """
        size = self.size - len(self.passing.get(digest, b"")) + len(text)
        passing = {key: value for key, value in self.passing.items() if key != digest}
        known = self._replace(passing=passing, size=size)._with_room(1)
        texts = {**(known.loaded if is_loaded else known.passing), digest: text}
        return known._replace(loaded=texts) if is_loaded else known._replace(passing=texts)

    def without_texts(self) -> ScriptCache:
        """Return a copy without scripts, keeping the libraries."""
        size = sum(len(library.text) for library in self.libraries.values())
        return ScriptCache(size=size, libraries=self.libraries, functions=self.functions)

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
            libraries={**known.libraries, library.name: library},
            functions={**known.functions, **functions},
        )._with_room(0)

    def without_library(self, name: bytes) -> ScriptCache:
        """Return a copy without the library, if it exists."""
        libraries = dict(self.libraries)
        library = libraries.pop(name, None)
        if library is None:
            return self
        kept = {key: one for key, one in self.functions.items() if one.name != name}
        size = self.size - len(library.text)
        return self._replace(size=size, libraries=libraries, functions=kept)

    def _with_room(self, coming: int) -> ScriptCache:
        """Return a copy that has room for `coming` more scripts, evicting the oldest from EVAL.

        Raises:
            CommandError: The content that cannot be evicted already exceeds the limit.
        """
        passing, size = dict(self.passing), self.size
        while passing and (size > TEXT_BYTES_MAX or len(passing) + coming > EVAL_SCRIPTS_MAX):
            size -= len(passing.pop(next(iter(passing))))
        if size > TEXT_BYTES_MAX:
            raise CommandError(_FULL)
        return self._replace(passing=passing, size=size)
