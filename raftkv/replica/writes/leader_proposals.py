"""What a leader proposes by itself, so that all nodes do it at the same entry.

A limit that each node took from its own config, or old revisions that each dropped when
it found them too many, would make the nodes differ. So the leader compares the state with
its settings, and proposes an entry where they disagree: after an election, or after a
restart with another config. What it compares is up to each kind of proposal; how often it
proposes is decided here, for all of them.

Kinds: replica.dataset_limit, history_bounds, level_switch and checkpoints.
Owner: replica.replica. Tests: tests/unit/replica/writes/test_leader_proposals.py.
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
    """One kind of proposals, of which one at a time is under way; is the slot of each.

    Attributes:
        gap_ms: The leader proposes at most this often.
        is_under_way: Nobody knows yet what became of the last one.
    """

    gap_ms: ClassVar[int] = 200

    def __init__(self) -> None:
        self.is_under_way = False
        self._next_ms = 0

    def resolve(self, results: Sequence[object]) -> None:
        """The proposal was applied."""
        self.is_under_way = False

    def fail(self, failure: Failure) -> None:
        """The proposal was refused, or nobody knows what became of it."""
        self.is_under_way = False

    def take(self, store: KvStore, configuration: Configuration, now_ms: int) -> Command | None:
        """Return what is to be proposed now, with this object as slot; None for nothing.

        Args:
            store: Of this node, which leads and has committed an entry of its own.
            configuration: The members in force.
            now_ms: Boot time.
        """
        if self.is_under_way or now_ms < self._next_ms:
            return None
        command = self._wanted(store, configuration, now_ms)
        if command is not None:
            self.is_under_way = True
            self._next_ms = now_ms + self.gap_ms
        return command

    @abstractmethod
    def _wanted(self, store: KvStore, configuration: Configuration, now_ms: int) -> Command | None:
        """Return what the state lacks; see `take`."""
