"""The return of a blocking pop that reached nobody, in each of its three forms."""

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.exactly_once import (
    FENCED_REPLY,
    NOT_THE_OWNER,
    RESULT_TOO_LARGE,
    attempt_of_user,
    session_of_user,
)
from raftkv.kv.apply.gateway_sessions import GATEWAY_OWNER, session_field
from raftkv.kv.apply.returned_pops import return_command
from raftkv.kv.apply.small_commands import SMALL, UNKNOWN, cost_of
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.state.savepoints import Savepoint
from raftkv.kv.state.system import sessions
from raftkv.types import NullArray
from tests.support.kv.commands import command, grant, multi, parsed
from tests.support.kv.driver import (
    apply,
    check_invariants,
    load_snapshot,
    reload,
    snapshot_bytes,
    store_at,
    take_events,
)
from tests.support.kv.events import record_events
from tests.support.repo import GOLDEN

ONCE, TRACED, FLUSH = int(Opcode.ONCE), int(Opcode.POP_TRACED), int(Opcode.FLUSH)
IN_3, IN_5 = prefix_of(3) + b"q", prefix_of(5) + b"q"


def returning(owner, number=1):
    return (int(Opcode.SESSION_RETURN), session_of_user(1, owner), number)


class Numbered:
    """Pops under the first number of a session."""

    def __init__(self, owner):
        self.owner = owner
        is_gateway = owner == GATEWAY_OWNER
        self.field = session_field(1, is_attempt=True) if is_gateway else attempt_of_user(1, owner)

    def attempt(self, pop):
        return (ONCE, self.field, 1, 1, *pop)

    def pop(self, store, pop):
        apply(store, [(int(Opcode.SESSION_OPEN), 60_000, self.owner)])
        return apply(store, [self.attempt(pop)])[0]

    def undoing(self):
        return returning(self.owner)


class Unnumbered:
    def pop(self, store, pop):
        ((self.result, self.origin),) = apply(store, [(TRACED, *pop)])
        return self.result

    def undoing(self):
        return return_command(self.origin, self.result)


SESSIONS = {"gateway": Numbered(GATEWAY_OWNER), "once": Numbered(0)}


@pytest.fixture(params=[*SESSIONS, "direct"])
def way(request):
    return SESSIONS.get(request.param) or Unnumbered()


@pytest.fixture(params=SESSIONS)
def session(request):
    return SESSIONS[request.param]


def store_with(*commands, version=9):
    store = store_at(version)
    results = apply(store, [parsed(one) if type(one) is str else one for one in commands])
    assert ErrorReply not in map(type, results)
    return store


def undo(store, way, at_ms=0):
    """Return the pop, also in a copy that was loaded from a snapshot."""
    loaded = reload(store)
    (count,), _ = (apply(one, [way.undoing()], at_ms=at_ms) for one in (store, loaded))
    assert snapshot_bytes(loaded) == snapshot_bytes(store)
    assert loaded.status.session_bytes == store.status.session_bytes
    check_invariants(store)
    return count


def elements(store, key=b"q"):
    return store.execute(command("LRANGE", key, 0, -1))


@pytest.mark.parametrize(
    ("pop", "count"),
    [
        ("BLPOP none q 0", 1),
        ("BRPOP q 0", 1),
        ("BLMPOP 0 2 none q LEFT COUNT 2", 2),
        ("BLMPOP 0 1 q RIGHT COUNT 2", 2),
        ("BLMPOP 0 1 q RIGHT COUNT 9", 3),
        ("BZPOPMIN z 0", 1),
        ("BZPOPMAX none z 0", 1),
        ("BZMPOP 0 1 z MAX COUNT 9", 4),
    ],
)
def test_a_return_restores_the_value_under_one_revision(way, pop, count):
    store = store_with("RPUSH q a b c", "ZADD z -inf a 5e-324 b 0.1 c 1e300 d")
    reads = [parsed("LRANGE q 0 -1"), parsed("ZRANGE z 0 -1 WITHSCORES")]
    before, revision = store.execute_all(reads), store.revision
    way.pop(store, parsed(pop))
    assert store.execute_all(reads) != before
    assert undo(store, way) == count
    assert (store.execute_all(reads), store.revision) == (before, revision + 2)


def test_a_member_keeps_its_newer_score(way):
    store = store_with("ZADD z 1 a 2 b")
    way.pop(store, parsed("BZMPOP 0 1 z MIN COUNT 2"))
    apply(store, [parsed("ZADD z 7 a")])
    assert undo(store, way) == 1
    assert store.execute(parsed("ZMSCORE z a b")) == [7, 2]


@pytest.mark.parametrize("others", [[], ["LPOP q"], ["DEL q"]])
def test_a_key_that_has_gone_comes_back_with_its_deadline_and_its_lease(way, others):
    attach = (int(Opcode.LEASE_ATTACH), 7, 100, b"q")
    store = store_with("RPUSH q a" + " b" * len(others), "PEXPIRE q 900", grant(7), attach)
    way.pop(store, parsed("BLPOP q 0"))
    apply(store, [*map(parsed, others)])
    assert undo(store, way, at_ms=100) == 1
    assert (elements(store), store.execute(parsed("PTTL q"))) == ([b"a"], 800)
    assert store._keyspace.lease_of(b"q") == 7


