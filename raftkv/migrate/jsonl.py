"""The file formats of `export` and `import`: JSON Lines and RESP commands.

A key is one `Part`, or several if it is a large collection. Each JSON line holds one part:

    {"key": "user:7", "type": "hash", "value": [["name", "ada"]], "expires_at_ms": 1790000000000}

* `db` is the database, omitted for database 0.
* `value` is a string for a string, a list for a list or set, and a list of pairs for a hash (field,
  value) or sorted set (member, score). Bytes that are not UTF-8 are `{"base64": "..."}`.
* The `value` of a JSON document, whose type is `ReJSON-RL`, is a string with its text.
* `fields_expire_at_ms` lists (field, time) pairs for hash fields with their own TTL.
* In a multi-part key, all parts but the first have `part`, numbered from 1, and all but the last
  have `"more": true`.
* The type `library` is not a key: it has the name and the source code of a function library.
* Nor is `index`: it has the name of a search index, and the further arguments of FT.CREATE. For
  an alias, it has `ALIASOF` and the name of the index instead.

This module also splits values into parts, and builds the commands that recreate a key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched, chain, count
from operator import length_hint
from typing import Annotated, Any, BinaryIO, NamedTuple
from zlib import crc32

import msgspec

from raftkv.encoding.text import as_json
from raftkv.errors import RaftKvError
from raftkv.kv.catalog.databases import DATABASES, STAGING_PREFIX, STAGING_SUFFIX
from raftkv.kv.rdb.dump_restore import VERSION_OF_IMPORTS, seal
from raftkv.kv.rdb.reader import (
    EXPIRING_HASHES,
    HASH,
    LIST,
    SET,
    ZSET_OF_TEXT,
    kind_of,
    open_value,
    read_items,
)
from raftkv.kv.rdb.streams import read_stream
from raftkv.kv.rdb.writer import write_length, write_string
from raftkv.kv.state.entries import Value, is_string
from raftkv.migrate.data_types import TYPES, Base64, bytes_of, grouped
from raftkv.migrate.indexes import ALIAS_OF
from raftkv.migrate.redis_records import Command, Record
from raftkv.migrate.streams import commands_of_stored
from raftkv.system.text_files import why_not_plain

# Maximum elements and bytes per part.
PART_ELEMENTS = 1000
PART_BYTES = 256 * 1024
# So many parts of these types are reordered at once.
_SORTED_PARTS = 64
_MAPS = ("hash", "set", "zset")
# The RDB encodings that consist of a count and the items of a part.
_PLAIN_CODES = {"hash": HASH, "list": LIST, "set": SET, "zset": ZSET_OF_TEXT}
# Maximum size of one line or command; larger than any value.
LINE_BYTES_MAX = 1024 * 1024 * 1024
# Maximum size of a line between the commands of an append-only file.
_ANNOTATION_BYTES_MAX = 1024

# The types that a line may have. The code of a library is written like a string.
LINE_TYPES = {**TYPES, "library": TYPES["string"], "index": TYPES["list"]}
_BY_LOWER_NAME = {name.lower(): name for name in LINE_TYPES}
# Prefix of the key in which a value is assembled before it is renamed. Deterministic, so the next
# import replaces the leftovers of an interrupted one.
# Length of a SHA-256 digest in hexadecimal.
_DIGEST_SIZE = 64


class Part(NamedTuple):
    """A key, or one chunk of a large key.

    Attributes:
        key: Name of the key.
        kind: Type, as reported by TYPE.
        items: The value of a string; the elements of a list or set; alternating fields and values,
            or members and scores; or the result of `flat_commands` for a stream.
        expires_at_ms: Expiry as a Unix time, or 0.
        number: Index of the part within its key, from 0.
        more: Another part of this key follows.
        field_deadlines: Hash fields that have their own expiry, with the Unix times.
        database: Database of the key.
    """

    key: bytes
    kind: str
    items: list[bytes]
    expires_at_ms: int = 0
    number: int = 0
    more: bool = False
    field_deadlines: tuple[tuple[bytes, int], ...] = ()
    database: int = 0


def parts_of_value(key: bytes, value: Value, expires_at_ms: int, database: int) -> Iterable[Part]:
    """Split a value of the store, for an export."""
    if is_string(value):
        return [Part(key, "string", [bytes(value)], expires_at_ms, database=database)]
    kind = value.type_name
    return _split(key, kind, TYPES[kind].elements(value), expires_at_ms, database)


def parts_of(record: Record) -> Iterator[Part]:
    """Split an RDB value that is too large for one RESTORE; one without elements has no parts.

    Raises:
        ProtocolError: The value is malformed.
    """
    code, reader = open_value(record.value)
    kind = kind_of(record.value)
    if kind == "stream":
        elements = commands_of_stored(read_stream(code, reader))
    else:
        width = 3 if code in EXPIRING_HASHES else TYPES[kind].width
        elements = grouped(read_items(code, reader), width)
        if kind in _MAPS:
            elements = _by_leaf(elements)
    return (one for one in _split(record.key, kind, elements, record.expires_at_ms, 0) if one.items)


def _by_leaf(elements: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
    """Bring the members together that share a leaf of the store's map, which each part copies."""
    for chunks in batched(_chunks(elements), _SORTED_PARTS, strict=False):
        some = list(chain.from_iterable(chunks))
        if len(some) > PART_ELEMENTS:
            some.sort(key=lambda element: crc32(element[0]))
        yield from some


