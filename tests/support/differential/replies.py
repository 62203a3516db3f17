"""RESP2 and RESP3 replies as values that preserve every difference a client can see.

A bulk string is `bytes`, an integer `int`, an array `list`, and a RESP3 null `None`. The classes
here represent the other types.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol


class Reader(Protocol):
    """A byte source from which replies are read."""

    def readline(self) -> bytes:
        """Return the bytes up to the next line end."""
        ...

    def read(self, size: int, /) -> bytes:
        """Return exactly the requested number of bytes."""
        ...


@dataclass(frozen=True)
class Simple:
    """A simple string such as OK."""

    text: str


@dataclass(frozen=True)
class Failed:
    """An error reply."""

    text: str


@dataclass(frozen=True)
class Double:
    """A RESP3 double, in its original text form."""

    text: bytes


@dataclass(frozen=True)
class NullArray:
    """The null array of RESP2."""


class Map(list[Any]):
    """A RESP3 map, as alternating keys and values."""


class Set(list[Any]):
    """A RESP3 set."""


class Push(list[Any]):
    """A RESP3 push message."""


_LISTS = {b"*": list, b"%": Map, b"~": Set, b">": Push}


def read_reply(reader: Reader) -> Any:
    """Read one reply.

    Raises:
        EOFError: The input has ended.
        ValueError: The input is not valid RESP.
    """
    line = reader.readline()
    if not line:
        raise EOFError("the connection was closed")
    kind, rest = line[:1], line[1:-2]
    if line[-2:] != b"\r\n" or b"\r" in rest:
        raise ValueError(f"a broken line: {line!r}")
    if kind == b"+":
        return Simple(rest.decode("utf-8", "surrogateescape"))
    if kind == b"-":
        return Failed(rest.decode("utf-8", "surrogateescape"))
    if kind == b":":
        return int(rest)
    if kind == b",":
        return Double(rest)
    if kind == b"_":
        return None
    if kind == b"#":
        return Simple(f"#{rest.decode()}")
    size = int(rest)
    if kind in (b"$", b"="):
        return None if size < 0 else _read_string(reader, size)
    if kind not in _LISTS:
        raise ValueError(f"an unknown type: {line!r}")
    if size < 0:
        return NullArray()
    count = 2 * size if kind == b"%" else size
    return _LISTS[kind](read_reply(reader) for _ in range(count))


def _read_string(reader: Reader, size: int) -> bytes:
    data = reader.read(size + 2)
    if data[size:] != b"\r\n":
        raise ValueError(f"a string that does not have {size} bytes: {data[:200]!r}")
    return data[:size]