@pytest.mark.parametrize(
    "lifetime", [["PEXPIRE q 1000"], [grant(7), (int(Opcode.LEASE_ATTACH), 7, 100, b"q")]]
)
def test_a_key_that_would_have_expired_stays_away(way, lifetime):
    store = store_with("RPUSH q a", *lifetime)
    way.pop(store, parsed("BLPOP q 0"))
    assert (undo(store, way, at_ms=1000), elements(store)) == (0, [])


def test_a_key_that_exists_keeps_its_own_deadline(way):
    store = store_with("RPUSH q a", "PEXPIRE q 10")
    way.pop(store, parsed("BLPOP q 0"))
    apply(store, [parsed("RPUSH q b")])
    assert undo(store, way, at_ms=20) == 1
    assert (elements(store), store.execute(parsed("PTTL q"))) == ([b"a", b"b"], -1)


@pytest.mark.parametrize(
    ("between", "place"),
    [
        ([(FLUSH,)], None),
        ([(FLUSH, 3)], None),
        ([(FLUSH, 5)], IN_3),
        ([multi((FLUSH, 3))], None),
        ([multi((FLUSH, 3), (int(Opcode.SET), b"k", None))], IN_3),
        ([parsed("SWAPDB 3 5")], IN_5),
        ([parsed("SWAPDB 0 3")], b"q"),
        ([parsed("SWAPDB 3 5"), (FLUSH, 3)], IN_5),
        ([parsed("SWAPDB 3 5"), (FLUSH, 5)], None),
    ],
)
def test_an_element_follows_a_swap_and_does_not_survive_a_flush(way, between, place):
    store = store_with(command("RPUSH", IN_3, "a"))
    way.pop(store, command("BLPOP", IN_3, 0))
    apply(store, between)
    assert undo(store, way) == (place is not None)
    assert [key for key, _, _ in store.entries()] == [place] * (place is not None)


def test_a_swap_lets_no_reserved_name_reach_another_database(way):
    key = prefix_of(3) + IN_5
    store = store_with(command("RPUSH", key, "a"))
    way.pop(store, command("BLPOP", key, 0))
    apply(store, [parsed("SWAPDB 0 3")])
    assert (undo(store, way), [*store.entries()]) == (0, [])


def test_a_flush_in_a_dry_run_prevents_no_return(way):
    store = store_with("RPUSH q a")
    way.pop(store, parsed("BLPOP q 0"))
    savepoint = Savepoint(store._keyspace, (0, 0, 0))
    store._keyspace.handlers[FLUSH](store._keyspace, (FLUSH,))
    savepoint.roll_back()
    assert undo(store, way) == 1


@pytest.mark.parametrize("other", ["SET q v", "ZADD q 1 a"])
def test_a_key_of_another_type_is_left_alone(way, other):
    store = store_with("RPUSH q a")
    way.pop(store, parsed("BLPOP q 0"))
    apply(store, [parsed(other)])
    revision = store.revision
    assert (undo(store, way), store.revision) == (0, revision)


def test_no_limit_on_memory_refuses_a_return(way):
    store = store_with(command("RPUSH", "q", bytes(900_000)), "SET k v")
    way.pop(store, parsed("BLPOP q 0"))
    apply(store, [(int(Opcode.LIMIT_DATASET), 1), (int(Opcode.LIMIT_MEMORY), 1, 2)])
    assert apply(store, [parsed("RPUSH q b")]) == [ErrorReply(OUT_OF_MEMORY)]
    assert (undo(store, way), elements(store)) == (1, [bytes(900_000)])


def test_a_return_has_the_events_of_a_push_and_wakes_waiters(way):
    store = store_with("RPUSH q a")
    record_events(store, "KEA", has_subscribers=True)
    way.pop(store, parsed("BRPOP q 0"))
    assert take_events(store) == [(b"q", b"rpop"), (b"q", b"del")]
    store.await_keys({b"q"})
    apply(store, [way.undoing()])
    assert (take_events(store), [*store.take_ready()]) == ([(b"q", b"rpush")], [b"q"])


def test_a_returned_number_is_neither_returned_again_nor_replayed(session):
    store, pop = store_with(command("RPUSH", IN_3, "a")), command("BLPOP", IN_3, 0)
    assert session.pop(store, pop) == [IN_3, b"a"]
    store, again = reload(store), [session.attempt(pop), session.undoing()]
    assert apply(store, again * 2) == [[IN_3, b"a"], 1, FENCED_REPLY, 0]
    assert apply(reload(store), again) == [FENCED_REPLY, 0]
    assert elements(store, IN_3) == [b"a"]


def test_a_return_stops_a_pop_that_comes_later(session):
    store, pop = store_with(), parsed("BLPOP q 0")
    assert session.pop(store, pop) == NullArray()
    later = [session.undoing(), parsed("RPUSH q a"), session.attempt(pop)]
    assert apply(store, later) == [0, 1, FENCED_REPLY]


