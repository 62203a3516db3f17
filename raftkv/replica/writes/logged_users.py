"""Finds changes to ACL users in the log entries that this node has not applied yet.

The WAL records only a lower bound of the commit index. So after a restart, a node may hold a change
of password that was committed long ago, and not apply it until a leader says so. Until then, its
store alone would accept the old password, or none.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from raftkv.engine.log import RaftLog
from raftkv.kv.acl.users import Users
from raftkv.kv.catalog.opcodes import USER_OPCODES, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.replay import EntryFailedError, replay_entry
from raftkv.replica.writes.witness_store import WitnessStore

# An entry that contains none of these encoded opcodes need not be decoded.
_OPCODES: Final = tuple(
    msgspec.msgpack.encode(int(opcode)) for opcode in (*USER_OPCODES, Opcode.PART, Opcode.WHOLE)
)


class LoggedUsers(NamedTuple):
    """The users as they will be if the whole log is committed.

    Attributes:
        users: The users after the last entry that changes them.
        entry_index: Index of that entry.
        entry_term: Its term.
    """

    users: Users
    entry_index: int
    entry_term: int


def logged_users(log: RaftLog, store: KvStore) -> LoggedUsers | None:
    """Return the users at the end of the log; None if no unapplied entry changes them."""
    ahead = WitnessStore.of(store)
    found = None
    for index in range(store.applied_index + 1, log.last_index + 1):
        entry = log.entry_at(index)
        if entry is None or not any(opcode in entry[0] for opcode in _OPCODES):
            continue
        record, _, term = entry
        before, ahead.applied_index = ahead.users, index - 1
        try:
            replay_entry(ahead, (index, term), record, ())
        except EntryFailedError:
            continue  # The node reports it when it applies the entry.
        if ahead.users is not before:
            found = LoggedUsers(ahead.users, index, term)
    return found
