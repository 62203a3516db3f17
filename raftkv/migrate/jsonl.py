"""The file formats of `export` and `import`: JSON Lines and RESP commands.

A key is one `Part`, or several if it is a large collection. Each JSON line holds one part:

    {"key": "user:7", "type": "hash", "value": [["name", "ada"]], "expires_at_ms": 1790000000000}

* `db` is the database, omitted for database 0.
* `value` is a string for a string, a list for a list or set, and a list of pairs for a hash (field,
  value) or sorted set (member, score). Bytes that are not UTF-8 are `{"base64": "..."}`.
* `fields_expire_at_ms` lists (field, time) pairs for hash fields with their own TTL.
* In a multi-part key, all parts but the first have `part`, numbered from 1, and all but the last
  have `"more": true`.
* The type `library` is not a key: it has the name and the source code of a function library.

This module also builds the commands that recreate a key.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import json
from collections.abc import Sequence
from math import isnan
from typing import Annotated, Any, BinaryIO, Literal, NamedTuple, cast, get_args

import msgspec

from raftkv.encoding.text import as_json
from raftkv.errors import RaftKvError
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.catalog.databases import DATABASES

Kind = Literal["string", "hash", "list", "set", "zset", "stream", "library"]
_KINDS: tuple[str, ...] = get_args(Kind)
Command = tuple[bytes, ...]

# Maximum elements and bytes per part.
PART_ELEMENTS = 1000
PART_BYTES = 256 * 1024
# Maximum size of one line or command; larger than any value.
LINE_BYTES_MAX = 1024 * 1024 * 1024
# Maximum size of a line between the commands of an append-only file.
_ANNOTATION_BYTES_MAX = 1024

# The command that adds elements to each collection type.
_ADD: dict[str, bytes] = {"hash": b"HSET", "list": b"RPUSH", "set": b"SADD", "zset": b"ZADD"}
# Commands allowed in a stream's value; a file must not be able to run any others.
_STREAM_COMMANDS = frozenset(
    (b"XADD", b"XSETID", b"XGROUP", b"XCLAIM", b"XNACK", b"XDEL", b"XTRIM")
)
# The types whose value is one string.
SINGLE_LINE = frozenset({"string", "library"})
_PAIRED = frozenset({"hash", "zset"})
# Prefix of the key in which a value is assembled before it is renamed. Deterministic, so the next
# import replaces the leftovers of an interrupted one.
_STAGE_PREFIX = b"raftkv:import:"
_STAGE_SUFFIX = b":raftkv:import"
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
    kind: Kind
    items: list[bytes]
    expires_at_ms: int = 0
    number: int = 0
    more: bool = False
    field_deadlines: tuple[tuple[bytes, int], ...] = ()
    database: int = 0


# ------------------------------------------------------------------ JSON


class _Base64(msgspec.Struct, forbid_unknown_fields=True):
    base64: str


_Text = str | _Base64


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    key: _Text
    type: str
    value: str | _Base64 | list[str | _Base64 | list[str | _Base64 | float]]
    # Other tools write null for absent fields.
    expires_at_ms: int | None = 0
    part: int | None = 0
    more: bool | None = False
    fields_expire_at_ms: list[tuple[str | _Base64, int]] | None = None
    db: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)] | None = 0


# Not strict, because other tools also write integers as strings or floats.
_DECODER = msgspec.json.Decoder(_Line, strict=False)


def line_of(part: Part) -> bytes:
    """Encode a key, or one chunk of a large key, as a JSON line."""
    items = part.items
    value: Any
    if part.kind in SINGLE_LINE:
        value = as_json(items[0])
    elif part.kind == "hash":
        value = [
            [as_json(field), as_json(item)]
            for field, item in zip(items[::2], items[1::2], strict=True)
        ]
    elif part.kind == "zset":
        value = [
            [as_json(member), _score_json(score)]
            for member, score in zip(items[::2], items[1::2], strict=True)
        ]
    elif part.kind == "stream":
        value = [as_json(list(command)) for command in commands_in(items)]
    else:
        value = as_json(items)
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
    return json.dumps(line, ensure_ascii=False).encode() + b"\n"


def _score_json(score: bytes) -> float | str:
    # JSON has no infinity.
    return score.decode() if score in (b"inf", b"-inf") else float(score)


def part_of(line: bytes) -> Part:
    """Parse one JSON line.

    Raises:
        RaftKvError: The line is not valid JSON or does not match the format.
    """
    try:
        read = _DECODER.decode(line)
        # Accept type names in any case.
        read.type = read.type.lower()
        if read.type not in _KINDS:
            raise ValueError(f"type must be one of {', '.join(_KINDS)}, got {read.type!r}")
        return Part(
            _bytes_of(read.key),
            cast(Kind, read.type),
            _items_of(read),
            read.expires_at_ms or 0,
            read.part or 0,
            bool(read.more),
            tuple((_bytes_of(field), ms) for field, ms in read.fields_expire_at_ms or ()),
            read.db or 0,
        )
    except (msgspec.MsgspecError, UnicodeDecodeError, ValueError) as error:
        raise RaftKvError(f"invalid key record: {error}") from None


def _bytes_of(text: object) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, _Base64):
        try:
            return base64.b64decode(text.base64, validate=True)
        except binascii.Error as error:
            raise ValueError(f"invalid base64: {error}") from None
    raise ValueError("a string was expected")


def _items_of(line: _Line) -> list[bytes]:
    value = line.value
    if line.type in SINGLE_LINE:
        return [_bytes_of(value)]
    if not isinstance(value, list):
        raise ValueError(f"the value of a {line.type} must be a list")
    if line.type == "stream":
        commands = [tuple(map(_bytes_of, one)) for one in value if isinstance(one, list) and one]
        if len(commands) < len(value) or not {one[0] for one in commands} <= _STREAM_COMMANDS:
            names = b", ".join(sorted(_STREAM_COMMANDS)).decode()
            raise ValueError(f"the value of a stream must be a list of the commands {names}")
        return flat_commands(commands)
    if line.type not in _PAIRED:
        return [_bytes_of(item) for item in value]
    items: list[bytes] = []
    for pair in value:
        if not isinstance(pair, list) or len(pair) != 2:
            raise ValueError(f"the value of a {line.type} must be a list of pairs")
        items.append(_bytes_of(pair[0]))
        last = pair[1]
        if line.type == "hash":
            items.append(_bytes_of(last))
        else:
            items.append(_score(last))
    return items


def _score(score: str | _Base64 | float) -> bytes:
    number = parse_double(score.encode()) if isinstance(score, str) else score
    if not isinstance(number, float) or isnan(number):
        raise ValueError("a score must be a number, or the string inf or -inf")
    return repr(number).encode()


# -------------------------------------------------------------- commands


def flat_commands(commands: Sequence[Command]) -> list[bytes]:
    """Flatten a stream's commands (without the key), prefixing each with its length."""
    return [arg for command in commands for arg in (b"%d" % len(command), *command)]


