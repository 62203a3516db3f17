"""Replicates the leader's `limits.maxmemory` to all nodes.

If each node took the limit from its own config, one node could reject an entry that another
applies. So the limit is part of the replicated state, and the leader proposes its own value
whenever the state has a different one. A value that was set at run time overrides it; the store
sees to that, because the two entries may be in flight together.
"""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.settings import MAXMEMORY
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration


class MaxmemoryProposal(LeaderProposal):
    """Proposes the leader's `maxmemory`; 0 means no limit."""

    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max

    def _wanted(
        self, store: KvStore, _configuration: Configuration, _now_ms: int
    ) -> Command | None:
        overridden = store.settings.get(MAXMEMORY)
        logged = store.dataset_bytes_max if overridden is None else int(overridden.configured)
        if logged == self._bytes_max:
            return None
        return (int(Opcode.LIMIT_DATASET), self._bytes_max)
