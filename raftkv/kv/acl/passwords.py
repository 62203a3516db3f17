"""What is kept of a password: a salted hash that is slow to compute, and takes memory.

It is made of the SHA-256 that Redis keeps, so that rules with `#` and that hash work, too. All
passwords of a user have the same salt as a rule, so that a login costs one computation however
many there are.

Pure, but slow: `derive` takes tens of milliseconds, and belongs in a thread of its own.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

# Part of the log format: another cost is another version.
_VERSION: Final = b"\x01"
_COST: Final = 1 << 14
_BLOCKS: Final = 8
_MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
SALT_BYTES: Final = 16
_HASH_BYTES: Final = 32
_RECORD: Final = re.compile(rb"01[0-9a-f]{%d}" % (2 * (SALT_BYTES + _HASH_BYTES)))
_SHA256: Final = re.compile(rb"[0-9a-f]{64}")


def redis_hash(password: bytes) -> bytes:
    """Return what Redis keeps of a password: SHA-256, in hexadecimal digits."""
    return hashlib.sha256(password).hexdigest().encode()


def is_redis_hash(text: bytes) -> bool:
    """Whether a text looks like what Redis keeps."""
    return _SHA256.fullmatch(text) is not None


def is_record(text: bytes) -> bool:
    """Whether a text looks like a record of `derive`."""
    return _RECORD.fullmatch(text) is not None


def salt_of(record: bytes) -> bytes:
    """Return the salt of a record."""
    return bytes.fromhex(record.decode())[1 : 1 + SALT_BYTES]


def derive(hashed: bytes, salt: bytes) -> bytes:
    """Return the record of a password, in hexadecimal digits.

    Args:
        hashed: What `redis_hash` returns.
        salt: `SALT_BYTES` random ones.
    """
    secret = hashlib.scrypt(
        hashed, salt=salt, n=_COST, r=_BLOCKS, p=1, maxmem=_MEMORY_BYTES_MAX, dklen=_HASH_BYTES
    )
    return (_VERSION + salt + secret).hex().encode()