def _split(
    key: bytes, kind: str, elements: Iterable[Sequence[Any]], expires_at_ms: int, database: int
) -> Iterator[Part]:
    chunks = _chunks(elements)
    chunk = next(chunks, ())
    for number in count():
        following = next(chunks, ())
        is_timed = kind == "hash" and chunk and len(chunk[0]) == 3
        deadlines = tuple((field, ms) for field, _, ms in chunk if ms) if is_timed else ()
        items, deadline = TYPES[kind].flatten(chunk), 0 if following else expires_at_ms
        yield Part(key, kind, items, deadline, number, bool(following), deadlines, database)
        if not (chunk := following):
            return


def _chunks(elements: Iterable[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    for batch in batched(elements, PART_ELEMENTS, strict=False):
        first = 0
        if _size(chain.from_iterable(batch)) > PART_BYTES:
            size = 0
            for position, element_size in enumerate(map(_size, batch)):
                if position > first and size + element_size > PART_BYTES:
                    yield batch[first:position]
                    first, size = position, 0
                size += element_size
        yield batch[first:]


def _size(items: Iterable[object]) -> int:
    # The hint for a score or a deadline is 0.
    return sum(map(length_hint, items))


# ------------------------------------------------------------------ JSON


_Text = str | Base64


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    key: _Text
    type: str
    value: str | Base64 | list[str | Base64 | list[str | Base64 | float]]
    # Other tools write null for absent fields.
    expires_at_ms: int | None = 0
    part: int | None = 0
    more: bool | None = False
    fields_expire_at_ms: list[tuple[str | Base64, int]] | None = None
    db: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)] | None = 0


_ENCODER = msgspec.json.Encoder()
# Not strict, because other tools also write integers as strings or floats.
_DECODER = msgspec.json.Decoder(_Line, strict=False)


def line_of(part: Part) -> bytes:
    """Encode a key, or one chunk of a large key, as a JSON line."""
    value = LINE_TYPES[part.kind].to_json(part.items)
    line = {"key": as_json(part.key), "type": part.kind, "value": value}
    if part.database:
        line["db"] = part.database
    if part.expires_at_ms:
        line["expires_at_ms"] = part.expires_at_ms
    if part.number:
        line["part"] = part.number
    if part.more:
        line["more"] = True
    if part.field_deadlines:
        line["fields_expire_at_ms"] = [[as_json(field), ms] for field, ms in part.field_deadlines]
    return msgspec.json.format(_ENCODER.encode(line), indent=0) + b"\n"


def part_of(line: bytes) -> Part:
    """Parse one JSON line.

    Raises:
        RaftKvError: The line is not valid JSON or does not match the format.
    """
    try:
        read = _DECODER.decode(line)
        # Accept type names in any case.
        name = read.type.lower()
        if (kind := _BY_LOWER_NAME.get(name)) is None:
            raise ValueError(f"type must be one of {', '.join(LINE_TYPES)}, got {name!r}")
        return Part(
            bytes_of(read.key),
            kind,
            _items_of(kind, read.value),
            read.expires_at_ms or 0,
            read.part or 0,
            bool(read.more),
            tuple((bytes_of(field), ms) for field, ms in read.fields_expire_at_ms or ()),
            read.db or 0,
        )
    except (msgspec.MsgspecError, UnicodeDecodeError, ValueError) as error:
        raise RaftKvError(why_not_plain(line) or f"invalid key record: {error}") from None


def _items_of(kind: str, value: object) -> list[bytes]:
    row = LINE_TYPES[kind]
    if row.is_text:
        return [bytes_of(value)]
    if not isinstance(value, list):
        raise ValueError(f"the value of a {kind} must be a list")
    return row.from_json(value)


# -------------------------------------------------------------- commands


def staging_key(key: bytes, *, beside: bool = False) -> bytes:
    """Return the temporary key in which `key` is assembled.

    A long key is replaced by its digest, because the prefix could make it exceed the key limit.

    Args:
        key: The final name.
        beside: Begin with that name, for a user who may write only keys with certain prefixes.
    """
    if beside:
        return key + STAGING_SUFFIX
    if len(key) >= _DIGEST_SIZE:
        # Unhashed keys are shorter than a digest, so the two cannot collide.
        key = hashlib.sha256(key).hexdigest().encode()
    return STAGING_PREFIX + key


