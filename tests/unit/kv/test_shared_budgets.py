"""The replicated budgets: one user who takes all that it can leaves room for the next."""

import pytest

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.exactly_once import TOO_MANY_SESSIONS, WINDOW_FULL, session_of_user
from raftkv.kv.apply.gateway_sessions import session_field
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, ErrorReply, Opcode
from raftkv.kv.commands.index_schema import parse_schema
from raftkv.kv.state.savepoints import Savepoint
from raftkv.kv.state.system.script_cache import EVAL_SCRIPTS_MAX, digest_of
from raftkv.kv.state.system.sessions import GATEWAY_OWNER, SESSIONS_MAX, WINDOW_NUMBERS_MAX
from tests.support.kv.driver import (
    apply,
    check_invariants,
    load_snapshot,
    reload,
    snapshot_bytes,
    store_at,
)
from tests.support.repo import GOLDEN
from tests.support.server.harness import Node

HOG, OTHER = 1, 2
NAMES = {HOG: b"hog", OTHER: b"other"}
SCHEMA = parse_schema([b"SCHEMA", b"f", b"TAG"]).packed()
MIB = 1 << 20


def op(name, *operands):
    return (int(Opcode[name]), *operands)


def store_with_users(version=9):
    store = store_at(version)
    users = (f"ACL SETUSER {name.decode()} on ~* +@all -@admin" for name in NAMES.values())
    store._keyspace.system.users = Node().client_after(*users).node.replica.store.users
    return store


def successes(results):
    return sum(not isinstance(result, ErrorReply) for result in results)


def grant(user, _number):
    return op("LEASE_GRANT", 60_000, None, 100, user)


def open_session(user, _number):
    return op("SESSION_OPEN", 60_000, user)


def load(user, number):
    return op("SCRIPT_LOAD", (b"%d %d" % (user, number)).ljust(MIB), 1, user)


def create_index(user, number):
    return op("FT_CREATE", b"%d %d" % (user, number), SCHEMA, NAMES[user])


def add_alias(user, number):
    if not number:
        return create_index(user, 0)
    return op("FT_ALIASADD", b"%d alias %d" % (user, number), b"%d 0" % user, NAMES[user])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "limit", "first", "second"),
    [
        (grant, 100, 90, 9),
        (open_session, 10_000, 9000, 900),
        (load, 64, 57, 6),
        (create_index, 1024, 922, 91),
        (add_alias, 1024, 923, 92),
    ],
)
def test_the_next_user_gets_most_of_what_the_first_has_to_leave(command, limit, first, second):
    store = store_with_users()
    assert successes(apply(store, [command(HOG, number) for number in range(limit)])) == first
    copy = reload(store)
    for one in (store, copy):
        commands = [command(OTHER, number) for number in range(second + 5)]
        assert successes(apply(one, [command(HOG, limit), *commands])) == second
        check_invariants(one)
    assert snapshot_bytes(store) == snapshot_bytes(copy)


@pytest.mark.slow
@pytest.mark.parametrize(("version", "room"), [(8, 0), (9, 2 * SESSIONS_MAX)])
def test_the_sessions_of_users_take_none_from_gateways(version, room):
    store = store_at(version)
    apply(store, [open_session(HOG, 0)] * SESSIONS_MAX)
    assert store.status.gateway_session_room == room
    (result,) = apply(store, [open_session(GATEWAY_OWNER, 0)])
    assert (result == ErrorReply(TOO_MANY_SESSIONS)) == (not room)


@pytest.mark.slow
@pytest.mark.parametrize("version", [8, 9])
def test_the_results_of_one_user_take_no_room_from_others(version):
    store, value = store_at(version), b"v" * (MIB - 1000)
    owners = (OTHER, GATEWAY_OWNER, *[HOG] * 70)
    other, gateway, *ids = apply(store, [open_session(owner, 0) for owner in owners])
    fill, take = op("SET", b"k", value), op("GETDEL", b"k")
    for id_ in ids:
        field = session_of_user(id_, HOG)
        for number in range(1, 5):
            *_, result = apply(store, [fill, op("ONCE", field, number, 1, *take)])
    assert result == ErrorReply(WINDOW_FULL)
    # The user can still learn what has become of a write.
    assert apply(store, [op("OUTCOME", field, 5)]) == [["fenced"]]
    for field in (session_of_user(other, OTHER), session_field(gateway)):
        *_, repeated = apply(store, [fill, *[op("ONCE", field, 1, 1, *take)] * 2])
        assert (repeated == value) == (version == 9)
    check_invariants(store)


@pytest.mark.parametrize(("version", "size", "is_kept"), [(8, 99, 0), (9, 99, 1), (9, MIB, 0)])
def test_large_results_of_gateways_leave_room_for_small_ones(version, size, is_kept):
    store, value = store_at(version), bytes(size)
    busy, other = apply(store, [open_session(GATEWAY_OWNER, 0)] * 2)
    sessions = store._keyspace.system.sessions
    sessions.keep(sessions.by_id[busy], 1, OK, 129 * MIB)
    take = op("ONCE", session_field(other), 1, 1, *op("GETDEL", b"k"))
    _, first, repeated = apply(store, [op("SET", b"k", value), take, take])
    assert (first == value, repeated == value) == (True, is_kept)


