"""The owners of sessions in the log and in snapshots: golden files, and the migration."""

from __future__ import annotations

from raftkv.kv.apply.batch_codec import decode_batch, encode_batch
from raftkv.kv.apply.exactly_once import NOT_THE_OWNER, session_of_user
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.leases import MAY_NOT_REVOKE
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, load_snapshot, reload, snapshot_bytes
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN_KV

INCR = (Opcode.INCRBY, b"n", 1)
REFUSED = ErrorReply(NOT_THE_OWNER)
# Session 1 has no owner, 2 belongs to user 1, and 3 to user 0. These must not change.
BEFORE = [
    (Opcode.SET_LEVEL, cluster_version.VERSION_3),
    (Opcode.ACL_SETUSER, b"pay", b"~pay:*"),
    (Opcode.SESSION_OPEN, 60_000),
    (Opcode.ONCE, 1, 1, 1, *INCR),
]
AFTER = [
    (Opcode.SET_LEVEL, cluster_version.VERSION_4),
    (Opcode.SESSION_OPEN, 60_000, 1),
    (Opcode.SESSION_OPEN, 60_000, 0),
    (Opcode.ONCE, session_of_user(2, 1), 1, 1, *INCR),
    (Opcode.LIST_PUSH, prefix_of(3) + b"l", 0, 0, b"a"),
    (Opcode.ONCE, 3, 1, 1, Opcode.LMPOP, 0, 1, prefix_of(3) + b"l"),
    (Opcode.LEASE_GRANT, 9000, 7, 10),
    (Opcode.LEASE_ATTACH, 7, 10, b"n"),
    (Opcode.SESSION_LIST, 1),
    (Opcode.LEASE_REVOKE, 7, b"pay"),
]


def loaded(name):
    return load_snapshot((GOLDEN_KV / name).read_bytes())


def golden_store():
    store = KvStore()
    apply(store, BEFORE)
    assert apply(store, AFTER)[-2:] == [[1, 2], ErrorReply(MAY_NOT_REVOKE)]
    return store


def test_the_bytes_are_those_of_the_golden_files():
    assert released_bytes(golden_store()) == (GOLDEN_KV / "image-4-sessions.bin").read_bytes()
    batch = (GOLDEN_KV / "batch-2-owners.bin").read_bytes()
    assert encode_batch(1, 2, 3, AFTER) == batch
    assert list(decode_batch(batch).commands) == AFTER


def test_a_snapshot_keeps_the_owners():
    store = loaded("image-4-sessions.bin")
    assert snapshot_bytes(store) == snapshot_bytes(golden_store())
    outcomes = {
        user: apply(store, [(Opcode.OUTCOME, session_of_user(one, user), 1) for one in (1, 2, 3)])
        for user in (0, 1)
    }
    assert outcomes == {
        0: [["applied", 1], REFUSED, ["applied", [b"l", [b"a"]]]],
        1: [["applied", 1], ["applied", 2], REFUSED],
    }


def test_a_snapshot_of_release_0_2_0_migrates_at_the_switch():
    store = loaded("image-3-sessions.bin")
    assert released_bytes(store) == (GOLDEN_KV / "image-3-sessions.bin").read_bytes()
    apply(store, AFTER)
    assert snapshot_bytes(reload(store)) == snapshot_bytes(golden_store())
