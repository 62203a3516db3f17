"""Splits large Redis values into chunks for import.

RESTORE is limited to one request. A larger value is assembled under a staging key, like a large key
in a `raftkv export` file.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, cast

from raftkv.kv.commands.streams.packing import LOWEST
from raftkv.kv.rdb.dump_restore import VERSION_OF_IMPORTS, seal
from raftkv.kv.rdb.reader import EXPIRING_HASHES, RdbReader, groups_of, read_expiring_hash
from raftkv.kv.rdb.streams import StoredStream, build_stream, read_stream
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate.jsonl import PART_BYTES, PART_ELEMENTS, Command, Kind, Part, flat_commands
from raftkv.migrate.redis_records import Record, kind_of

# No limit: the user asked to import the whole value.
_ANY: Final = 1 << 62
_WIDTHS: Final = {"hash": 2, "zset": 2}


def parts_of(record: Record) -> Iterator[Part]:
    """Split a non-string Redis value into chunks for import.

    Raises:
        ProtocolError: The value is malformed.
    """
    code = record.value[0]
    kind = cast(Kind, kind_of(code))
    reader = RdbReader(record.value, bytes_max=_ANY, items_max=_ANY)
    reader.take(1)
    elements: Iterable[tuple[Any, ...]]
    if kind == "stream":
        elements = _commands_of(read_stream(code, reader))
    elif code in EXPIRING_HASHES:
        elements = _tuples(read_expiring_hash(code, reader), 3)
    else:
        items = (item for group in groups_of(code, reader) for item in group)
        elements = _tuples(items, _WIDTHS.get(kind, 1))
    number = 0
    before: Part | None = None
    for piece in _pieces(elements):
        if before is not None:
            yield before
            number += 1
        field_deadlines = tuple(
            (one[0], one[2]) for one in piece if code in EXPIRING_HASHES and one[2]
        )
        args = flat_commands(piece) if kind == "stream" else _joined(piece)
        before = Part(record.key, kind, args, 0, number, more=True, field_deadlines=field_deadlines)
    if before is not None:
        yield before._replace(more=False, expires_at_ms=record.expires_at_ms)


def _tuples(items: Iterable[Any], width: int) -> Iterator[tuple[Any, ...]]:
    return zip(*[iter(items)] * width, strict=True)


def _joined(elements: Iterable[tuple[Any, ...]]) -> list[bytes]:
    """Flatten elements, dropping deadlines and formatting scores as text."""
    args = (arg for element in elements for arg in element[:2])
    return [arg if isinstance(arg, bytes) else repr(arg).encode() for arg in args]


def _pieces(elements: Iterable[tuple[Any, ...]]) -> Iterator[list[tuple[Any, ...]]]:
    """Group elements into chunks that stay within the limits on element count and size."""
    some: list[tuple[Any, ...]] = []
    size = 0
    for element in elements:
        element_size = sum(len(arg) for arg in element if isinstance(arg, bytes))
        if some and (len(some) == PART_ELEMENTS or size + element_size > PART_BYTES):
            yield some
            some, size = [], 0
        some.append(element)
        size += element_size
    if some:
        yield some


def _id(id_: tuple[int, int]) -> bytes:
    return b"%d-%d" % id_


def _commands_of(stream: StoredStream) -> Iterator[Command]:
    """Yield the commands that recreate a stream, without its key.

    The consumer groups come first, as a RESTORE: they are small, and only a dump captures all their
    state.
    """
    empty = StoredStream(LOWEST, 0, LOWEST, [], stream.groups)
    payload = seal(write_value(build_stream(empty)), VERSION_OF_IMPORTS)
    yield b"RESTORE", b"0", payload, b"REPLACE"
    for ms, number, args in stream.entries:
        yield b"XADD", _id((ms, number)), *args
    added, removed = b"%d" % stream.added, _id(stream.removed)
    yield b"XSETID", _id(stream.last), b"ENTRIESADDED", added, b"MAXDELETEDID", removed
