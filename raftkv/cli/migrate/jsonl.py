"""Keys as lines of JSON, or as Redis commands: what `export` writes and `import` reads.

Owns both formats and the commands that put a key in its place. A key is one
`Part`, or several when it is a large collection. A line of JSON holds a part:

    {"key": "user:7", "type": "hash", "value": [["name", "ada"]], "expires_at_ms": 1790000000000}

`db`, the database, is left out for database 0.
`value` is a text for a string, a list for a list or a set, and a list of pairs
for a hash (field, value) and a sorted set (member, score). Bytes that are not
UTF-8 are `{"base64": "..."}`. Where fields of a hash have times to live of their own,
`fields_expire_at_ms` is a list of pairs of field and time. Of several parts, all but the
first have `part`, their number from 1 on, and all but the last have `"more": true`.

Pure. Used by cli.bulk_export and cli.bulk_import.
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

from raftkv.cli.terminal import as_json
from raftkv.errors import RaftKvError
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.catalog.databases import DATABASES

Kind = Literal["string", "hash", "list", "set", "zset", "stream"]
_KINDS: tuple[str, ...] = get_args(Kind)
Command = tuple[bytes, ...]

# Limit: elements and bytes of one part.
PART_ELEMENTS = 1000
PART_BYTES = 256 * 1024
# Limit: one line of a file, or one command of it; more than any value may have.
LINE_BYTES_MAX = 1024 * 1024 * 1024

# How elements are added, and how many items make one.
_ADD: dict[str, bytes] = {"hash": b"HSET", "list": b"RPUSH", "set": b"SADD", "zset": b"ZADD"}
# What may make a stream; a file must not carry out anything else.
_OF_STREAMS = frozenset((b"XADD", b"XSETID", b"XGROUP", b"XCLAIM"))
_PAIRED = frozenset({"hash", "zset"})
# Where a key is put together before it takes its place. Deterministic, so that
# what an interrupted import leaves behind is replaced by the next.
_STAGE_PREFIX = b"raftkv:import:"
# Of SHA-256 in hexadecimal.
_DIGEST_SIZE = 64


class Part(NamedTuple):
    """A key, or a stretch of the elements of a large one.

    Attributes:
        key: Any bytes.
        kind: As TYPE answers.
        items: The value of a string; the elements of a list or set; fields and
            values, or members and scores, in turn; of a stream what `flat_commands` returns.
        expires_at_ms: Unix time at which the key dies, or 0.
        number: 0 for the first part of a key.
        more: Another part of this key follows.
        mortal: Fields of a hash that die by themselves, with the Unix times.
        database: Of the key.
    """

    key: bytes
    kind: Kind
    items: list[bytes]
    expires_at_ms: int = 0
    number: int = 0
    more: bool = False
    mortal: tuple[tuple[bytes, int], ...] = ()
    database: int = 0


# ------------------------------------------------------------------ JSON


class _Base64(msgspec.Struct, forbid_unknown_fields=True):
    base64: str


_Text = str | _Base64


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    key: _Text
    type: str
    value: str | _Base64 | list[str | _Base64 | list[str | _Base64 | float]]
    # Other tools write null for what is not there.
    expires_at_ms: int | None = 0
    part: int | None = 0
    more: bool | None = False
    fields_expire_at_ms: list[tuple[str | _Base64, int]] | None = None
    db: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)] | None = 0


# Not strict: they also write numbers as texts, or with a point.
_DECODER = msgspec.json.Decoder(_Line, strict=False)


def line_of(part: Part) -> bytes:
    """Return a part as one line of JSON."""
    items = part.items
    value: Any
    if part.kind == "string":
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
    if part.mortal:
        line["fields_expire_at_ms"] = [[as_json(field), ms] for field, ms in part.mortal]
    return json.dumps(line, ensure_ascii=False).encode() + b"\n"


def _score_json(score: bytes) -> float | str:
    # JSON has no infinity.
    return score.decode() if score in (b"inf", b"-inf") else float(score)


def part_of(line: bytes) -> Part:
    """Read a line of JSON.

    Raises:
        RaftKvError: It is none, or not of this format.
    """
    try:
        read = _DECODER.decode(line)
        # TYPE answers in small letters, people and other tools write them as they like.
        read.type = read.type.lower()
        if read.type not in _KINDS:
            raise ValueError(f"the type {read.type!r} is none of {', '.join(_KINDS)}")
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
        raise RaftKvError(f"not a key: {error}") from None


def _bytes_of(text: object) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, _Base64):
        try:
            return base64.b64decode(text.base64, validate=True)
        except binascii.Error as error:
            raise ValueError(f"base64: {error}") from None
    raise ValueError("a text was expected")


def _items_of(line: _Line) -> list[bytes]:
    value = line.value
    if line.type == "string":
        return [_bytes_of(value)]
    if not isinstance(value, list):
        raise ValueError(f"the value of a {line.type} is a list")
    if line.type == "stream":
        commands = [tuple(map(_bytes_of, one)) for one in value if isinstance(one, list) and one]
        if len(commands) < len(value) or not {one[0] for one in commands} <= _OF_STREAMS:
            names = b", ".join(sorted(_OF_STREAMS)).decode()
            raise ValueError(f"the value of a stream is a list of the commands {names}")
        return flat_commands(commands)
    if line.type not in _PAIRED:
        return [_bytes_of(item) for item in value]
    items: list[bytes] = []
    for pair in value:
        if not isinstance(pair, list) or len(pair) != 2:
            raise ValueError(f"the value of a {line.type} is a list of pairs")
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
        raise ValueError("a score is a number, or the text inf or -inf")
    return repr(number).encode()


# -------------------------------------------------------------- commands


def flat_commands(commands: Sequence[Command]) -> list[bytes]:
    """Return commands that make a stream, each behind the number of its words, without the key."""
    return [word for command in commands for word in (b"%d" % len(command), *command)]


def commands_in(items: list[bytes]) -> list[Command]:
    """Undo `flat_commands`."""
    commands: list[Command] = []
    position = 0
    while position < len(items):
        end = position + 1 + int(items[position])
        commands.append(tuple(items[position + 1 : end]))
        position = end
    return commands


def _with_key(command: Command, key: bytes) -> Command:
    """Put the key at its place, behind the subcommand where there is one."""
    place = 2 if command[0].upper() == b"XGROUP" else 1
    return (*command[:place], key, *command[place:])


def staging_key(key: bytes) -> bytes:
    """Return the key under which another one is put together.

    A long one is named by its digest: with the prefix it could be longer than a key may be.
    """
    if len(key) >= _DIGEST_SIZE:
        # Keys that are named as they are are shorter, so that no two have the same name.
        key = hashlib.sha256(key).hexdigest().encode()
    return _STAGE_PREFIX + key


def replay_commands(part: Part) -> list[Command]:
    """Return commands that any server of the Redis protocol understands.

    Carried out in order, part by part, they replace the key.
    """
    if part.kind == "string":
        return [_set_command(part)]
    commands: list[Command] = [] if part.number else [(b"DEL", part.key)]
    return commands + _fill(part.key, part)


def import_commands(part: Part, *, keep_existing: bool) -> list[Command]:
    """Return commands that put the key in its place at one moment, when it is whole.

    A collection is gathered under `staging_key`, so that a reader sees the old
    value or the new one; a string with a deadline is set there, too, since SET does
    not tell whether it was over. Where there is nothing to put in place, because the
    time was over or there are no elements, the renaming fails with `ERR no such key`.

    Args:
        part: Of a key whose earlier parts were carried out.
        keep_existing: Leave a key alone that exists.
    """
    if part.kind == "string" and not part.expires_at_ms:
        command = _set_command(part)
        return [(*command, b"NX") if keep_existing else command]
    stage = staging_key(part.key)
    if part.kind == "string":
        commands = [_set_command(part._replace(key=stage))]
    else:
        commands = [] if part.number else [(b"DEL", stage)]
        commands += _fill(stage, part)
    if not part.more:
        commands.append((b"RENAMENX" if keep_existing else b"RENAME", stage, part.key))
        if keep_existing:
            commands.append((b"DEL", stage))
    return commands


def _set_command(part: Part) -> Command:
    command = (b"SET", part.key, part.items[0])
    return (*command, b"PXAT", b"%d" % part.expires_at_ms) if part.expires_at_ms else command


def _fill(key: bytes, part: Part) -> list[Command]:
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
        for field, expires_at_ms in part.mortal
    )
    if not part.more and part.expires_at_ms:
        commands.append((b"PEXPIREAT", key, b"%d" % part.expires_at_ms))
    return commands


def encode_command(command: Command) -> bytes:
    """Return a command as RESP."""
    words = [b"*%d\r\n" % len(command)]
    words += [b"$%d\r\n%b\r\n" % (len(word), word) for word in command]
    return b"".join(words)


def read_command(stream: BinaryIO) -> tuple[Command, int] | None:
    """Read the next RESP command of a file.

    Lines may end as on Unix, as some editors save them. Where a change of line ends has changed a
    value, its length does not fit any more.

    Returns:
        The command and the bytes that it took, with empty lines before it, or None at the end.

    Raises:
        RaftKvError: It is not an array of bulk strings, or the file ends within it.
    """
    size = 0
    header = b" "
    while header.isspace():
        header = stream.readline(64)
        size += len(header)
    if not header:
        return None
    words: list[bytes] = []
    for _ in range(_length(header, b"*")):
        header = stream.readline(64)
        length = _length(header, b"$")
        end = b"\r\n" if header.endswith(b"\r\n") else b"\n"
        word = stream.read(length + len(end))
        # Some editors leave out the end of the last line.
        is_last = len(word) == length and end == b"\r\n"
        if len(word) < length or (word[length:] != end and not is_last):
            raise RaftKvError("not a command: the file ends, or a length is wrong")
        words.append(word[:length])
        size += len(header) + len(word)
    if not words:
        raise RaftKvError("not a command: it has no words")
    return tuple(words), size


def _length(header: bytes, mark: bytes) -> int:
    digits = header[1:].strip()
    if header[:1] != mark or header[-1:] != b"\n" or not digits.isdigit():
        raise RaftKvError(f"not a command: {mark.decode()} and a length were expected")
    length = int(digits)
    if length > LINE_BYTES_MAX:
        raise RaftKvError(f"not a command: a length of {length}")
    return length
