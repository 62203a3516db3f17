"""Reads hashes with field deadlines in the RDB format of Redis 7.4 and later.

The input is untrusted, as in `reader`. `writer` encodes these hashes.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

from raftkv.errors import ProtocolError
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_integer
from raftkv.kv.rdb.listpack import listpack
from raftkv.kv.rdb.reader import Reader, read_length, read_string

# Source: src/rdb.h of Redis 7.4.
EXPIRING_HASH: Final = 24
PACKED_EXPIRING_HASH: Final = 25
EXPIRING_HASHES: Final = frozenset((EXPIRING_HASH, PACKED_EXPIRING_HASH))
# Size of the earliest deadline, which precedes the fields.
TIME_BYTES: Final = 8


def read_expiring_hash(code: int, reader: Reader) -> list[Any]:
    """Read a hash with field deadlines.

    Args:
        code: The value's type code, one of `EXPIRING_HASHES`.
        reader: Positioned after the code.

    Returns:
        A flat list of field, value and deadline (0 for none) for each field.

    Raises:
        ProtocolError: The value is malformed.
    """
    first_ms = int.from_bytes(reader.take(TIME_BYTES), "little")
    items: list[Any] = []
    if code == PACKED_EXPIRING_HASH:
        items += chain.from_iterable(listpack(read_string(reader)))
        reader.claim(len(items), 0)
        if len(items) % 3:
            raise ProtocolError("the last hash field lacks its value or expire time")
        items[2::3] = map(parse_integer, items[2::3])
    else:
        for _ in range(read_length(reader)):
            reader.claim(3, 0)
            # The offset from the earliest deadline, plus one; 0 for none.
            later_ms = read_length(reader)
            deadline_ms = first_ms + later_ms - 1 if later_ms else 0
            items += (read_string(reader), read_string(reader), deadline_ms)
    if not all(one is not None and 0 <= one <= INT64_MAX for one in items[2::3]):
        raise ProtocolError("invalid expire time of a hash field")
    return items
