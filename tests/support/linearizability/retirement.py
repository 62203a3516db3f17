"""Decides when a workload retires a key, so that its history stays checkable.

Checking is exponential in the number of open operations, and one of unknown outcome stays open
forever. So a key is replaced by a fresh one after 200 operations or 8 unknown outcomes. Operations
in flight still finish on the old key, which can add one unknown outcome per client.

Uses no clock and no randomness. Shared by the simulator and the chaos scripts.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.support.linearizability.history import Outcome

OPERATIONS_MAX = 200
UNKNOWNS_MAX = 8


@dataclass(slots=True)
class _Use:
    slot: int
    operations: int = 0
    unknowns: int = 0


@dataclass(slots=True)
class KeyRetirement:
    """Maps each slot to its current key.

    Args:
        prefix: Key prefix; `k` gives `k:0:0`, with slot and generation.
        operations_max: Retire a key after this many operations have begun.
        unknowns_max: Retire a key after this many unknown outcomes.
    """

    prefix: str
    operations_max: int = OPERATIONS_MAX
    unknowns_max: int = UNKNOWNS_MAX
    _generations: dict[int, int] = field(default_factory=dict)
    _uses: dict[str, _Use] = field(default_factory=dict)

    def begin(self, slot: int) -> str:
        """Return the key for the next operation on a slot and count it."""
        key = self.key(slot)
        use = self._uses.setdefault(key, _Use(slot))
        use.operations += 1
        if use.operations >= self.operations_max:
            self._retire(use, key)
        return key

    def end(self, key: str, outcome: Outcome) -> None:
        """Count an operation's outcome; the key may already be retired."""
        if outcome is Outcome.UNKNOWN:
            use = self._uses[key]
            use.unknowns += 1
            if use.unknowns >= self.unknowns_max:
                self._retire(use, key)

    def key(self, slot: int) -> str:
        """Return the key of a slot without counting anything."""
        return f"{self.prefix}:{slot}:{self._generations.get(slot, 0)}"

    def keys(self) -> tuple[str, ...]:
        """Return every key ever used, for the final reads of a run."""
        return tuple(self._uses)

    def _retire(self, use: _Use, key: str) -> None:
        if self.key(use.slot) == key:
            self._generations[use.slot] = self._generations.get(use.slot, 0) + 1