def replay_commands(part: Part) -> list[Command]:
    """Return plain Redis commands that recreate a key, or one chunk of a large key."""
    if part.kind == "string":
        return [set_command(part)]
    if part.kind == "library":
        return [library_command(part.items[0], replace=True)]
    if part.kind == "index":
        is_alias = part.items[:1] == [ALIAS_OF]
        return [(b"FT.ALIASADD" if is_alias else b"FT.CREATE", part.key, *part.items[is_alias:])]
    commands: list[Command] = [] if part.number else [(b"DEL", part.key)]
    commands += fill_commands(part.key, part)
    if not part.more and part.expires_at_ms:
        commands.append((b"PEXPIREAT", part.key, b"%d" % part.expires_at_ms))
    return commands


def library_command(code: bytes, *, replace: bool) -> Command:
    """Return the command that loads a function library."""
    return (b"FUNCTION", b"LOAD", *[b"REPLACE"] * replace, code)


def set_command(part: Part) -> Command:
    """Return the command that writes a string, with its deadline."""
    (command,) = TYPES["string"].add(part.key, part.items)
    return (*command, b"PXAT", b"%d" % part.expires_at_ms) if part.expires_at_ms else command


def restore_command(key: bytes, value: bytes, expires_at_ms: int, *, replace: bool) -> Command:
    """Return the command that writes an RDB value, with its deadline."""
    payload = seal(value, VERSION_OF_IMPORTS)
    return b"RESTORE", key, b"%d" % expires_at_ms, payload, b"ABSTTL", *[b"REPLACE"] * replace


def is_plain_collection(part: Part) -> bool:
    """Whether `rdb_value` can encode the only part of a key, and that is small."""
    is_small = 0 < len(part.items) <= 2 * PART_ELEMENTS and _size(part.items) <= PART_BYTES
    return is_small and part.kind in _PLAIN_CODES and not part.field_deadlines


def rdb_value(part: Part) -> bytes:
    """Encode a plain collection. RESTORE refuses it if a member occurs twice."""
    length = write_length(len(part.items) // TYPES[part.kind].width)
    return b"".join([bytes((_PLAIN_CODES[part.kind],)), length, *map(write_string, part.items)])


def fill_commands(key: bytes, part: Part) -> list[Command]:
    """Return the commands that add a part to `key`, without the deadline of a collection."""
    commands = TYPES[part.kind].add(key, part.items) if part.items else []
    commands += (
        (b"HPEXPIREAT", key, b"%d" % expires_at_ms, b"FIELDS", b"1", field)
        for field, expires_at_ms in part.field_deadlines
    )
    return commands


def read_command(stream: BinaryIO) -> tuple[Command, int] | None:
    """Read the next RESP command from a file.

    Bare LF line endings are accepted, since some editors convert them. If that conversion altered a
    value, its length no longer matches and the command is rejected.

    Returns:
        The command and the bytes consumed, including blank lines and annotations (`#TS:...`) before
        it; None at the end.

    Raises:
        RaftKvError: The data is not an array of bulk strings, or is truncated.
    """
    size = 0
    header = b" "
    while header.isspace() or (header.startswith(b"#") and b"\r" not in header.rstrip()):
        header = stream.readline(_ANNOTATION_BYTES_MAX)
        size += len(header)
    if not header:
        return None
    args: list[bytes] = []
    for _ in range(_length(header, b"*")):
        header = stream.readline(64)
        length = _length(header, b"$")
        end = b"\r\n" if header.endswith(b"\r\n") else b"\n"
        arg = stream.read(length + len(end))
        # Some editors omit the final line ending.
        is_last = len(arg) == length and end == b"\r\n"
        if len(arg) < length or (arg[length:] != end and not is_last):
            raise RaftKvError(
                "invalid command: an argument is truncated or does not match its declared length"
            )
        args.append(arg[:length])
        size += len(header) + len(arg)
    if not args:
        raise RaftKvError("invalid command: the RESP array is empty")
    return tuple(args), size


def _length(header: bytes, mark: bytes) -> int:
    digits = header[1:].strip()
    if header[:1] != mark or header[-1:] != b"\n" or not digits.isdigit():
        expected = f"expected {mark.decode()} followed by a length"
        raise RaftKvError(f"invalid command: {why_not_plain(header) or expected}")
    length = int(digits)
    if length > LINE_BYTES_MAX:
        raise RaftKvError(
            f"invalid command: length {length} exceeds the maximum of {LINE_BYTES_MAX}"
        )
    return length
