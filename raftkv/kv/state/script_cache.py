"""The texts of scripts that every node knows by their digests, and the libraries of functions.

They are part of the state, so that EVALSHA and FCALL work after a change of leader. Owner:
`keyspace`; `scripts` and `libraries` change them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.errors import CommandError

# These limits decide what is refused or forgotten, and so are part of the log format.
# Scripts that EVAL has brought along; the oldest goes for a new one.
PASSING_MAX: Final = 500
TEXT_BYTES_MAX: Final = 64 * 1024 * 1024

_FULL: Final = (
    "ERR too many scripts: SCRIPT FLUSH forgets all of them, FUNCTION FLUSH the libraries"
)
_NONE: Final[Mapping[bytes, Any]] = MappingProxyType({})


def digest_of(text: bytes) -> bytes:
    """Return the name of a script: its SHA-1."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


class Function(NamedTuple):
    """What is known of a function without its library being run.

    Attributes:
        name: As the library writes it; requests may write it in any case.
        description: Of the library, if any.
        flags: What the library says of it, such as `no-writes`.
    """

    name: bytes
    description: bytes | None
    flags: tuple[bytes, ...]


class Library(NamedTuple):
    """Functions that were loaded together.

    Attributes:
        name: That of the library.
        text: As a client has sent it.
        functions: All of them.
    """

    name: bytes
    text: bytes
    functions: tuple[Function, ...]


pack_library: Final = msgspec.msgpack.Encoder().encode
unpack_library: Final = msgspec.msgpack.Decoder(Library).decode


class KnownScripts(NamedTuple):
    """All of them; never changed, but replaced.

    Attributes:
        loaded: Texts by digest, of SCRIPT LOAD.
        passing: The same, of EVAL.
        size: Bytes of all texts.
        libraries: By name.
        functions: The library of each function, by the name of that in small letters.
    """

    loaded: Mapping[bytes, bytes] = _NONE
    passing: Mapping[bytes, bytes] = _NONE
    size: int = 0
    libraries: Mapping[bytes, Library] = _NONE
    functions: Mapping[bytes, Library] = _NONE

    def find(self, digest: bytes) -> bytes | None:
        """Return the text of a script."""
        text = self.loaded.get(digest)
        return self.passing.get(digest) if text is None else text

    def with_text(self, digest: bytes, text: bytes, *, is_loaded: bool) -> KnownScripts:
        """Return all of these and one more, for which those go that are in its way.

        Raises:
            CommandError: There is no room for it.
        """
        size = self.size - len(self.passing.get(digest, b"")) + len(text)
        passing = {key: value for key, value in self.passing.items() if key != digest}
        known = self._replace(passing=passing, size=size)._with_room(1)
        texts = {**(known.loaded if is_loaded else known.passing), digest: text}
        return known._replace(loaded=texts) if is_loaded else known._replace(passing=texts)

    def without_texts(self) -> KnownScripts:
        """Return the libraries alone."""
        size = sum(len(library.text) for library in self.libraries.values())
        return KnownScripts(size=size, libraries=self.libraries, functions=self.functions)

    def with_library(self, library: Library) -> KnownScripts:
        """Return all of these and a library, in the place of the one with its name.

        Raises:
            CommandError: There is no room for it, or another library has one of its functions.
        """
        known = self.without_library(library.name)
        for function in library.functions:
            if function.name.lower() in known.functions:
                name = function.name.decode()
                raise CommandError(f"ERR Function {name} already exists")
        functions = dict.fromkeys((one.name.lower() for one in library.functions), library)
        return known._replace(
            size=known.size + len(library.text),
            libraries={**known.libraries, library.name: library},
            functions={**known.functions, **functions},
        )._with_room(0)

    def without_library(self, name: bytes) -> KnownScripts:
        """Return these without a library, if there is one of this name."""
        libraries = dict(self.libraries)
        library = libraries.pop(name, None)
        if library is None:
            return self
        kept = {key: one for key, one in self.functions.items() if one.name != name}
        size = self.size - len(library.text)
        return self._replace(size=size, libraries=libraries, functions=kept)

    def _with_room(self, coming: int) -> KnownScripts:
        """Return these without the oldest scripts of EVAL that leave no room for coming ones.

        Raises:
            CommandError: The others alone are too large.
        """
        passing, size = dict(self.passing), self.size
        while passing and (size > TEXT_BYTES_MAX or len(passing) + coming > PASSING_MAX):
            size -= len(passing.pop(next(iter(passing))))
        if size > TEXT_BYTES_MAX:
            raise CommandError(_FULL)
        return self._replace(passing=passing, size=size)
