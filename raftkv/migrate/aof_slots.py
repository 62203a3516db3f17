"""Follows the hash slots that leave or enter a node of a cluster in its append-only file.

After an atomic slot migration, Redis logs TRIMSLOTS in place of a deletion of each key. Valkey logs
the deletions, and the receiving node logs CLUSTER SYNCSLOTS before and after the keys that it gets.
"""

from __future__ import annotations

from itertools import batched
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.hash_slots import SLOT_COUNT, key_slot
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import SYNTAX_ERROR
from raftkv.migrate.redis_records import Command

SLOT_COMMANDS: Final = (b"TRIMSLOTS", b"CLUSTER|FLUSHSLOT", b"CLUSTER|SYNCSLOTS")
STILL_MOVING: Final = "keys that were still moving to this node; their old master has them"


class SlotMoves:
    """The migrations to this node that have not finished."""

    def __init__(self) -> None:
        # The name of the migration that brings each slot.
        self._arriving: dict[int, bytes] = {}

    def is_arriving(self, key: bytes) -> bool:
        """Whether the node may have only a part of the key, or an outdated value."""
        return bool(self._arriving) and key_slot(key) in self._arriving

    def follow(self, command: Command) -> set[int]:
        """Process one of `SLOT_COMMANDS`; return the slots whose keys it deletes.

        Raises:
            CommandError: It has a form that we do not know.
        """
        match [word.upper() for word in command]:
            case [b"TRIMSLOTS", b"RANGES", count, *ends] if len(ends) / 2 == parse_integer(count):
                return _slots_between(ends)
            case [_, b"FLUSHSLOT", slot] | [_, b"FLUSHSLOT", slot, b"SYNC" | b"ASYNC"]:
                return _slots_between([slot, slot])
            case [_, _, b"ESTABLISH", b"SOURCE", _, b"NAME", name, b"SLOTSRANGE", *ends]:
                self._arriving |= dict.fromkeys(_slots_between(ends), name)
            case [_, _, b"FINISH", b"STATE", _, b"NAME", name, *_]:
                # If the migration has failed, the log deletes its keys one by one.
                self._arriving = {slot: one for slot, one in self._arriving.items() if one != name}
            case _:
                raise CommandError(SYNTAX_ERROR)
        return set()


def _slots_between(ends: list[bytes]) -> set[int]:
    """Return the slots of ranges, each given by its first and its last slot."""
    numbers = [one for one in map(parse_integer, ends) if one is not None and 0 <= one < SLOT_COUNT]
    if len(numbers) != len(ends) or len(ends) % 2:
        raise CommandError(SYNTAX_ERROR)
    ranges = batched(numbers, 2, strict=True)
    return {slot for first, last in ranges for slot in range(first, last + 1)}
