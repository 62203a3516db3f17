"""DUMP and RESTORE, with the semantics of Redis 7 and Redis-compatible payloads.

The parser decodes the payload, and the log holds the decoded value. Replay therefore does not
depend on Redis' many encodings, and a malformed payload never reaches the log.

A payload of any RDB version is read if we know its codes, because servers give a new layout a new
code. The version only tells Valkey's codes from those of Redis.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from typing import Any, Final

import msgspec

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.algorithms.interruptible import dict_from_keys, in_order
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_consumer_name,
    check_key,
    check_value,
    integer_argument,
    parse_key,
)
from raftkv.kv.catalog.opcodes import OK, Command, CopyFlag, Opcode
from raftkv.kv.commands.events import Effect, Events, key_events
from raftkv.kv.commands.hash_value import ExpiringHash, Hash
from raftkv.kv.commands.inner_times import value_in_log_time, value_in_wall_time
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.operation import ONE_KEY, Operation
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.commands.strings import deadline_after
from raftkv.kv.json.canonical import canonical
from raftkv.kv.rdb.convert import VERSION_OF_VALKEY_MIN, to_supported_encoding
from raftkv.kv.rdb.reader import (
    CODES,
    EXPIRING_HASHES,
    MODULE,
    STREAM_5,
    TOO_LARGE,
    RdbReader,
    kind_of,
    read_items,
    read_length,
)
from raftkv.kv.rdb.skip import UNKNOWN_TYPE
from raftkv.kv.rdb.streams import StoredStream, build_stream, read_stream
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.state.collection import charge
from raftkv.kv.state.entries import VALUE, Value, value_bytes, with_deadline
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_log_time

WRONG_CHECKSUM: Final = "ERR DUMP payload version or checksum are wrong"
BAD_DATA: Final = "ERR Bad data format"
BUSY_KEY: Final = "BUSYKEY Target key name already exists."
BAD_TTL: Final = "ERR Invalid TTL value, must be >= 0"
BAD_IDLE_TIME: Final = "ERR Invalid IDLETIME value, must be >= 0"
BAD_FREQUENCY: Final = "ERR Invalid FREQ value, must be >= 0 and <= 255"

# The RDB version of the payloads that an import creates; every release of raftkv reads it.
VERSION_OF_IMPORTS: Final = 11
# The versions that DUMP writes, each the oldest that supports the encoding.
_VERSION: Final = 9
_VERSION_OF_STREAMS: Final = 10
# This version adds only field deadlines.
_VERSION_OF_EXPIRING_HASHES: Final = 12
_VERSION_OF_RELEASED_ENTRIES: Final = 14
_CHECKSUM_BYTES: Final = 8
# A payload ends with the RDB version and a checksum.
FOOTER_BYTES: Final = 2 + _CHECKSUM_BYTES

_VERSIONS: Final[dict[type, int]] = {
    Stream: _VERSION_OF_STREAMS,
    ExpiringHash: _VERSION_OF_EXPIRING_HASHES,
}

# The snapshot type code of strings, and the collection classes by type name.
TYPE_STRING: Final = 1
_FAMILIES: Final = {family.type_name: family for family in CODES}
_BY_TYPE_CODE: Final = {family.type_code: family for family in _FAMILIES.values()}
_REPLACE: Final = int(CopyFlag.REPLACE)
# The maximum value and error text of the IDLETIME and FREQ options.
_USAGE_OPTIONS: Final = {b"IDLETIME": (INT64_MAX, BAD_IDLE_TIME), b"FREQ": (255, BAD_FREQUENCY)}

_ENCODER: Final = msgspec.msgpack.Encoder()
_ITEMS: Final = msgspec.msgpack.Decoder(list[bytes | float])
_EXPIRING_ITEMS: Final = msgspec.msgpack.Decoder(list[bytes | int])
_STREAM: Final = msgspec.msgpack.Decoder(StoredStream)


# ---------------------------------------------------------------- payloads


def seal(body: bytes, version: int) -> bytes:
    """Append the RDB version and checksum to a serialized value, making it a payload."""
    body += version.to_bytes(2, "little")
    return body + crc64(body).to_bytes(_CHECKSUM_BYTES, "little")


def unseal(payload: bytes) -> bytes:
    """Remove a payload's version and checksum, and verify the checksum unless it is 0.

    Raises:
        CommandError: The payload is corrupt.
    """
    body = payload[:-_CHECKSUM_BYTES]
    checksum = int.from_bytes(payload[-_CHECKSUM_BYTES:], "little")
    # Redis computes no checksum for the keys of an atomic slot migration.
    if len(payload) < FOOTER_BYTES or (checksum and checksum != crc64(body)):
        raise CommandError(WRONG_CHECKSUM)
    return body[:-2]


def _version_of(payload: bytes) -> int:
    return int.from_bytes(payload[-FOOTER_BYTES:-_CHECKSUM_BYTES], "little")


def is_of_valkey(payload: bytes) -> bool:
    """Whether a payload has the type codes of Valkey 9 and later."""
    return _version_of(payload) >= VERSION_OF_VALKEY_MIN


def _read(payload: bytes, limits: Limits) -> tuple[Opcode, int, bytes]:
    """Decode a DUMP payload into the opcode, type code and form of the value that RESTORE logs.

    Raises:
        CommandError: The payload is malformed, or exceeds the request limits.
    """
    body = unseal(payload)
    opcode, items_max = Opcode.RESTORE, limits.request_arguments_max
    try:
        body = to_supported_encoding(body, of_valkey=is_of_valkey(payload), items_max=items_max)
        reader = RdbReader(body, bytes_max=limits.request_bytes_max, items_max=items_max)
        code = reader.take(1)[0]
        if not (kind := kind_of(body)):
            raise _unknown_type(code, reader)
        if kind == "stream":
            stored = read_stream(code, reader)
            texts = [item for entry in stored.entries for item in entry[2]]
            _check_names(stored, limits)
            if any(one.is_released for group in stored.groups for one in group.pending):
                opcode = Opcode.RESTORE_RELEASED
            value: Any = stored
        elif code in EXPIRING_HASHES:
            texts, value = _checked_fields(list(read_items(code, reader)))
        else:
            value = list(read_items(code, reader))
            texts = value[::2] if kind == "zset" else value
            value = _checked(kind, value)
        if reader.position != len(body):
            raise ProtocolError("trailing bytes after the value")
    except ProtocolError as error:
        # An unknown code may come from a newer server, so it is named; other damage is not.
        detail = f": {error}" if str(error).startswith("unknown ") else ""
        raise CommandError(BAD_DATA + detail) from None
    if kind == Document.type_name:
        return Opcode.RESTORE_JSON, Document.type_code, canonical(value[0], limits.value_bytes_max)
    if texts:
        check_value(max(texts, key=len), limits)
    if kind == "string":
        return opcode, TYPE_STRING, value[0]
    packed = _ENCODER.encode(value)
    if len(packed) > limits.request_bytes_max:
        raise CommandError(TOO_LARGE)
    has_deadlines = len(value) > len(texts) and kind == "hash"
    return opcode, (ExpiringHash if has_deadlines else _FAMILIES[kind]).type_code, packed


def _unknown_type(code: int, reader: RdbReader) -> ProtocolError:
    if code != MODULE:
        return ProtocolError(f"{UNKNOWN_TYPE} {code}")
    # The id has a name of nine letters of six bits each, and ten bits for the encoding.
    module_id = read_length(reader)
    name = urlsafe_b64encode(module_id.to_bytes(8))[:9].decode()
    return ProtocolError(f"unknown module type {name} in encoding {module_id & 1023}")


def _checked_fields(items: list[Any]) -> tuple[list[bytes], list[Any]]:
    """Validate a hash; return its fields and values, and the items to log.

    The items include the deadlines only if a field has one.
    """
    texts = [item for item in items if type(item) is bytes]
    _checked("hash", texts)
    return texts, items if any(items[2::3]) else texts


def _check_names(stored: StoredStream, limits: Limits) -> None:
    """Check a stream's names before they are encoded, once for each pending entry."""
    repeated_bytes = 0
    for group in stored.groups:
        for name in (group.name, *group.consumers):
            check_consumer_name(name, limits)
        repeated_bytes += sum(len(one.consumer) for one in group.pending)
    if repeated_bytes > limits.request_bytes_max:
        raise CommandError(TOO_LARGE)


