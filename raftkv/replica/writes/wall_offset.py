"""Steps the offset between log time and wall time after the voters' clocks have been corrected.

The entry holds the new offset, which follows from log time and the clocks alone. So it is right
whatever other steps are in the log, and however late it is applied.

Design: docs/adr/0105-corrected-clocks.md.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.clock.batch_clock import BatchClock
from raftkv.replica.clock.wall_clocks import agreed_error_ms, agrees
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration

# How long a majority of the clocks must agree before a step.
AGREED_MS: Final = 3000
_CHECK_INTERVAL_MS: Final = 250


class WallOffsetProposal(LeaderProposal):
    """Proposes a step once a majority has agreed for a while on a time far from the cluster's."""

    def __init__(self, core: RaftCore, clock: BatchClock) -> None:
        super().__init__()
        self._core = core
        self._clock = clock
        self._check_ms = 0
        # The error on which a majority agrees, or 0; then the time, term and last log index at
        # which that began.
        self._error_ms = self._since_ms = self._term = self._index = 0

    def _wanted(self, store: KvStore, _configuration: Configuration, now_ms: int) -> Command | None:
        if now_ms < self._check_ms or store.cluster_version < cluster_version.WALL_OFFSET:
            return None
        self._check_ms = now_ms + _CHECK_INTERVAL_MS
        core = self._core
        error_ms = self._agreed_error_ms(store, 0)
        is_same = self._term == core.term and agrees((error_ms, error_ms), self._error_ms)
        if not (error_ms and self._error_ms and is_same):
            self._error_ms, self._since_ms = error_ms, now_ms
            self._term, self._index = core.term, core.log.last_index
            return None
        if store.applied_index < self._index:
            # One of those entries may be a step, to which a second would add only noise.
            return None
        # Only reports from after the wait prove that the clocks have stayed.
        error_ms = self._agreed_error_ms(store, self._since_ms + AGREED_MS)
        if not error_ms:
            return None
        self._error_ms = 0
        return (int(Opcode.SET_WALL_OFFSET), store.wall_offset_ms + error_ms)

    def _agreed_error_ms(self, store: KvStore, since_ms: int) -> int:
        errors = self._clock.wall_errors(store, since_ms)
        return agreed_error_ms(errors, self._core.configuration.quorum)
