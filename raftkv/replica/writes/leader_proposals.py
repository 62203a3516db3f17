"""Base class for entries that the leader proposes itself, so all nodes act at the same index.

If each node took a limit from its own config, or dropped old revisions on its own, the nodes would
diverge. So the leader compares the replicated state with its settings, and proposes an entry if
they disagree, for example after an election or a restart with a new config. Subclasses decide what
to propose, and this class limits how often.

The subclasses are in `settings`, `history_compaction` and `version_upgrade`, and in
`replica.caches.seed`, `replica.memory.dataset_limit` and `replica.snapshots.checkpoints`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar

from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.store import KvStore
from raftkv.seams import Failure
from raftkv.types import Configuration


class LeaderProposal(ABC):
    """Proposes one kind of maintenance command, one at a time, and receives its outcome.

    Attributes:
        gap_ms: Minimum time between two proposals.
        is_in_flight: The outcome of the last proposal is not known yet.
    """

    gap_ms: ClassVar[int] = 200

    def __init__(self) -> None:
        self.is_in_flight = False
        self._next_ms = 0

    def resolve(self, results: Sequence[object]) -> None:
        """Called when the proposal was applied."""
        self.is_in_flight = False

    def fail(self, failure: Failure) -> None:
        """Called when the proposal was rejected or its outcome is unknown."""
        self.is_in_flight = False

    def is_owed(self, store: KvStore, configuration: Configuration, now_ms: int) -> bool:
        """Whether the store still lacks what this object proposes."""
        return self._wanted(store, configuration, now_ms) is not None

    def take(self, store: KvStore, configuration: Configuration, now_ms: int) -> Command | None:
        """Return the command to propose now, or None; this object receives its outcome.

        Args:
            store: This node's store. The node is the leader and has committed an entry of its term.
            configuration: The current members.
            now_ms: Monotonic time.
        """
        if self.is_in_flight or now_ms < self._next_ms:
            return None
        command = self._wanted(store, configuration, now_ms)
        if command is not None:
            self.is_in_flight = True
            self._next_ms = now_ms + self.gap_ms
        return command

    @abstractmethod
    def _wanted(self, store: KvStore, configuration: Configuration, now_ms: int) -> Command | None:
        """Return the command to propose given the store's state, or None; see `take`."""
