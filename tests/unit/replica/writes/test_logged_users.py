"""The users at the end of a log whose last entries are not applied."""

from __future__ import annotations

from raftkv.engine.log import RaftLog
from raftkv.engine.ready import KIND_COMMANDS, HardState
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.logged_users import logged_users

SETUSER = int(Opcode.ACL_SETUSER)
WRITE = (int(Opcode.SET), b"key", b"value")


def found_in(*commands):
    """Return what a node with an empty store finds in a log with one entry for each command."""
    entries = [
        (bytes([KIND_COMMANDS]) + encode_batch(1, 1, 0, [command]), index, 3)
        for index, command in enumerate(commands, 1)
    ]
    log = RaftLog(
        base_index=0, base_term=0, entries=entries, hard_state=HardState(3, None), sequence=0
    )
    store = KvStore()
    found = logged_users(log, store)
    assert (store.applied_index, [*store.users.by_name]) == (0, [b"default"])
    return found and (sorted(found.users.by_name), found.entry_index, found.entry_term)


def test_the_last_entry_that_changes_users_is_found():
    found = found_in(
        (SETUSER, b"ann"), WRITE, (SETUSER, b"bob"), (int(Opcode.ACL_DELUSER), b"ann"), WRITE
    )
    assert found == ([b"bob", b"default"], 4, 3)


def test_writes_and_failed_changes_do_not_count():
    assert found_in(WRITE, (SETUSER, b"ann", b"no such rule")) is None


def test_a_change_in_chunks_counts_once_it_is_whole():
    chunks = [*cut((SETUSER, b"ann", b"~" + b"x" * 100), 7, lambda: 40)]
    assert found_in(*chunks) is None
    assert found_in(*chunks, (int(Opcode.WHOLE), 7)) == ([b"ann", b"default"], len(chunks) + 1, 3)
