"""Rollback across more than one command, for dry runs and for scripts inside transactions."""

from __future__ import annotations

from typing import Any

from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.entry_memory import EntryUsage
from raftkv.kv.state.undo import UndoRecord


class Savepoint:
    """Starts a tentative batch, which `roll_back` undoes completely.

    Create it between batches, with the log time, lease time and seed of the batch as `stamp`.
    """

    def __init__(self, keyspace: Keyspace, stamp: tuple[int, int, int]) -> None:
        log_time_ms, lease_time_ms, seed = stamp
        batch, local, system = keyspace.batch, keyspace.local, keyspace.system
        self._keyspace = keyspace
        # What commands change besides keys, leases and sessions, which have their own undo.
        self._times = keyspace.log_time_ms, keyspace.lease_time_ms
        self._wall_offset = keyspace.wall_offset_ms, keyspace.wall_stepped_ms
        self._cluster_version = keyspace.cluster_version
        self._dataset_bytes_max = keyspace.dataset.maxmemory
        self._capacity = keyspace.dataset.capacity, keyspace.dataset.stored_ceiling
        self._database_limits = keyspace.dataset.database_limits
        self._batch = batch.random_state, batch.usage, batch.expired
        self._local = local.at_checkpoint, local.ready
        self._system = system.chunks, system.scripts, system.settings, system.users
        self._backup_times, self._caches = system.backup_times, system.caches
        self._indexes, self._move = system.indexes, system.move
        self._sessions = system.sessions.save()
        self._revision = keyspace.revision
        self._shortened_count = keyspace.undo.shortened_count
        self._undo: list[UndoRecord] = []
        self._lease_undo: list[Any] = []
        keyspace.log_time_ms = max(log_time_ms, keyspace.log_time_ms)
        keyspace.lease_time_ms = max(lease_time_ms, keyspace.lease_time_ms)
        batch.expired, batch.revision_before = [], keyspace.revision
        batch.random_state, batch.copied_bytes, batch.usage = seed, 0, EntryUsage()
        local.ready = {}

    def end_command(self) -> None:
        """Set aside the last command's undo records, so a later failure does not roll it back."""
        keyspace = self._keyspace
        undo, lease_undo = keyspace.undo.records, keyspace.leases.undo
        if undo:
            self._undo += undo
            undo.clear()
            keyspace.tombstones.end_command()
            if keyspace.undo.shortened_count != self._shortened_count:
                self._shortened_count = keyspace.undo.shortened_count
                keyspace.undo.compact(self._undo)
        if lease_undo:
            self._lease_undo += lease_undo
            lease_undo.clear()

    def roll_back(self) -> None:
        keyspace = self._keyspace
        self.end_command()
        keyspace.undo.records, keyspace.leases.undo = self._undo, self._lease_undo
        keyspace.roll_back(self._revision)
        keyspace.tombstones.of_entry.clear()
        batch, local, system = keyspace.batch, keyspace.local, keyspace.system
        keyspace.log_time_ms, keyspace.lease_time_ms = self._times
        keyspace.set_wall_offset(*self._wall_offset)
        keyspace.cluster_version = self._cluster_version
        keyspace.dataset.set_capacity(*self._capacity)
        keyspace.dataset.set_limit(self._dataset_bytes_max)
        keyspace.dataset.database_limits = self._database_limits
        batch.random_state, batch.usage, batch.expired = self._batch
        local.at_checkpoint, local.ready = self._local
        system.chunks, system.scripts, system.settings, system.users = self._system
        system.backup_times, system.indexes = self._backup_times, self._indexes
        system.move = self._move
        keyspace.set_caches(self._caches)
        system.sessions.restore(self._sessions)


class NestedUndo:
    """Limits `Keyspace.roll_back` to the changes made from now until `close`.

    A script that fails inside a transaction must not undo the commands before it.
    """

    __slots__ = ("_keyspace", "_outer", "_outer_leases", "_outer_removals", "_shortened_count")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._shortened_count = keyspace.undo.shortened_count
        self._outer, self._outer_leases = keyspace.undo.records, keyspace.leases.undo
        self._outer_removals = keyspace.tombstones.of_command
        if self._outer or self._outer_leases:
            keyspace.tombstones.of_command = {}
            keyspace.undo.records, keyspace.leases.undo = [], []

    def close(self) -> None:
        """Append the nested undo records to the outer ones."""
        keyspace = self._keyspace
        if keyspace.undo.records is not self._outer:
            self._outer_removals.update(keyspace.tombstones.of_command)
            keyspace.tombstones.of_command = self._outer_removals
            self._outer += keyspace.undo.records
            self._outer_leases += keyspace.leases.undo
            keyspace.undo.records, keyspace.leases.undo = self._outer, self._outer_leases
            if keyspace.undo.shortened_count != self._shortened_count:
                keyspace.undo.compact(self._outer)
