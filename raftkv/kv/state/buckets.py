"""The mapping from a key to one of the keyspace's 1024 buckets.

Keys are spread by Redis' CRC16, so that work on the whole store (a snapshot, a scan, a flush) can
proceed in steps of about a thousand keys out of a million. Snapshots and SCAN cursors contain
bucket numbers, so the mapping must never change. Only `hot_loops` inlines it.
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

BUCKET_COUNT: Final = 1024
# Each bucket covers 16 of Redis Cluster's 16384 hash slots.
SLOT_SHIFT: Final = 4
BUCKET_MASK: Final = BUCKET_COUNT - 1
# Compiled code looks up an imported name at each use, but not a constant.
_crc16: Final = crc_hqx


def bucket_of(key: bytes) -> int:
    return _crc16(key, 0) >> SLOT_SHIFT & BUCKET_MASK
