"""Rebuilds the state of a past moment from backups, and makes it the start of a new cluster.

Reads only through `Backup`, and writes nothing. The caller passes in the time, so that all nodes of
the new cluster compute the same state.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.clock_steps import Timeline, timeline_of
from raftkv.backup.log_replay import LogReplay, Position
from raftkv.backup.moments import format_moment, ranges_of
from raftkv.backup.offline.new_cluster import NewCluster, Token, begin_cluster
from raftkv.backup.offline.replay import NEWEST, Moment
from raftkv.backup.records import UNREADABLE, BackupError
from raftkv.backup.source import Backup, BackupHistory
from raftkv.backup.verification import is_short, verify_history
from raftkv.encoding.text import printable
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.acl.users import pack_user
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import WALL_OFFSET
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.state.wall_time import to_log_time, to_wall_time
from raftkv.kv.store import KvStore
from raftkv.types import Member


class PastState(NamedTuple):
    """A cluster's state at one moment.

    Attributes:
        revision: The last revision included.
        time_ms: The log time of the moment; on an idle cluster, later than the store's.
        header: That of the backup from which the state was rebuilt.
        warnings: What the user should know before relying on it.
        unverified_from: The first revision that no state hash of the cluster confirms, if any.
        users_ms: The wall time from which the users come, if that is not the moment.
        offset_ms: Wall time minus log time, at the moment.
        newest_offset_ms: The same at the end of the history. It translates the deadlines, so that
            they keep their length across later steps, as they did in the cluster.
    """

    store: KvStore
    revision: int
    time_ms: int
    header: BackupHeader
    warnings: tuple[str, ...] = ()
    unverified_from: int | None = None
    users_ms: int | None = None
    offset_ms: int = 0
    newest_offset_ms: int = 0

    @property
    def wall_ms(self) -> int:
        return to_wall_time(self.time_ms, self.offset_ms)

    def seen_by(self, cluster_id: str, offset_ms: int) -> PastState:
        """Follow the steps that this state's own cluster has made since the source ended."""
        is_own = cluster_id == self.header.cluster_id
        return self._replace(newest_offset_ms=offset_ms) if is_own else self


class Changes(NamedTuple):
    """How a restored cluster differs from the past state.

    Attributes:
        keeps_ttls: Keys get the time that they had left, instead of their old deadline.
        passwords: By user name, the password that replaces the user's old ones.
        waits_for_all: The first election waits for every voter. That protects only if all nodes
            agree on it, so it is part of the token.
    """

    keeps_ttls: bool
    passwords: Mapping[bytes, bytes]
    waits_for_all: bool = True

    def described(self, state: PastState) -> bytes:
        """Return the options of a token. A token is no secret, so they omit the new passwords.

        They cover the users, which the state hash does not if they come from a later moment.
        """
        users = state.store.users
        packed = [pack_user(name, users.by_name[name]) for name in sorted(users.by_name)]
        since_ms = state.time_ms if self.keeps_ttls else None
        options = (since_ms, sorted(self.passwords), self.waits_for_all, packed, users.last_number)
        return msgspec.msgpack.encode((*options, *filter(None, [state.newest_offset_ms])))


def state_at(backups: Sequence[Backup], moment: Moment = NEWEST) -> PastState:
    """Load the last backup before a moment, and replay the log that follows it up to the moment.

    Args:
        backups: The result of `open_backups`.
        moment: What to restore; a time is a wall time.

    Raises:
        BackupError: The backups do not cover the moment, or cover it twice, or the replay gives
            another state than the cluster had. Also as `Backup` does.
        DamagedDataError: A file that is needed is damaged.
    """
    newest = backups if isinstance(backups, BackupHistory) else BackupHistory(backups)
    history = history_of(newest, moment)
    if moment == NEWEST:
        return _state_in(history, newest, moment)
    timeline = timeline_of(history)
    reading = _only_reading(history, newest, timeline, moment)
    state = _state_in(history, newest, reading)
    warnings = state.warnings
    if moment.time_ms is not None:
        state = state._replace(offset_ms=reading.offset_ms)
        near = timeline.steps_near(moment.time_ms)
        warnings += tuple(
            f"{step}; this is the moment by the clock "
            f"{'after' if step.after_ms == reading.offset_ms else 'before'} that"
            for step in timeline.steps
            if step in near or step.at_ms > state.time_ms
        )
    return state._replace(warnings=warnings, newest_offset_ms=timeline.newest_offset_ms)


