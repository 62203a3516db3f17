"""Gives the state of a past moment the newest users of its source.

Going back in the data must not bring back a password or a permission that was revoked since.
"""

from __future__ import annotations

from typing import NamedTuple

from raftkv.backup.log_replay import LogReplay
from raftkv.backup.offline.replay import NEWEST, Moment
from raftkv.backup.records import UNREADABLE
from raftkv.backup.restore import PastState, apply_command, state_at
from raftkv.backup.source import BackupHistory
from raftkv.errors import RaftKvError
from raftkv.kv.acl.users import Users
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode


class _NewestUsers(NamedTuple):
    """The users at `time_ms`; `problem` says why later ones cannot be read."""

    users: Users
    time_ms: int
    problem: RaftKvError | None


def state_with_newest_users(
    backups: BackupHistory, moment: Moment, source: BackupHistory
) -> PastState:
    """Like `state_at`, with the users from the end of `source`. One store is in memory at a time.

    Args:
        backups: Where to find the moment.
        moment: What to restore.
        source: All histories of the source; `backups` itself, unless one history was chosen.
    """
    if not source.is_directory or (moment == NEWEST and backups is source):
        return state_at(backups, moment)
    newest = _newest_users(source)
    state = state_at(backups, moment)
    if newest is None:
        return state
    store = state.store
    # It depends on the users alone, so that nodes agree although the archive has grown.
    if store.cluster_version < (version := _version_for(newest.users)):
        apply_command(store, (int(Opcode.SET_LEVEL), version))
    store.replace_users(newest.users)
    warnings = [f"later changes of users cannot be read: {newest.problem}"] * bool(newest.problem)
    return state._replace(users_ms=newest.time_ms, warnings=(*state.warnings, *warnings))


def _newest_users(source: BackupHistory) -> _NewestUsers | None:
    """Replay the newest backup that loads, as far as its log can be read."""
    problem, end = source.lost_end, source[-1].last_index if source else 0
    for history in (source, *reversed(source.others)):
        for backup in reversed(history):
            try:
                replay = LogReplay(backup)
            except UNREADABLE as error:
                problem = problem or error.with_traceback(None)
                continue
            replay.run(backup.last_index)
            store = replay.store
            if replay.failure:
                return _NewestUsers(store.users, store.log_time_ms, replay.failure)
            if history is source and backup.last_index == end:
                problem = source.lost_end
            return _NewestUsers(store.users, max(backup.until_ms, store.log_time_ms), problem)
    return None


def _version_for(users: Users) -> int:
    """Return the lowest cluster version whose snapshots can hold these users."""
    if any(one.is_bound for one in users.by_name.values()):
        return cluster_version.BOUND_USERS
    return cluster_version.UNKNOWN if users == Users() else cluster_version.USERS
