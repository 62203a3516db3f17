"""What a store reports about itself: counts, deadlines and work in progress."""

from __future__ import annotations

from typing import Any

from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.local.node_local import KeyspaceStats
from raftkv.kv.state.system.indexes import alias_budget, index_budget
from raftkv.kv.state.system.sessions import GATEWAY_OWNER
from raftkv.system.fair_share import Budget, budget_of
from raftkv.types import DatabaseStatus


class StoreStatus:
    """A read-only view of a keyspace, which is always up to date."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace

    @property
    def key_count(self) -> int:
        """Number of live keys."""
        return self._keyspace.key_count()

    @property
    def expiring_count(self) -> int:
        """Number of live keys that have a deadline."""
        return self._keyspace.expiring_count()

    @property
    def dataset_bytes(self) -> int:
        """The size that `maxmemory` limits."""
        return self._keyspace.dataset.used

    @property
    def databases(self) -> tuple[DatabaseStatus, ...]:
        """The memory of each database that has keys or a limit."""
        limits = {db: one.bytes_max for db, one in self._keyspace.dataset.database_limits.items()}
        return tuple(
            DatabaseStatus(db=db, used_bytes=size, bytes_max=limits.get(db, 0))
            for db, size in enumerate(self._keyspace.database_sizes())
            if size or db in limits
        )

    @property
    def fenced_databases(self) -> tuple[int, ...]:
        """The databases that a live move has fenced."""
        fenced = self._keyspace.system.move.fenced
        return tuple(db for db in range(fenced.bit_length()) if fenced >> db & 1)

    @property
    def average_ttl_ms(self) -> int:
        """Estimated average TTL of the keys that have one."""
        return self._keyspace.average_ttl_ms()

    @property
    def counts(self) -> KeyspaceStats:
        """The numbers of key hits, misses and expirations on this node since it started."""
        local = self._keyspace.local
        return KeyspaceStats(local.hits, local.misses, local.expired_count)

    @property
    def lease_count(self) -> int:
        """Number of leases, including expired ones whose keys are still being removed."""
        return len(self._keyspace.leases.held)

    @property
    def session_count(self) -> int:
        """Number of sessions, including expired ones that await removal."""
        return len(self._keyspace.system.sessions.by_id)

    @property
    def session_bytes(self) -> int:
        """Accounted size of the results stored in sessions."""
        return self._keyspace.system.sessions.size_bytes

    @property
    def last_session_id(self) -> int:
        """The highest session id issued, or 0."""
        return self._keyspace.system.sessions.last_id

    @property
    def gateway_session_room(self) -> int:
        """How many more sessions gateways may get; not positive if they get none."""
        return self._keyspace.system.sessions.gateways_room(self._keyspace.rules)

    def budgets(self, leases_max: int) -> list[Budget[Any]]:
        """Return the replicated budgets, whose holders are the numbers of users; do not modify."""
        system = self._keyspace.system
        return [
            system.sessions.counts,
            system.sessions.results,
            budget_of("leases", leases_max, self._keyspace.leases.owned.items()),
            system.scripts.budget(),
            index_budget(system.indexes),
            alias_budget(system.indexes),
        ]

    def gateway_session_ids(self) -> set[int]:
        """Return the ids of the sessions that resuming gateways hold."""
        sessions = self._keyspace.system.sessions.by_id.values()
        return {session.id for session in sessions if session.owner == GATEWAY_OWNER}

    @property
    def next_deadline_ms(self) -> int | None:
        """The earliest key expiry time, which is in the past while expired keys await removal.

        If no key has a deadline, the time at which an incomplete chunked command is discarded.
        """
        deadline_ms = self._keyspace.next_deadline_ms
        if deadline_ms is not None:
            return deadline_ms
        chunks = self._keyspace.system.chunks
        return min(ends_ms for ends_ms, _, _ in chunks.values()) if chunks else None

    @property
    def next_lease_deadline_ms(self) -> int | None:
        """Earliest deadline of a lease or session, in lease time.

        Includes expired ones that await removal; a revoked lease has deadline 0.
        """
        due = self._keyspace.leases.due
        session_ms = self._keyspace.system.sessions.next_deadline_ms
        if not due:
            return session_ms
        return due[0][0] if session_ms is None else min(due[0][0], session_ms)

    @property
    def is_expiring(self) -> bool:
        """Whether expired keys await removal by the next batches."""
        return self._keyspace.has_due()

    @property
    def has_incomplete_command(self) -> bool:
        """Whether a chunked command is incomplete."""
        return bool(self._keyspace.system.chunks)

    @property
    def at_checkpoint(self) -> bool:
        """Whether the last batch was a checkpoint, at which all nodes compare their state."""
        return self._keyspace.local.at_checkpoint

    @property
    def is_in_dry_run(self) -> bool:
        return self._keyspace.batch.run_script is not None

    @property
    def is_viewed(self) -> bool:
        """Whether a snapshot or an incremental read is in progress, which delays some freeing."""
        return self._keyspace.is_viewed

    @property
    def holds_old_tables(self) -> bool:
        """Whether a view or an unfinished flush may hold much data that `KvStore.tables` omits."""
        return self.is_viewed or bool(self._keyspace.lazy_free.flushed)
