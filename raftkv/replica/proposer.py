"""Decides what the leader proposes next, and gives each batch its timestamps and random seed.

Queued writes are held back during a leadership transfer, until the leader knows the log time, and
while a dry run waits for its barrier. If nothing is queued, an empty batch advances log time when
that is due.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Proposal
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.replica.clock.batch_clock import BatchClock
from raftkv.replica.cluster.version_upgrade import VersionUpgrade
from raftkv.replica.log.group_commit import GroupCommit
from raftkv.replica.ports import RandomSource
from raftkv.replica.writes.proposals import Batch, Batches, Command
from raftkv.replica.writes.script_barrier import ScriptBarrier
from raftkv.seams import NOT_LEADER


class Proposer:
    """Converts the queued client writes into Raft proposals."""

    def __init__(
        self,
        *,
        core: RaftCore,
        batches: Batches,
        batch_clock: BatchClock,
        group_commit: GroupCommit,
        scripts: ScriptBarrier,
        version_upgrade: VersionUpgrade,
        random: RandomSource,
    ) -> None:
        self._core = core
        self._batches = batches
        self._batch_clock = batch_clock
        self._group_commit = group_commit
        self._scripts = scripts
        self._version_upgrade = version_upgrade
        self._random = random

    def take(self, now_ms: int, store: KvStore) -> list[Proposal]:
        """Return the proposals for the next Raft step. On a follower, fail the queued writes."""
        core, batches = self._core, self._batches
        can_stamp = not core.is_leader or self._batch_clock.begin(now_ms, store)
        if core.transfer_target is not None or not can_stamp:
            batches.hold_back(now_ms)
            return []
        if not batches.queued and not batches.chunked:
            due = not batches.pending and core.has_own_noop
            if not due or not self._batch_clock.tick_due(now_ms, store):
                return []
            return [Proposal(self._encode(store, []), None)]
        if not core.is_leader:
            batches.fail_new(NOT_LEADER)
            return []
        proposals: list[Proposal] = []
        batches.chunking_enabled = store.cluster_version >= cluster_version.CHUNKED_COMMANDS
        if batches.unproven and not batches.needs_dry_run:
            batches.weigh(store, core.log.last_index)
        if batches.needs_dry_run:
            if not self._scripts.may_run(store):
                batches.hold_back(now_ms)
                return []
            times = self._batch_clock.stamp(store)
            version = self._version_upgrade.written(store.cluster_version)
            proposals.append(self._scripts.propose(now_ms, store, times, version))
        elif self._group_commit.active and self._group_commit.keeps_waiting(
            now_ms, in_flight=bool(batches.pending)
        ):
            return []
        if not batches.needs_dry_run:
            proposals += batches.take(now_ms, partial(self._encode, store))
        elif batches.chunked:
            proposals += batches.take_chunks(now_ms, partial(self._encode, store))
        clients = 0
        for proposal in proposals:
            if type(proposal.token) is Batch:
                clients += len(proposal.token.runs)
        self._group_commit.begin(now_ms, clients)
        return proposals

    def _encode(self, store: KvStore, commands: Sequence[Command]) -> bytes:
        log_time_ms, lease_time_ms = self._batch_clock.stamp(store)
        batch_version = cluster_version.batch_version(
            self._version_upgrade.written(store.cluster_version)
        )
        seed = self._random.getrandbits(63)
        return encode_batch(log_time_ms, lease_time_ms, seed, commands, batch_version)
