"""The Redis Cluster hash slot of a key, 0 to 16383.

One shard owns all slots. The slot appears only in redirects and CLUSTER commands, and must match
what clients compute. It differs from the key's bucket in the store, which ignores hash tags.

Source: Redis Cluster specification, "Key distribution model".
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

SLOT_COUNT: Final = 16384


def key_slot(key: bytes) -> int:
    """Return the CRC16 of the key's hash tag, or of the whole key, modulo the slot count."""
    first = key.find(b"{")
    if first >= 0:
        last = key.find(b"}", first + 1)
        if last > first + 1:
            key = key[first + 1 : last]
    return crc_hqx(key, 0) & (SLOT_COUNT - 1)
