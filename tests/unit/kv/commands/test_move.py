"""The state of a live move, and the fence that lets only its mover write."""

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, ErrorReply, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.commands.move import NOT_THE_MOVER, RAFT_PARSERS
from raftkv.kv.state.system.move import ALL_DATABASES, Move
from tests.support.kv.commands import command, multi, parsed
from tests.support.kv.driver import (
    apply,
    check_invariants,
    load_snapshot,
    reload,
    snapshot_bytes,
    store_at,
)
from tests.support.kv.forms import FORMS, script
from tests.support.kv.leader import MIB, leader_at
from tests.support.repo import GOLDEN
from tests.support.sweep.examples import LIBRARY

STATE, SET_MOVE, MOVER = int(Opcode.MOVE_STATE), int(Opcode.SET_MOVE), int(Opcode.MOVER)
TOKEN = 77


def fence(fenced, number=0):
    return (SET_MOVE, number, TOKEN, fenced, b"10.0.0.5:6379 redis", b"{}")


def in_db(db, line):
    return command(*qualify(line.encode().split(), db))


def fenced_leader(fenced=1):
    leader = leader_at()
    leader.take(*(in_db(db, line) for db in (0, 5) for line in ("SET k v", "RPUSH q a b")))
    leader.take(parsed("XADD s 1-1 f v"), parsed("XGROUP CREATE s g 0"), fence(fenced))
    return leader


def contents(leader):
    return {key: entry for key, entry, _ in leader.store.entries()}


WRITES = [
    "SET k new", "SET new v", "DEL k", "LPOP q", "PEXPIRE k 5000", "RENAME k j", "MOVE k 3",
    "XREADGROUP GROUP g c STREAMS s >", "FLUSHDB", "FLUSHALL", "SWAPDB 0 5",
]  # fmt: skip


@pytest.mark.parametrize("line", WRITES)
@pytest.mark.parametrize("form", FORMS)
def test_a_write_to_a_fenced_database_changes_nothing(form, line):
    leader = fenced_leader()
    before = contents(leader)

    (result,) = leader.take(FORMS[form](leader, line))

    assert "READONLY database 0 takes no writes" in str(result)
    assert contents(leader) == before
    check_invariants(leader.store)


def test_runs_of_sets_and_chunked_commands_are_fenced_too():
    store = fenced_leader(1 << 5).store
    chunked = [(int(Opcode.PART), 1, 0, *in_db(5, "SET new v")), (int(Opcode.WHOLE), 1, 1)]

    results = apply(store, [*(in_db(db, "SET new v") for db in (0, 5, 5, 0)), *chunked])

    assert [one == OK for one in results] == [True, False, False, True, True, False]


def test_other_databases_reads_and_expiry_go_on():
    store = store_at(9)
    apply(store, [parsed("SET k v"), parsed("SET brief v PX 5"), fence(1)])
    lines, flush = ("SET k v NX", "GET k", "DEL brief"), (int(Opcode.FLUSH), 5)

    results = apply(store, [*map(parsed, lines), in_db(5, "SET k v"), flush], at_ms=9)

    assert (results, store.held(b"brief")) == ([None, b"v", 0, OK, OK], None)


def test_only_the_present_mover_writes():
    leader = fenced_leader(ALL_DATABASES)
    write, load = parsed("SET k new"), command("FUNCTION", "LOAD", LIBRARY)
    assert "READONLY" in leader.take(load)[0].message
    assert "READONLY" in leader.take(multi(write, (MOVER, TOKEN)))[0].message
    assert leader.take(multi((MOVER, TOKEN + 1), write)) == [ErrorReply(NOT_THE_MOVER)]

    assert leader.take(multi((MOVER, TOKEN), write, load)) == [[OK, OK, b"library"]]

    assert "READONLY" in leader.take(parsed("FUNCTION FLUSH"))[0].message
    leader.take((SET_MOVE, 1, 0, 0, b"", b""))
    for token in (0, TOKEN):
        assert leader.take(multi((MOVER, token), write)) == [ErrorReply(NOT_THE_MOVER)]


def test_a_script_sees_a_fence_from_its_own_entry():
    leader = leader_at()

    first, _, second = leader.take(script("INCR n"), fence(1), script("INCR n"))

    assert (first, "READONLY" in second.message, leader.take(parsed("GET n"))) == (1, True, [b"1"])


def test_a_cache_evicts_nothing_from_a_fenced_database():
    leader, key = fenced_leader(1 << 5), prefix_of(5) + b"k"
    leader.take((int(Opcode.CACHE_ADD), 5, b"k", MIB))

    assert leader.take((int(Opcode.EVICT), key, leader.store.held(key)[3])) == [0]


def test_the_state_changes_only_from_the_expected_number():
    store, first = store_at(9), [1, *fence(1)[2:]]

    assert apply(store, [fence(1), fence(3), (STATE, 1)]) == [first, first, first[3]]
    assert apply(reload(store), [fence(3, 1)]) == [[2, *fence(3)[2:]]]


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    store = store_at(9)
    assert b"move" not in snapshot_bytes(store)
    entry = encode_batch(0, 0, 0, [fence(9), multi((MOVER, TOKEN), parsed("SET k v")), (STATE, 1)])
    assert entry == (GOLDEN / "kv/batch-2-live-move.bin").read_bytes()
    assert store.apply(store.applied_index + 1, entry)[1] == [OK, OK]
    image = (GOLDEN / "kv/image-5-live-move.bin").read_bytes()
    assert snapshot_bytes(store) == image
    assert load_snapshot(image).execute((STATE, 0)) == [1, *fence(9)[2:]]


def test_a_snapshot_of_the_previous_version_has_no_move():
    store = store_at(8)
    store._keyspace.system.move = Move(1)
    with pytest.raises(ProtocolError, match="move"):
        reload(store)


@pytest.mark.parametrize("logged", [fence(1)[:-1], fence(-1), fence(b"1"), multi(fence(1))])
def test_an_invalid_entry_changes_nothing(logged):
    store = store_at(9)
    assert apply(store, [logged, (STATE, 0)]) == [INTERNAL_ERROR, list(Move())]


@pytest.mark.parametrize(("fenced", "notes"), [(b"65536", b""), (b"x", b""), (b"1", bytes(MIB))])
def test_an_invalid_request_is_refused(fenced, notes):
    with pytest.raises(CommandError):
        RAFT_PARSERS[b"MOVESET"]([b"RAFT", b"MOVESET", b"0", b"1", fenced, b"", notes], Limits())
