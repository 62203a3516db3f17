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
from raftkv.backup.moments import format_moment, ranges_of
from raftkv.backup.records import BackupError
from raftkv.backup.source import Backup
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.offline.new_cluster import NewCluster, Token, begin_cluster
from raftkv.replica.offline.replay import NEWEST, Moment, ReplayError, check_state, replay
from raftkv.types import Member


class PastState(NamedTuple):
    """A cluster's state at one moment.

    Attributes:
        revision: The last revision included.
        time_ms: The time of the moment; on an idle cluster, later than the store's log time.
        header: That of the backup from which the state was rebuilt.
    """

    store: KvStore
    revision: int
    time_ms: int
    header: BackupHeader


class Changes(NamedTuple):
    """How a restored cluster differs from the past state.

    Attributes:
        keeps_ttls: Keys get the time that they had left, instead of their old deadline.
        passwords: By user name, the password that replaces the user's old ones.
    """

    keeps_ttls: bool
    passwords: Mapping[bytes, bytes]

    def described(self, state: PastState) -> bytes:
        """Return the options of a token. A token is no secret, so they omit the passwords."""
        since_ms = state.time_ms if self.keeps_ttls else None
        return msgspec.msgpack.encode((since_ms, sorted(self.passwords)))


def state_at(backups: Sequence[Backup], moment: Moment = NEWEST) -> PastState:
    """Load the last backup before a moment, and replay the log that follows it up to the moment.

    Args:
        backups: The result of `open_backups`.
        moment: What to restore.

    Raises:
        BackupError: The backups do not cover the moment, or the replay gives another state than the
            cluster had. Also as `Backup` does.
        DamagedDataError: A file that is needed is damaged.
    """
    earlier = [
        one
        for one in backups
        if not moment.precedes(one.header.meta.revision, one.header.meta.log_time_ms)
    ]
    if not earlier:
        raise _not_covered(backups, moment, "is before the oldest backup")
    backup = earlier[-1]
    store = backup.load()
    if _replay_log(store, backup, moment):
        time_ms = store.log_time_ms
    else:
        time_ms = max(backup.until_ms, store.log_time_ms)
        if (moment.revision or 0) > store.revision or (moment.time_ms or 0) > time_ms:
            is_last = backup is backups[-1]
            where = "is after the newest state" if is_last else "is in a span that is missing"
            raise _not_covered(backups, moment, where)
    revision = store.revision if moment.revision is None else moment.revision
    return PastState(store, revision, moment.time_ms or time_ms, backup.header)


def _replay_log(store: KvStore, backup: Backup, moment: Moment) -> bool:
    """Replay the entries after a backup; return whether they go on beyond the moment."""
    try:
        for entries, state_hash in backup.blocks():
            if replay(store, entries, moment):
                return True
            if state_hash:
                check_state(store, state_hash)
    except ReplayError as error:
        raise BackupError(f"cannot replay the log after {backup.name}: {error}") from error
    return False


def _not_covered(backups: Sequence[Backup], moment: Moment, where: str) -> BackupError:
    lines = "".join(f"\n  {one}" for one in ranges_of(backups))
    return BackupError(f"{format_moment(moment)} {where}. These can be restored:{lines}")


def settle_deadlines(state: PastState, now_ms: int, *, keeps_ttls: bool) -> None:
    """Remove what has expired by now; or postpone all deadlines by the time since the moment."""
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
    for name, password in sorted(changes.passwords.items()):
        _set_password(state.store, name, password, token)
    settle_deadlines(state, token.time_ms, keeps_ttls=changes.keeps_ttls)
    return begin_cluster(state.store, members, token)


def _set_password(store: KvStore, name: bytes, password: bytes, token: Token) -> None:
    shown = name.decode(errors="backslashreplace")
    if name not in store.users.by_name:
        raise BackupError(f"a new password needs an existing user, but there was no {shown!r}")
    if store.cluster_version < cluster_version.VERSION_3:
        raise BackupError(
            f"users need cluster version 3, but the backup has {store.cluster_version}; "
            "set security.password_file instead"
        )
    salt = blake2b(str(token).encode() + name, digest_size=SALT_BYTES).digest()
    rules = (b"resetpass", b"$" + derive(redis_hash(password), salt))
    payload = encode_batch(0, 0, 0, [(int(Opcode.ACL_SETUSER), name, *rules)])
    (result,) = store.apply(store.applied_index + 1, payload)
    if isinstance(result, ErrorReply):
        raise BackupError(f"cannot set the password of {shown!r}: {result.message}")
