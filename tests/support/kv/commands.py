"""Builders of store commands."""

from __future__ import annotations

from typing import Any

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.opcodes import Command, Opcode

LIMITS = Limits()


def command(*words: str | bytes | int) -> tuple[Any, ...]:
    """Parse a request as the server does."""
    encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return PARSERS[encoded[0].upper()](encoded, LIMITS)


def multi(*commands):
    return (int(Opcode.EXEC), 0, len(commands), *(w for c in commands for w in (len(c), *c)))


LEASES_MAX, KEYS_MAX = 1000, 2000

TTL_MS = 1000


def grant(lease_id: int | None = 7, ttl_ms: int = TTL_MS) -> Command:
    return (Opcode.LEASE_GRANT, ttl_ms, lease_id, LEASES_MAX)


def leased_set(lease_id: int, key: bytes, value: bytes, flags: int = 0) -> Command:
    return (Opcode.LEASE_SET, lease_id, KEYS_MAX, 0, None, key, value, flags, None, None, b"set")