def _checked(kind: str, items: list[Any]) -> list[Any]:
    """Validate the items of a non-stream value, and return them in storage order."""
    if not items:
        raise ProtocolError("a collection has no elements")
    if kind in ("string", "list", Document.type_name):
        return items
    names = items if kind == "set" else items[::2]
    if len(dict_from_keys(names)) < len(names):
        raise ProtocolError("a collection has a duplicate field or member")
    if kind != "zset":
        return items
    ranked = in_order(zip(items[1::2], names, strict=True))
    return [item for score, member in ranked for item in (member, score)]


def _build(type_code: int, packed: bytes) -> Value:
    """Build a store value from the form in which RESTORE logs it."""
    if type_code == TYPE_STRING:
        return packed
    if type_code == Document.type_code:
        return Document.of(packed)
    if type_code == Stream.type_code:
        return build_stream(_STREAM.decode(packed))
    if type_code == ExpiringHash.type_code:
        return ExpiringHash.empty().extended(_EXPIRING_ITEMS.decode(packed))
    return _BY_TYPE_CODE[type_code].empty().extended(_ITEMS.decode(packed))


# ---------------------------------------------------------------- commands


def parse_restore(arguments: list[bytes], limits: Limits) -> Command:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"""
    _, key, ttl, payload, *options = arguments
    check_key(key, limits)
    flags, is_absolute = _restore_options(options)
    ttl_ms = integer_argument(ttl)
    if ttl_ms < 0:
        raise CommandError(BAD_TTL)
    times = (None, ttl_ms) if is_absolute or not ttl_ms else (ttl_ms, None)
    opcode, type_code, packed = _read(payload, limits)
    return (int(opcode), key, flags, *times, type_code, packed)


def _restore_options(options: list[bytes]) -> tuple[int, bool]:
    """Parse the options into `CopyFlag` bits and whether ABSTTL is set.

    IDLETIME and FREQ are validated but not stored.
    """
    flags, is_absolute, used = 0, False, b""
    position = 0
    while position < len(options):
        option = options[position].upper()
        if option == b"REPLACE":
            flags |= _REPLACE
        elif option == b"ABSTTL":
            is_absolute = True
        elif option in _USAGE_OPTIONS and used in (b"", option) and position + 1 < len(options):
            used, position = option, position + 1
            maximum, message = _USAGE_OPTIONS[option]
            if not 0 <= integer_argument(options[position]) <= maximum:
                raise CommandError(message)
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    return flags, is_absolute


def restore(keyspace: Keyspace, command: Command) -> object:
    """Execute RESTORE.

    Operands: key, CopyFlag bits, TTL in ms or nil, deadline in ms or nil, type code, value.

    The type code is the one used in snapshots. A string is logged as it is. Other values are
    MessagePack: the elements of a list or set; fields and values; members and scores in ascending
    order; fields, values and deadlines; or a `StoredStream`. Only that of RESTORE_RELEASED has
    released entries. A document is logged as its canonical text, and only by RESTORE_JSON.
    """
    _, key, flags, ttl_ms, deadline_ms, type_code, packed = command
    entry = keyspace.find_for_write(key)
    if entry is not None and not flags & _REPLACE:
        raise CommandError(BUSY_KEY)
    if ttl_ms is not None:
        deadline_ms = deadline_after(keyspace, ttl_ms, b"restore")
    else:
        deadline_ms = to_log_time(deadline_ms, keyspace.wall_offset_ms)
    value = value_in_log_time(_build(type_code, packed), keyspace.wall_offset_ms)
    value, deadline_ms = with_deadline(value, deadline_ms)
    revision = keyspace.revision + 1
    if 0 < deadline_ms <= keyspace.log_time_ms:
        # The new value would expire immediately.
        if entry is None:
            return OK
        keyspace.remove(key)
    else:
        keyspace.release(key)
        keyspace.put(key, value, deadline_ms, revision)
    keyspace.revision = revision
    return OK


parse_dump: Final = parse_key(Opcode.DUMP)


def dump(keyspace: Keyspace, command: Command) -> object:
    """Execute DUMP. Operands: key.

    DUMP can be in the log and results are hashed, so the bytes for a given value must never change.
    """
    entry = keyspace.find(command[1])
    if entry is None:
        return None
    value = entry[VALUE]
    if isinstance(value, Hash):
        value = value.at(keyspace.log_time_ms).without_expired()
    charge(keyspace, 0, value_bytes(value))
    body = write_value(value_in_wall_time(value, keyspace.wall_offset_ms))
    if body[0] == STREAM_5:
        return seal(body, _VERSION_OF_RELEASED_ENTRIES)
    return seal(body, _VERSIONS.get(type(value), _VERSION))


def _restore_events(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if effect.after is not None:
        yield from key_events(effect._replace(before=None), "g", b"restore")
    elif effect.before is not None:
        yield "g", b"del", effect.key


PARSERS: Final[dict[bytes, Parser]] = {
    b"RESTORE": parse_restore,
    b"DUMP": parse_dump,
}
OPERATIONS: Final = {
    Opcode.RESTORE: Operation(restore, ONE_KEY, events=_restore_events),
    Opcode.RESTORE_RELEASED: Operation(restore, ONE_KEY, events=_restore_events),
    Opcode.RESTORE_JSON: Operation(restore, ONE_KEY, events=_restore_events),
    Opcode.DUMP: Operation(dump, ONE_KEY),
}
