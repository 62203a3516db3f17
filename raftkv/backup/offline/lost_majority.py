"""Starts a cluster of one from the data directories that survive the loss of a majority.

    plan = make_plan([survey(disk) for disk in disks])    # decides; no I/O
    rebuilt = rebuild(plan)                               # reads one snapshot
    carry_out(disk, rebuilt, wall_ms=..., random=...)     # changes the directory of plan.best

The survivors never saw what the lost nodes acknowledged among themselves. But such a write follows
every entry that is known to be committed, so it was acknowledged after the newest of those was
proposed. See docs/adr/0058-new-cluster-from-old-state.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from raftkv.backup.offline.new_cluster import (
    NewCluster,
    begin_cluster,
    new_token,
    with_disk_ids,
    write_node,
)
from raftkv.backup.offline.stored_log import StoredLog
from raftkv.backup.offline.survey import DirectorySurvey, apply_log
from raftkv.config.schema import Limits
from raftkv.errors import DiskFullError, RaftKvError
from raftkv.kv.store import KvStore
from raftkv.replica.ports import RandomSource
from raftkv.replica.snapshots.corruption_check import REPORT_NAME
from raftkv.seams import Disk
from raftkv.storage import replacement
from raftkv.types import CLOCK_ERROR_MS_MAX, Member


class Plan(NamedTuple):
    """What a recovery starts from.

    Attributes:
        surveys: All directories.
        best: The directory that supplies the snapshot, and becomes the new cluster.
        log: The entries to apply: those of `best`, continued from other directories.
        committed_index: The last entry of `log` that is known to be committed.
        lacks_committed: Whether a directory knows of committed entries that `log` lacks.
    """

    surveys: Sequence[DirectorySurvey]
    best: DirectorySurvey
    log: StoredLog
    committed_index: int
    lacks_committed: bool


class Rebuilt(NamedTuple):
    """The state that a plan gives.

    Attributes:
        plan: The plan.
        store: The state after the whole log.
        safe_revision: The store has every change up to this revision, as it was acknowledged.
        safe_time_ms: It has every write that was acknowledged before this Unix time; 0 if no write
            is known to be committed.
        token: Changes if any directory changes.
    """

    plan: Plan
    store: KvStore
    safe_revision: int
    safe_time_ms: int
    token: str


def make_plan(surveys: Sequence[DirectorySurvey]) -> Plan:
    """Decide what to recover from these directories, in whatever order they are given.

    Raises:
        RaftKvError: They belong to several clusters, or none of them holds data.
    """
    clusters = sorted({one.cluster_id for one in surveys} - {""})
    if len(clusters) > 1:
        raise RaftKvError(f"the directories must be of one cluster, got {' and '.join(clusters)}")
    best = choose_best(surveys)
    logs = [log for one in surveys for log in (one.wal, one.snapshot_log)]
    log = best.log
    for other in sorted(logs, key=lambda one: one.position):
        log = continued(log, other)
    committed = committed_index(log, logs)
    return Plan(surveys, best, log, committed, any(one.commit_index > committed for one in logs))


def choose_best(surveys: Sequence[DirectorySurvey]) -> DirectorySurvey:
    """Return the data directory with the most up-to-date log.

    A log is passed over if it lacks an entry that another data directory knows to be committed,
    which a higher last term does not rule out (Raft, figure 8).

    Raises:
        RaftKvError: There is none.
    """
    usable = [
        one for one in surveys if one.member and not one.is_witness and one.log.last_index > 0
    ]
    usable = [one for one in usable if not one.has_diverged] or usable
    if not usable:
        raise RaftKvError("none of the directories holds a member's keys: restore from a backup")
    logs = [one.log for one in usable]

    def rank(one: DirectorySurvey) -> tuple[int, tuple[int, int], int, bool]:
        is_voter = one.member is not None and one.member.voter
        return committed_index(one.log, logs), one.log.position, -len(one.damage), is_voter

    return max(sorted(usable, key=lambda one: (one.identity.node_id, one.disk.path(""))), key=rank)


def continued(log: StoredLog, other: StoredLog) -> StoredLog:
    """Continue `log` with the entries of another log, such as a witness's, if that is ahead.

    As between a follower and its leader, the two must meet at an entry, and what conflicts after it
    is dropped. They do not meet if the witness has already stripped the entries that `log` lacks.
    """
    common = log.last_common_index(other)
    if common is None or common < log.commit_index:
        return log
    if other.position <= log.position and other.commit_index <= common:
        return log
    return log.spliced(common, other)


def committed_index(log: StoredLog, others: Sequence[StoredLog]) -> int:
    """Return the last index of `log` that it, or another log that matches it, shows committed."""
    shown = (min(other.commit_index, log.last_common_index(other) or 0) for other in others)
    return max((log.commit_index, *shown))


def safe_time_ms(log_time_ms: int, leads_ms: Sequence[int]) -> int:
    """Return a wall clock time that is not after the entry with this log time was proposed.

    `leads_ms` has each known estimate of how far log time was ahead of the wall clocks.
    """
    lead_ms = max(leads_ms)
    return max(0, log_time_ms - lead_ms - CLOCK_ERROR_MS_MAX)


def entries_to_keep(plan: Plan) -> int:
    """Return the index up to which the log is kept: its end.

    A follower learns of a commit after the client does, so any entry may have been acknowledged.
    """
    return plan.log.last_index


def intact_voters(plan: Plan) -> tuple[str, ...]:
    """Return the voters whose directories are undamaged, if they are a majority; else nothing."""
    configuration = plan.best.configurations[-1]
    disks = {
        (one.identity.node_id, disk_id)
        for one in plan.surveys
        if not one.damage and not one.has_diverged
        # A restored voter counts before the cluster has named its disk.
        for disk_id in (one.identity.disk_id, *[""] * one.identity.admitted)
    }
    found = tuple(one.id for one in configuration.voters if (one.id, one.disk_id) in disks)
    return found if len(found) >= configuration.quorum else ()


def rebuild(plan: Plan) -> Rebuilt:
    """Load the snapshot and apply the log. Changes no directory; blocks.

    Raises:
        RaftKvError: The snapshot cannot be loaded, or an entry cannot be applied.
    """
    log, store = plan.log, plan.best.load_snapshot()
    skipped = {entry for one in plan.surveys for entry in one.identity.skipped}
    apply_log(store, log, plan.committed_index, skipped)
    leads_ms = [one.clock_lead_ms for one in plan.surveys if one.clock_lead_ms is not None]
    revision = store.revision
    time_ms = safe_time_ms(store.log_time_ms, [-store.wall_offset_ms, *leads_ms])
    apply_log(store, log, entries_to_keep(plan), skipped)
    held = sorted(
        (one.identity.disk_id, one.wal.sequence, one.wal.position, one.log.position)
        for one in plan.surveys
    )
    damage = sum(len(one.damage) for one in plan.surveys)
    facts = (held, damage, plan.best.identity.disk_id, store.state_hash, revision, time_ms)
    token = blake2b(msgspec.msgpack.encode(facts), digest_size=8).hexdigest()
    return Rebuilt(plan, store, revision, time_ms, token)


def carry_out(
    disk: Disk,
    rebuilt: Rebuilt,
    *,
    wall_ms: int,
    random: RandomSource,
    limits: Limits = Limits(),  # noqa: B008 frozen
) -> NewCluster:
    """Turn the best directory into a cluster of one, whose first state `rebuilt.store` becomes.

    The original data is kept in a subdirectory. After a crash, either the directory still has that
    data, or `finish` completes the work (`replacement.unfinished_token` tells which). Blocks.

    Args:
        disk: The directory of `rebuilt.plan.best`, writable and locked.
        rebuilt: The state to start from.
        wall_ms: The current time.
        random: Makes the cluster id unique.
        limits: Sizes of the new files.

    Raises:
        RaftKvError: The clock is far wrong, or the disk is full or has failed.
    """
    old = rebuilt.plan.best.member
    assert old is not None
    members = [Member(id=old.id, client=old.client, peer=old.peer)]
    token = new_token(rebuilt.store, members, wall_ms=wall_ms, random=random)
    cluster = with_disk_ids(begin_cluster(rebuilt.store, members, token))
    try:
        write_node(replacement.begin(disk), cluster, old.id, limits=limits)
    except DiskFullError:
        replacement.begin(disk)  # Gives the space back.
        raise
    replacement.commit(disk, rebuilt.token)
    finish(disk)
    return cluster


def finish(disk: Disk) -> None:
    """Complete a recovery that has passed its commit point."""
    replacement.finish(disk, also_kept=(REPORT_NAME,))