def test_other_writes_stay_executed(session):
    store, move = store_with("RPUSH q a"), parsed("BLMOVE q r LEFT LEFT 0")
    session.pop(store, move)
    assert apply(store, [session.undoing(), session.attempt(move)]) == [-1, b"a"]


@pytest.mark.parametrize("field", [1, session_field(1)])
def test_a_pop_that_does_not_block_is_not_returned(field):
    owner = 0 if field == 1 else GATEWAY_OWNER
    store = store_with("RPUSH q a", (int(Opcode.SESSION_OPEN), 60_000, owner))
    pop = (ONCE, field, 1, 1, *parsed("LMPOP 1 q LEFT"))
    assert apply(store, [pop, returning(owner)]) == [[b"q", [b"a"]], -1]


def test_only_the_owner_returns_a_pop():
    store, once = store_with("RPUSH q a"), SESSIONS["once"]
    once.pop(store, parsed("BLPOP q 0"))
    assert apply(store, [returning(GATEWAY_OWNER)]) == [ErrorReply(NOT_THE_OWNER)]
    assert apply(store, [(int(Opcode.OUTCOME), 1, 1)]) == [["applied", [b"q", b"a"]]]


def test_a_large_pop_is_returned(way):
    store = store_with(command("RPUSH", "q", *[bytes(600_000)] * 2))
    assert way.pop(store, parsed("BLMPOP 0 1 q LEFT COUNT 2")) == [b"q", [bytes(600_000)] * 2]
    assert (undo(store, way), len(elements(store))) == (2, 2)


def test_a_pop_that_was_rolled_back_is_not_returned(monkeypatch):
    monkeypatch.setattr(sessions, "LARGE_RESULTS_BYTES_MAX", 1_200_000)
    store, once = store_with(command("RPUSH", "q", *[bytes(600_000)] * 2)), SESSIONS["once"]
    assert once.pop(store, parsed("BLMPOP 0 1 q LEFT COUNT 2")) == RESULT_TOO_LARGE
    assert (apply(store, [once.undoing()]), len(elements(store))) == ([-1], 2)


def test_version_8_keeps_neither_origins_nor_generations():
    store = store_with((FLUSH,), "SWAPDB 0 1", "RPUSH q a", version=8)
    SESSIONS["gateway"].pop(store, parsed("BLPOP q 0"))
    assert store._keyspace.system.sessions.by_id[1].answers[1][0] == [b"q", b"a"]
    assert store._keyspace.system.generations == tuple(range(16))
    store._keyspace.system.generations = tuple(range(1, 17))
    with pytest.raises(ProtocolError, match="kind 15"):
        reload(store)


def test_a_traced_pop_is_otherwise_like_the_pop_inside():
    store = store_with("SET s v")
    pops = [parsed("BLPOP none 0"), parsed("BLPOP s 0"), parsed("BLMPOP 0 1 q LEFT COUNT 999")]
    traced = [(TRACED, *pop) for pop in pops]
    assert apply(store, traced) == apply(store, pops)
    assert [cost_of([one]) for one in traced] == [SMALL, SMALL, UNKNOWN]
    assert apply(store, [(TRACED, *parsed("DEL s")), multi(traced[0])]) == [INTERNAL_ERROR] * 2


def sample():
    """Return a store and its next batch, which have every new form."""
    opening = [(int(Opcode.SESSION_OPEN), 60_000, owner) for owner in (0, GATEWAY_OWNER)]
    store = store_with((FLUSH, 0), "RPUSH q a b", "ZADD z 1.5 m", "PEXPIRE z 900", *opening)
    gateway = (ONCE, session_field(2, is_attempt=True), 1, 1, *parsed("BZPOPMIN z 0"))
    apply(store, [SESSIONS["once"].attempt(parsed("BLPOP q 0")), gateway])
    return store, [
        SESSIONS["once"].attempt(parsed("BLPOP q 0")),
        (TRACED, *parsed("BLPOP q 0")),
        return_command((int(Opcode.LIST_POP_FIRST), 0, b"q", 16, 0, 0), [b"q", b"b"]),
        returning(0),
        (int(Opcode.SESSION_RETURN), session_of_user(2, GATEWAY_OWNER), 1),
    ]


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    store, commands = sample()
    image = (GOLDEN / "kv/image-5-returns.bin").read_bytes()
    batch = (GOLDEN / "kv/batch-2-returns.bin").read_bytes()
    assert (snapshot_bytes(store), encode_batch(0, 0, 0, commands)) == (image, batch)
    loaded = load_snapshot(image)
    traced = [[b"q", b"b"], [192, 0, b"q", 16, 0, 0]]
    assert loaded.apply(loaded.applied_index + 1, batch) == [[b"q", b"a"], traced, 1, 1, 1]
    assert (elements(loaded), loaded.execute(parsed("PTTL z"))) == ([b"a", b"b"], 900)
