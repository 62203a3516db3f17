"""Hashes of which some fields have a deadline, as Redis writes them from version 7.4 on.

Believes nothing, as `redis_format`. Pure. The other direction is in `redis_writing`.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

from raftkv.errors import ProtocolError
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_integer
from raftkv.kv.rdb.listpack import listpack
from raftkv.kv.rdb.reader import Reader, read_length, read_string

# Source: src/rdb.h of Redis 7.4.
MORTAL_HASH: Final = 24
PACKED_MORTAL_HASH: Final = 25
MORTAL_HASHES: Final = frozenset((MORTAL_HASH, PACKED_MORTAL_HASH))
# Of the first deadline, which is in front.
TIME_BYTES: Final = 8


def read_mortal_hash(code: int, reader: Reader) -> list[Any]:
    """Read such a hash.

    Args:
        code: Of its encoding; one of `MORTAL_HASHES`.
        reader: Stands behind the code.

    Returns:
        Fields, values and deadlines in turn, 0 for none.

    Raises:
        ProtocolError: It is not readable.
    """
    first_ms = int.from_bytes(reader.take(TIME_BYTES), "little")
    items: list[Any] = []
    if code == PACKED_MORTAL_HASH:
        items += chain.from_iterable(listpack(read_string(reader)))
        reader.claim(len(items), 0)
        if len(items) % 3:
            raise ProtocolError("the last field of a hash is not whole")
        items[2::3] = map(parse_integer, items[2::3])
    else:
        for _ in range(read_length(reader)):
            reader.claim(3, 0)
            # How much later than the first, and one more; 0 for none.
            later_ms = read_length(reader)
            deadline_ms = first_ms + later_ms - 1 if later_ms else 0
            items += (read_string(reader), read_string(reader), deadline_ms)
    if not all(one is not None and 0 <= one <= INT64_MAX for one in items[2::3]):
        raise ProtocolError("a deadline of a field is no time")
    return items