def _only_reading(
    history: BackupHistory, newest: BackupHistory, timeline: Timeline, moment: Moment
) -> Moment:
    """Translate a moment into log time; raise if the clock has skipped it, or shown it twice."""
    if moment.time_ms is None:
        return moment
    readings, near = timeline.readings(moment), timeline.steps_near(moment.time_ms)
    problem = "occurs twice"
    if readings:
        choices = [one for one in readings if _covers(history, one)]
        if len(choices) < 2:
            return (choices or readings)[-1]
        labels = ["the first time", *["again"] * (len(choices) - 1)]
    else:
        problem, step = "never occurred", near[0]
        possible = {
            "by the corrected clock": Moment(time_ms=moment.time_ms - step.after_ms),
            "just before the step": Moment(time_ms=step.at_ms - 1),
        }
        labels = [label for label, one in possible.items() if _covers(history, one)]
        choices = [possible[label] for label in labels]
    revisions = [_state_in(history, newest, one).revision for one in choices]
    if readings and len(set(revisions)) == 1:
        return choices[-1]
    because = f"{problem}, because {' and '.join(map(str, near))}"
    if not revisions:
        raise _not_covered(newest, moment, because)
    options = (f"--at {one} ({label})" for one, label in zip(revisions, labels, strict=True))
    raise BackupError(
        f"{format_moment(moment)} {because}. Give a revision instead: {' or '.join(options)}"
    )


def _state_in(history: BackupHistory, newest: BackupHistory, moment: Moment) -> PastState:
    """Like `state_at`, for one history and a moment in log time."""
    warnings = list(history.warnings)
    if history is not newest:
        warnings.append(f"this moment is in history {history.number}, which the cluster has left")
    elif newest.others:
        warnings.append(f"this is history {history.number}; see --history for the earlier ones")
    if moment == NEWEST and history.lost_end:
        raise _with_ranges(history.lost_end, newest)
    earlier = [
        one
        for one in history
        if not moment.precedes(one.header.meta.revision, one.header.meta.log_time_ms)
    ]
    if not earlier:
        raise _not_covered(newest, moment, "is before the oldest backup")
    failures: list[RaftKvError] = []
    for backup in reversed(earlier):
        if backup.last_index < earlier[-1].last_index and not _covers([backup], moment):
            break
        try:
            state = _replayed(backup, moment)
        except UNREADABLE as error:
            if backup.last_index == backup.header.meta.index and len(history) == 1:
                raise
            # The log after an older backup may lead to the same state.
            failures.append(error.with_traceback(None))
            continue
        if isinstance(state, RaftKvError):
            failures.append(state)
            break
        if state is None:
            is_last = backup.last_index == history[-1].last_index and not history.lost_end
            where = "is after the newest state" if is_last else "is in a span that is missing"
            raise _not_covered(newest, moment, where)
        passed_over = [*failures, *history.unopened]
        warnings += [f"{one}; another backup was used" for one in passed_over]
        warnings += history.caveats(state.store.applied_index)
        return state._replace(warnings=(*warnings, *state.warnings))
    raise _with_ranges(failures[0], newest, replays=not isinstance(failures[-1], DamagedDataError))


def _covers(backups: Sequence[Backup], moment: Moment) -> bool:
    return any(one.covers(moment) for one in ranges_of(backups))


def _readings(history: BackupHistory, moment: Moment) -> list[Moment]:
    return [moment] if moment.time_ms is None else timeline_of(history).readings(moment)


def history_of(newest: BackupHistory, moment: Moment) -> BackupHistory:
    """Return the history that covers a moment, or else the newest; raise if several cover it."""
    if not newest.others:
        return newest
    found = [
        one
        for one in (*newest.others, newest)
        if any(_covers(one, reading) for reading in _readings(one, moment))
    ]
    if len(found) > 1:
        options = " or ".join(f"--history {one.number}" for one in found)
        raise _not_covered(newest, moment, f"is in more than one history; give {options}")
    return found[0] if found else newest


def _replayed(backup: Backup, moment: Moment) -> PastState | RaftKvError | None:
    """Return the state at a moment, the failure in the log before it, or None if the log ends.

    A replay that stops inside a block has no state hash to compare. So a first one goes on to the
    next recorded hash. Only one store is in memory at a time.
    """
    verified, failure, warnings = 0, None, []
    if moment != NEWEST and backup.last_index > backup.header.meta.index:
        replay = LogReplay(backup)
        replay.verify_past(moment)
        verified, good = replay.verified.revision, replay.good
        failure = replay.failure if replay.has_diverged else None
        del replay
    if failure is None:
        replay = LogReplay(backup)
        has_stopped = replay.run(backup.last_index, moment)
        failure, good = replay.failure, replay.good
        if failure is not None:
            del replay.store
    if failure is not None:
        if not good.covers(moment):
            return failure
        warnings.append(f"the log cannot be used after revision {good.revision}: {failure}")
        replay = LogReplay(backup)
        replay.run(good.log_index, moment)
        if replay.failure:
            return replay.failure
        has_stopped = True
    store = replay.store
    time_ms = store.log_time_ms if has_stopped else max(backup.until_ms, store.log_time_ms)
    if (
        not has_stopped
        and not Position(0, store.revision, time_ms).covers(moment)
        and moment != NEWEST
    ):
        return None
    revision = store.revision if moment.revision is None else moment.revision
    verified = max(verified, replay.verified.revision)
    unverified_from = verified + 1 if verified < store.revision else None
    if unverified_from:
        warnings.append(
            f"unverified from revision {unverified_from} on: no later state hash of the cluster "
            "is recorded, or can be reached"
        )
    warnings += (
        f"search index {printable(name)} was being dropped with DD; that drop is not continued"
        for name, one in store.indexes.items()
        if one.dropped_at is not None
    )
    time_ms = moment.time_ms or time_ms
    return PastState(
        store, revision, time_ms, backup.header, tuple(warnings), unverified_from,
        offset_ms=store.wall_offset_ms, newest_offset_ms=store.wall_offset_ms,
    )  # fmt: skip


