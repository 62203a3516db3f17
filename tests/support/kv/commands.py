"""Builders of store commands."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Any

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.opcodes import Command, Opcode

LIMITS = Limits()


def command(*words: str | bytes | int) -> tuple[Any, ...]:
    """Parse a request as the server does."""
    encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return PARSERS[encoded[0].upper()](encoded, LIMITS)


def parsed(line: str) -> Command:
    """Parse a request whose words are quoted as in a shell."""
    return command(*shlex.split(line))


def counted(commands: Sequence[Command]) -> Command:
    """Flatten commands as a transaction holds them."""
    return (len(commands), *(word for one in commands for word in (len(one), *one)))


def multi(*commands: Command, watched: dict[bytes, int] | None = None) -> Command:
    pairs = [word for pair in (watched or {}).items() for word in pair]
    return (int(Opcode.EXEC), len(pairs) // 2, *pairs, *counted(commands))


def set_to(value: bytes, key: bytes = b"k") -> Command:
    return (int(Opcode.SET), key, value)


LEASES_MAX, KEYS_MAX = 1000, 2000

TTL_MS = 1000


def grant(lease_id: int | None = 7, ttl_ms: int = TTL_MS) -> Command:
    return (Opcode.LEASE_GRANT, ttl_ms, lease_id, LEASES_MAX)


def leased_set(lease_id: int, key: bytes, value: bytes, flags: int = 0) -> Command:
    return (Opcode.LEASE_SET, lease_id, KEYS_MAX, 0, None, key, value, flags, None, None, b"set")
