"""Gives the state of a past moment the newest users of its history.

Going back in the data must not bring back a password or a permission that was revoked since, nor
give a database's old data to its next owner. A later history need not have newer users: disks that
were rolled back have older ones. So if histories disagree, the operator chooses.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

from raftkv.backup.archive import Block
from raftkv.backup.log_replay import LogReplay
from raftkv.backup.offline.replay import NEWEST, Moment
from raftkv.backup.records import UNREADABLE, BackupError
from raftkv.backup.restore import PastState, history_of, state_at
from raftkv.backup.source import BackupHistory
from raftkv.encoding.text import printable
from raftkv.errors import RaftKvError
from raftkv.kv.acl.users import User, Users
from raftkv.kv.state.wall_time import to_wall_time


class _NewestUsers(NamedTuple):
    """The users at the wall time `time_ms`; `problem` says why later ones cannot be read."""

    users: Users
    time_ms: int
    problem: RaftKvError | None


def state_with_newest_users(
    backups: BackupHistory, moment: Moment, source: BackupHistory, users_from: int | None = None
) -> PastState:
    """Like `state_at`, with the users from the end of a history. One store is in memory at a time.

    Args:
        backups: Where to find the moment.
        moment: What to restore.
        source: All histories of the source; `backups` itself, unless one history was chosen.
        users_from: The number of the history whose users to take; by default that of the moment.

    Raises:
        BackupError: As `state_at` does; or another history may have revoked what these users have.
    """
    histories = {one.number: one for one in (*source.others, source)}
    own = histories.pop(users_from or history_of(backups, moment).number, None)
    if own is None:
        raise BackupError(f"--users-from: the source has no history {users_from}")
    if not histories and (moment == NEWEST or not source.is_directory):
        return state_at(backups, moment)
    newest = _newest_users(own)
    if newest is None:
        if users_from:
            raise BackupError(f"--users-from: history {users_from} has no backup that can be read")
        return state_at(backups, moment)
    problems = [newest.problem]
    if not users_from:
        problems += [_check_against(one, own, newest.users) for one in histories.values()]
    state = state_at(backups, moment)
    store = state.store
    users, warnings = _without_later_tenants(newest.users, store.users)
    store.replace_users(users)
    warnings += [f"later changes of users cannot be read: {one}" for one in problems if one]
    return state._replace(users_ms=newest.time_ms, warnings=(*state.warnings, *warnings))


def _newest_users(history: BackupHistory) -> _NewestUsers | None:
    """Replay the newest backup that loads, as far as its log can be read."""
    problem = history.lost_end
    for backup in reversed(history):
        try:
            replay = LogReplay(backup)
        except UNREADABLE as error:
            problem = problem or error.with_traceback(None)
            continue
        replay.run(backup.last_index)
        store = replay.store
        time_ms = max(backup.until_ms, store.log_time_ms)
        if replay.failure:
            time_ms, problem = store.log_time_ms, replay.failure
        elif backup.last_index == history[-1].last_index:
            problem = history.lost_end
        return _NewestUsers(store.users, to_wall_time(time_ms, store.wall_offset_ms), problem)
    return None


def _check_against(other: BackupHistory, own: BackupHistory, users: Users) -> RaftKvError | None:
    """Raise if `other` disputes the users of `own`; return why its end cannot be read, if so."""
    end = _newest_users(other)
    if end is None:
        return other.lost_end or BackupError(f"history {other.number} has no backup that loads")
    finding = ""
    if other.number < own.number:
        if suspects := _passwords(users) - _passwords(end.users):
            revoked = (name for one in _all_users(other) for name, _ in suspects & _passwords(one))
            if (name := next(revoked, None)) is not None:
                finding = f"revoked a password of {printable(name)} that works in"
    # A change may precede the first backup, so the users must also be some that `own` once had.
    elif end.users != users and (
        any(one != end.users for one in _all_users(other)) or end.users not in _all_users(own)
    ):
        finding = "has changed its users since it left"
    if finding:
        raise BackupError(
            f"history {other.number} {finding} history {own.number}, so a revoked password could "
            f"work again. Choose the users: --users-from {own.number} or --users-from "
            f"{other.number} for the newest of that history, or --old-users (in the chart, "
            "restore.oldUsers) for those of the moment"
        )
    return end.problem


def _all_users(history: BackupHistory) -> Iterator[Users]:
    """Yield the users of each backup and after each change, as far as they can be read."""
    reached = -1
    for backup in history:
        if backup.last_index <= reached:
            continue
        with contextlib.suppress(*UNREADABLE):
            replay = LogReplay(backup)
            yield (users := replay.store.users)
            for entry in (one for block in backup.blocks() for one in block.entries):
                replay.apply(Block([entry], b""))
                if replay.failure:
                    break
                reached = entry[1]
                if replay.store.users is not users:
                    yield (users := replay.store.users)
            del replay


def _passwords(users: Users) -> set[tuple[bytes, bytes]]:
    """Return the names and password records that can log in; an empty record is any password."""
    return {
        (name, record)
        for name, user in users.by_name.items()
        if user.is_on
        for record in ((b"",) if user.needs_no_password else user.passwords)
    }


def _without_later_tenants(users: Users, past: Users) -> tuple[Users, list[str]]:
    """Turn off each user that was later bound to a database of another; also return warnings."""
    owners = {one: name for name, user in sorted(past.by_name.items()) for one in _databases(user)}
    warnings = []
    for name, user in sorted(users.by_name.items()):
        taken = _databases(user) & owners.keys()
        # A name that was deleted and created again has another number.
        if (before := past.by_name.get(name)) and before.number == user.number:
            if any(one.databases is None and one.has_all_keys for one in before.selectors):
                continue
            taken -= _databases(before)
        if taken and user.is_on:
            users = users.with_rules(name, [b"off"])
            shown, database = printable(name), min(taken)
            warnings.append(
                f"the user {shown} is turned off: database {database} belonged to "
                f"{printable(owners[database])} at this moment, and {shown} got it later. Empty "
                f"that database, or check that {shown} may have its data; then run "
                f"ACL SETUSER {shown} on"
            )
    return users, warnings


def _databases(user: User) -> set[int]:
    return {number for one in user.selectors for number in one.databases or ()}