def _not_covered(newest: BackupHistory, moment: Moment, where: str) -> RaftKvError:
    error = BackupError(f"{format_moment(moment)} {where}")
    return _with_ranges(error, newest, verifies=all(map(is_short, (*newest.others, newest))))


def _with_ranges(
    error: RaftKvError, newest: BackupHistory, *, verifies: bool = True, replays: bool = False
) -> RaftKvError:
    """Return the error with a list of what the files still give."""
    lines = []
    for history in (*newest.others, newest):
        ranges = ranges_of(history)
        if verifies:
            ranges = [run.range for run in verify_history(history, replays=replays).runs]
        title = f"--history {history.number}: " if newest.others else ""
        timeline = timeline_of(history)
        lines += [f"\n  {title}{timeline.in_wall_time(one)}" for one in ranges]
        lines += [f"\n  {title}{step}" for step in timeline.steps if ranges]
    listed = f"These can be restored{'' if verifies else ' if their files are intact'}:"
    text = f". {listed}{''.join(lines)}" if lines else ". Nothing can be restored"
    if isinstance(error, DamagedDataError):
        return DamagedDataError(error.file, error.position, error.detail + text)
    return BackupError(f"{error}{text}")


def settle_deadlines(state: PastState, now_ms: int, *, keeps_ttls: bool) -> None:
    """Remove what has expired by this wall time; or postpone all deadlines by the time since."""
    now_ms = to_log_time(now_ms, state.newest_offset_ms)
    if keeps_ttls:
        state.store.settle_deadlines(state.time_ms, max(0, now_ms - state.time_ms))
    else:
        state.store.settle_deadlines(max(now_ms, state.time_ms))


def restored_cluster(
    state: PastState, members: Sequence[Member], token: Token, changes: Changes
) -> NewCluster:
    """Turn a past state, in place, into the first state of a new cluster.

    Raises:
        RaftKvError: A password cannot be set, or as `begin_cluster` does.
    """
    state.store.raise_to_served_version()
    if state.newest_offset_ms != state.store.wall_offset_ms:
        # The step shows that the cluster has reached this version since.
        level = (int(Opcode.SET_LEVEL), max(WALL_OFFSET, state.store.cluster_version))
        step = (int(Opcode.SET_WALL_OFFSET), state.newest_offset_ms)
        state.store.apply(state.store.applied_index + 1, encode_batch(0, 0, 0, [level, step]))
    for name, password in sorted(changes.passwords.items()):
        _set_password(state.store, name, password, token)
    settle_deadlines(state, token.time_ms, keeps_ttls=changes.keeps_ttls)
    # FT.DROPINDEX DD takes no revision, so the last state with all documents already includes it.
    state.store.cancel_drops()
    return begin_cluster(state.store, members, token)


def _set_password(store: KvStore, name: bytes, password: bytes, token: Token) -> None:
    if name not in store.users.by_name:
        shown = name.decode(errors="backslashreplace")
        raise BackupError(f"a new password needs an existing user, but there was no {shown!r}")
    salt = blake2b(str(token).encode() + name, digest_size=SALT_BYTES).digest()
    set_user(store, name, (b"resetpass", b"$" + derive(redis_hash(password), salt)))


def set_user(store: KvStore, name: bytes, rules: Sequence[bytes]) -> None:
    """Apply ACL rules, as the log holds them, to a past state. Raises `BackupError`."""
    store.raise_to_served_version()
    command = (int(Opcode.ACL_SETUSER), name, *rules)
    (result,) = store.apply(store.applied_index + 1, encode_batch(0, 0, 0, [command]))
    if isinstance(result, ErrorReply):
        raise BackupError(f"cannot change the user {printable(name)}: {result.message}")
