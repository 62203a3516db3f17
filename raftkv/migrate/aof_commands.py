"""Classifies the commands of an append-only file by the keys that they may have changed.

Nothing tells which arguments of an unknown command are keys, and it may change keys that it does
not name. So no key can be trusted after one.
"""

from __future__ import annotations

from typing import Final

from raftkv.encoding.text import printable
from raftkv.kv.catalog.table import ROWS
from raftkv.migrate.redis_records import Command

REWRITE: Final = "run BGREWRITEAOF on the source first"
# These change no key. The last two concern only idempotent producers.
IGNORED: Final = frozenset(b"PING PUBLISH SPUBLISH SCRIPT REPLCONF XCFGSET XIDMPRECORD".split())
KNOWN: Final = frozenset(row.name.encode() for row in ROWS)
WRITES: Final = frozenset(row.name.encode() for row in ROWS if "write" in row.flags)
_CONFINED: Final = frozenset(
    b"""ARDEL ARDELRANGE ARINSERT ARMSET ARRING ARSEEK ARSET VADD VREM VSETATTR CL.THROTTLE
    JSON.NUMPOWBY""".split()
)
_CONFINED_PREFIXES: Final = tuple(b"BF. CF. CMS. TOPK. TDIGEST. TS. GRAPH. FT.SUG".split())


def is_confined(name: bytes) -> bool:
    """Whether a command that raftkv lacks changes no importable key but its first argument."""
    return name in _CONFINED or name.startswith(_CONFINED_PREFIXES)


def without_asking(command: Command) -> Command:
    """Turn RESTORE-ASKING, with which MIGRATE delivers a key in a cluster, into RESTORE."""
    return (b"RESTORE", *command[1:]) if command[0].upper() == b"RESTORE-ASKING" else command


def shown_name(name: bytes) -> str:
    """Return a name from `name_of` as a user would type it."""
    return " ".join(map(printable, name[:40].split(b"|")))


def unknown_effects(name: bytes) -> str:
    """Return the error for a command after which no key can be trusted."""
    return f"{shown_name(name)} cannot be replayed, and may have changed any key; {REWRITE}"
