"""Password records: a version, a salt and an scrypt hash.

The input to scrypt is the SHA-256 hash that Redis stores, so that `#hash` rules work too. A user's
passwords normally share one salt, so a login costs one computation however many there are.

`derive` takes tens of milliseconds and belongs on a worker thread.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

# Part of the log format: different cost parameters need a new version.
_VERSION: Final = b"\x01"
_COST: Final = 1 << 14
_BLOCKS: Final = 8
_MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
SALT_BYTES: Final = 16
_HASH_BYTES: Final = 32
_RECORD: Final = re.compile(rb"01[0-9a-f]{%d}" % (2 * (SALT_BYTES + _HASH_BYTES)))
_SHA256: Final = re.compile(rb"[0-9a-f]{64}")


def redis_hash(password: bytes) -> bytes:
    """Return a password's hash as Redis stores it: SHA-256 in hexadecimal."""
    return hashlib.sha256(password).hexdigest().encode()


def is_redis_hash(text: bytes) -> bool:
    """Whether `text` has the form that `redis_hash` returns."""
    return _SHA256.fullmatch(text) is not None


def is_record(text: bytes) -> bool:
    """Whether `text` has the form that `derive` returns."""
    return _RECORD.fullmatch(text) is not None


def salt_of(record: bytes) -> bytes:
    return bytes.fromhex(record.decode())[1 : 1 + SALT_BYTES]


def derive(hashed: bytes, salt: bytes) -> bytes:
    """Return the salted scrypt record that is stored for a password, in hexadecimal.

    Args:
        hashed: The result of `redis_hash`.
        salt: `SALT_BYTES` random bytes.
    """
    secret = hashlib.scrypt(
        hashed, salt=salt, n=_COST, r=_BLOCKS, p=1, maxmem=_MEMORY_BYTES_MAX, dklen=_HASH_BYTES
    )
    return (_VERSION + salt + secret).hex().encode()
