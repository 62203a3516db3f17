"""Writes RDB files from already encoded values, and files of commands."""

from __future__ import annotations

import struct

from raftkv.client.protocol import encode_request
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.rdb.listpack import pack_items
from tests.support.kv.redis_payloads import PAYLOADS


def text(data: bytes) -> bytes:
    return b"\x80" + len(data).to_bytes(4, "big") + data


# A hash with an expiring field, by RDB version: f expires at `DEADLINE_MS`, g never does.
DEADLINE_MS = 1 << 45
_TIME = DEADLINE_MS.to_bytes(8, "little")
_PACKED = pack_items([b"f", b"v", DEADLINE_MS, b"g", b"w", 0])
_LONG_TIME = b"\x81" + DEADLINE_MS.to_bytes(8, "big")
MORTAL_FIELDS = {
    "Redis 7.4": b"\x18" + _TIME + b"\x02\x01\x01f\x01v\0\x01g\x01w",
    "Redis 7.4, small": b"\x19" + _TIME + text(_PACKED),
    "a candidate of 7.4": b"\x16\x02" + _LONG_TIME + b"\x01f\x01v\0\x01g\x01w",
    "a candidate of 7.4, small": b"\x17" + text(_PACKED),
    "Valkey 9": b"\x16\x02\x01f\x01v" + _TIME + b"\x01g\x01w" + b"\xff" * 8,
}
MORTAL_FIELD = MORTAL_FIELDS["Redis 7.4"]
# A module value.
OF_A_MODULE = b"\x07\x81" + b"\x11" * 8 + b"\x02\x07\x05\x02hi\x04" + bytes(8) + b"\x03abcd\0"
# An auxiliary field, and the non-key records of modules and functions.
NOTE = b"\xfa\x09redis-ver\x057.0.0"
MODULE_DATA = b"\xf7\x81" + b"\x11" * 8 + b"\x02\x01\x02\x07\0"
LIBRARY = b"#!lua name=lib\nredis.register_function('one', function() return 1 end)"
FUNCTION = b"\xf5" + text(LIBRARY)
SCHEMA = (
    "ON JSON PREFIX 2 a: b: SCORE 0.5 STOPWORDS 1 of SCHEMA $.t AS t TEXT WEIGHT 2 NOSTEM "
    "$.g TAG CASESENSITIVE INDEXEMPTY $.s TAG SEPARATOR | $.n NUMERIC SORTABLE $.p GEO NOINDEX "
    "$.f VECTOR FLAT 6 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP INDEXMISSING $.h VECTOR HNSW 12 "
    "TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 100 EF_RUNTIME 20"
)


def entry(key: bytes, value: bytes, expires_at_ms: int = 0) -> bytes:
    """Return the record of a key; `value` begins with its type byte."""
    deadline = b"\xfc" + expires_at_ms.to_bytes(8, "little") if expires_at_ms else b""
    return deadline + value[:1] + text(key) + value[1:]


def database(number: int, *entries: bytes) -> bytes:
    return bytes((0xFE, number, 0xFB, len(entries), 0)) + b"".join(entries)


def file_of(*parts: bytes, head: bytes = b"REDIS0011") -> bytes:
    body = head + b"".join(parts) + b"\xff"
    return body + crc64(body).to_bytes(8, "little")


def string(data: bytes) -> bytes:
    return b"\0" + text(data)


def document(data: bytes, encoding: int = 3, fields: bytes = b"") -> bytes:
    return b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c%c\x05%b%b\0" % (encoding, text(data), fields)


def search_data(version: int, *values: str | bytes | float) -> bytes:
    """Return auxiliary data of the module type ft_index0. A `str` is written as a C string."""
    data = b"\xf7\x81" + (0x7EDFE29DD7B1D000 | version).to_bytes(8)
    for one in (1, *values):
        if isinstance(one, int):
            data += b"\x02\x81" + one.to_bytes(8, signed=True)
        elif isinstance(one, float):
            data += b"\x04" + struct.pack("<d", one)
        else:
            data += b"\x05" + text(one.encode() + b"\0" if isinstance(one, str) else one)
    return data + b"\0"


def log_of(*lines: str) -> bytes:
    """Return a file with one command, or one annotation, for each line."""
    return b"".join(
        line + b"\r\n" if line.startswith(b"#") else encode_request(tuple(line.split()))
        for line in map(str.encode, lines)
    )


EVERYTHING = file_of(
    NOTE,
    FUNCTION,
    MODULE_DATA,
    database(0, *(entry(name.encode(), body) for name, body in PAYLOADS.items())),
    database(
        3,
        entry(b"mortal", string(b"x"), 1 << 45),
        b"\xf9\x07" + entry(b"used", string(b"y")),
        b"\xf8\x07" + entry(b"module", OF_A_MODULE),
        b"\xfd\xff\xff\xff\x7f" + entry(b"hash", MORTAL_FIELD),
    ),
)
