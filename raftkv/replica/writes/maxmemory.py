"""How `limits.maxmemory` of the leader becomes the limit of all nodes.

A limit that each node took from its own config would refuse an entry on one node and
apply it on another. So it is a part of the state, and the leader proposes its own where
another one is in force.

Owner: replica.replica. Tests: tests/unit/replica/writes/test_maxmemory.py, tests/sim.
"""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration


class DatasetLimit(LeaderProposal):
    """Proposes the limit."""

    def __init__(self, bytes_max: int) -> None:
        """Take the setting; 0 for no limit."""
        super().__init__()
        self._bytes_max = bytes_max

    def _wanted(
        self, store: KvStore, _configuration: Configuration, _now_ms: int
    ) -> Command | None:
        if store.dataset_bytes_max == self._bytes_max:
            return None
        return (int(Opcode.LIMIT_DATASET), self._bytes_max)