def test_fences_cannot_fill_the_memory_for_results():
    store = store_at(9)
    hog, other = apply(store, [open_session(HOG, 0), open_session(OTHER, 0)])
    sessions = store._keyspace.system.sessions
    sessions.keep(sessions.by_id[hog], WINDOW_NUMBERS_MAX, OK, 250 * MIB)
    fence = op("OUTCOME", session_of_user(hog, HOG), 1)
    write = op("ONCE", session_of_user(other, OTHER), 1, 1, *op("SET", b"k", b"v"))
    assert apply(store, [fence, write]) == [ErrorReply(WINDOW_FULL), OK]


@pytest.mark.slow
def test_scripts_from_eval_evict_those_of_the_user_who_has_the_most():
    store = store_at(9)
    own = [b"return %d" % number for number in range(100)]
    apply(store, [op("SCRIPT_LOAD", text, 0, OTHER) for text in own])
    leaked = [b"return -%d" % number for number in range(EVAL_SCRIPTS_MAX)]
    leaked += [(b"%d" % number).ljust(30 * MIB) for number in range(3)]
    assert successes(apply(store, [op("SCRIPT_LOAD", text, 0, HOG) for text in leaked])) == 503
    assert all(store.scripts.find(digest_of(text)) == text for text in (*own, leaked[-1]))
    assert store.scripts.find(digest_of(leaked[0])) is None


def test_a_dry_run_leaves_the_shares_as_they_were():
    store = store_at(9)
    first, second = apply(store, [open_session(HOG, 0), open_session(OTHER, 0)])
    write = op("SET", b"k", b"v")
    apply(store, [op("ONCE", session_of_user(first, HOG), 1, 1, *write)])
    keyspace, before = store._keyspace, snapshot_bytes(store)
    savepoint = Savepoint(keyspace, (0, 0, 0))
    for command in (
        op("SESSION_CLOSE", session_of_user(first, HOG)),
        op("ONCE", session_of_user(second, OTHER), 1, 1, *write),
        open_session(OTHER, 0),
        grant(HOG, 0),
    ):
        keyspace.handlers[command[0]](keyspace, command)
    savepoint.roll_back()
    check_invariants(store)
    assert snapshot_bytes(store) == before


def test_many_loaded_scripts_keep_their_order_in_a_snapshot():
    store, texts = store_at(8), [b"return %03d" % number for number in range(300)]
    apply(store, [op("SCRIPT_LOAD", text, 1) for text in texts])
    image = snapshot_bytes(reload(store))
    assert sorted(texts, key=image.index) == texts


@pytest.mark.parametrize("owner", [None, b"1", -2, 1 << 63])
def test_an_owner_that_no_snapshot_holds_changes_nothing(owner):
    commands = [grant(owner, 0), op("SCRIPT_LOAD", b"return 1", 1, owner)]
    assert apply(store_at(9), commands) == [INTERNAL_ERROR] * 2


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    commands = [
        grant(HOG, 0),
        op("SCRIPT_LOAD", b"return 1", 1, HOG),
        op("SCRIPT_LOAD", b"return 2", 0, OTHER),
        create_index(OTHER, 0),
    ]
    entry, store = encode_batch(0, 0, 0, commands), store_with_users()
    store.apply(store.applied_index + 1, entry)
    assert entry == (GOLDEN / "kv/batch-2-shares.bin").read_bytes()
    image = (GOLDEN / "kv/image-5-shares.bin").read_bytes()
    assert snapshot_bytes(store) == image
    held = {one.name: [*one.held] for one in load_snapshot(image).status.budgets(100) if one.held}
    assert held == {"leases": [HOG], "script cache": [HOG], "indexes": [OTHER]}


@pytest.mark.parametrize("version", [8, 9])
@pytest.mark.parametrize("wrapper", ["{}", "KV ONCE 1 1 1 {}"])
def test_a_request_names_its_owner_from_the_switch_on(version, wrapper):
    node = Node()
    store = node.replica.store
    store._keyspace.cluster_version = version
    node.client_after("ACL SETUSER hog on nopass ~* +@all -@admin")
    client = node.client_after("AUTH hog any", "KV SESSION OPEN")
    for line in ("KV LEASE GRANT 60000", "FT.CREATE i SCHEMA f TAG"):
        assert not isinstance(client.ask((wrapper if "LEASE" in line else "{}").format(line)), str)
    client.ask("SCRIPT LOAD return")
    owners = {one.name: [*one.held] for one in store.status.budgets(100)}
    expected = [HOG if version == 9 else -1]
    assert [owners[name] for name in ("leases", "script cache", "indexes")] == [expected] * 3