def commands_in(items: list[bytes]) -> list[Command]:
    """Split the output of `flat_commands` back into commands."""
    commands: list[Command] = []
    position = 0
    while position < len(items):
        end = position + 1 + int(items[position])
        commands.append(tuple(items[position + 1 : end]))
        position = end
    return commands


def _with_key(command: Command, key: bytes) -> Command:
    """Insert the key into a command, after the subcommand if there is one."""
    index = 2 if command[0].upper() == b"XGROUP" else 1
    return (*command[:index], key, *command[index:])


def staging_key(key: bytes, *, beside: bool = False) -> bytes:
    """Return the temporary key in which `key` is assembled.

    A long key is replaced by its digest, because the prefix could make it exceed the key limit.

    Args:
        key: The final name.
        beside: Begin with that name, for a user who may write only keys with certain prefixes.
    """
    if beside:
        return key + _STAGE_SUFFIX
    if len(key) >= _DIGEST_SIZE:
        # Unhashed keys are shorter than a digest, so the two cannot collide.
        key = hashlib.sha256(key).hexdigest().encode()
    return _STAGE_PREFIX + key


def replay_commands(part: Part) -> list[Command]:
    """Return plain Redis commands that recreate a key, or one chunk of a large key."""
    if part.kind == "string":
        return [set_command(part)]
    if part.kind == "library":
        return [library_command(part, replace=True)]
    commands: list[Command] = [] if part.number else [(b"DEL", part.key)]
    commands += fill_commands(part.key, part)
    if not part.more and part.expires_at_ms:
        commands.append((b"PEXPIREAT", part.key, b"%d" % part.expires_at_ms))
    return commands


def library_command(part: Part, *, replace: bool) -> Command:
    """Return the command that loads a function library."""
    return (b"FUNCTION", b"LOAD", *[b"REPLACE"] * replace, part.items[0])


def set_command(part: Part) -> Command:
    """Return the command that writes a string, with its deadline."""
    command = (b"SET", part.key, part.items[0])
    return (*command, b"PXAT", b"%d" % part.expires_at_ms) if part.expires_at_ms else command


def fill_commands(key: bytes, part: Part) -> list[Command]:
    """Return the commands that add a part to `key`, without the deadline of a collection."""
    if part.kind == "string":
        return [set_command(part._replace(key=key))]
    commands: list[Command] = []
    if part.kind == "stream":
        commands += (_with_key(command, key) for command in commands_in(part.items))
    elif part.items:
        items = part.items
        if part.kind == "zset":
            items = [item for pair in zip(items[1::2], items[::2], strict=True) for item in pair]
        commands.append((_ADD[part.kind], key, *items))
    commands += (
        (b"HPEXPIREAT", key, b"%d" % expires_at_ms, b"FIELDS", b"1", field)
        for field, expires_at_ms in part.field_deadlines
    )
    return commands


def encode_command(command: Command) -> bytes:
    """Encode a command as RESP."""
    args = [b"*%d\r\n" % len(command)]
    args += [b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in command]
    return b"".join(args)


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
        raise RaftKvError(f"invalid command: expected {mark.decode()} followed by a length")
    length = int(digits)
    if length > LINE_BYTES_MAX:
        raise RaftKvError(
            f"invalid command: length {length} exceeds the maximum of {LINE_BYTES_MAX}"
        )
    return length
