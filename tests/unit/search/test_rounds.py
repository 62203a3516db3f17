"""How an index follows its store, and how requests wait for it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import STAGING_PREFIX, STAGING_SUFFIX, prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.search import engine, indexer
from raftkv.search.contents.terms import TagColumn
from raftkv.search.query.aggregate_options import parse_aggregate_options, parse_cursor_options
from tests.support.kv.commands import TTL_MS, command, grant, multi, parsed
from tests.support.kv.driver import apply, reload
from tests.support.kv.searched_store import SearchedStore

SLOW_QUERY = "|".join(["@g:{old}"] * 200)


@pytest.fixture
def store():
    store = SearchedStore("SCHEMA g TAG n NUMERIC")
    for key in "abc":
        store.write(f"HSET {key} g old n 1")
    store.settle()
    return store


@pytest.fixture
def _single_steps(monkeypatch):
    monkeypatch.setattr(engine, "SLICE_COST", 1)
    monkeypatch.setattr(indexer, "_TURN_COST", 21)


@pytest.mark.usefixtures("_single_steps")
def test_search_sees_one_revision_while_writes_outpace_the_index(store):
    replies = []
    for number in range(1000):
        apply(store.store, [multi(*(command("HSET", key, "n", number) for key in "abc"))])
        if number == 10:
            replies = store.submit("*", "RETURN 1 n")
        store.turn()
        if replies:
            break
    (seen,) = {int(value) for _, value in replies[0][2::2]}
    assert (replies[0][0], 10 <= seen < number) == (3, True)


@pytest.mark.usefixtures("_single_steps")
def test_a_search_that_has_waited_at_its_gateway_is_served_first(store):
    queued = [store.submit(SLOW_QUERY) for _ in range(20)]
    resent = store.submit("*", gateway=(4000, 30_000))
    while not resent:
        store.turn()
    assert not any(queued)


def run_until_answered(store, requests, ms_per_turn):
    """Return the number of turns."""
    turns = 0
    while not all(requests):
        store.turn()
        store.shared.now_ms += ms_per_turn
        turns += 1
    return turns


@pytest.mark.usefixtures("_single_steps")
def test_a_gateways_search_is_not_charged_for_the_time_of_others(store):
    ms_per_turn = 1000 / run_until_answered(store, [store.submit(SLOW_QUERY)], 0)
    searches = [store.submit(SLOW_QUERY, "LIMIT 0 0", gateway=(0, 30_000)) for _ in range(8)]
    run_until_answered(store, searches, ms_per_turn)
    assert searches == [[[3]]] * 8
    too_long = store.submit(SLOW_QUERY, gateway=(0, 30_000))
    run_until_answered(store, [too_long], 4 * ms_per_turn)
    assert "Timeout limit" in too_long[0].message


@pytest.mark.usefixtures("_single_steps")
def test_many_aggregations_neither_hold_the_index_nor_run_out_of_its_time(store):
    for number in range(300):
        store.write(f"HSET k{number} g old n {number}")
    store.settle()
    grouping = "GROUPBY 1 @g REDUCE AVG 1 @n"
    aggregations = [store.submit("*", grouping, parse=parse_aggregate_options) for _ in range(12)]
    for _ in range(1000):
        store.turn()
    store.shared.now_ms += 3200
    store.write("HSET a g new")
    run_until_answered(store, [search := store.submit("@g:{new}", "NOCONTENT")], 0)
    assert (search, any(aggregations)) == ([[1, "a"]], False)
    store.settle()
    assert {one[0][0] for one in aggregations} == {1}


@pytest.mark.usefixtures("_single_steps")
def test_a_cursor_is_read_without_waiting_for_the_index(store):
    _, number = store.aggregate("*", "LOAD 1 @n WITHCURSOR COUNT 1")
    queued = [store.submit(SLOW_QUERY) for _ in range(20)]
    run_until_answered(
        store, [page := store.submit("", f"READ {number}", parse=parse_cursor_options)], 0
    )
    assert (page[0][0], any(queued)) == ([1, ["n", "1"]], False)


def test_a_short_timeout_does_not_shorten_the_wait_after_a_failover(store):
    store.write("HSET a n 2")
    search = store.submit("*", "TIMEOUT 100", gateway=(500, 30_000))
    for store.shared.now_ms, is_over in ((0, False), (2900, False), (3100, True)):
        store.engine.follow(store.store)
        assert bool(search) is is_over


def test_expired_keys_fields_and_leases_are_hidden_before_their_removal(store):
    apply(store.store, [grant(), (Opcode.LEASE_ATTACH, 7, 10, b"c")])
    store.write("HSET d g old n invalid")
    for line in ("PEXPIRE a 9", "HPEXPIRE b 9 FIELDS 1 g", "HPEXPIRE d 9 FIELDS 1 n"):
        store.write(line)
    apply(store.store, [command("SET", number, "", "PX", 1) for number in range(600)])
    assert store.keys("@g:{old}") == "a b c"
    apply(store.store, [], at_ms=TTL_MS)
    assert all(map(store.store.held, (b"a", b"c")))
    assert store.keys("@g:{old}") == "d"
    assert store.search("*") == [2, "b", ["n", "1"], "d", ["g", "old"]]


def test_changes_survive_the_trimming_of_the_history(store):
    other_reader = store.store.follow_changes()
    store.write("RENAME a d")
    store.write("SET b string")
    store.store.history.compact(store.store.revision)
    assert (store.keys("*"), sorted(other_reader.take())) == ("c d", [b"a", b"b", b"d"])


@pytest.mark.parametrize(("beside", "keys"), [("EXISTS a", "a b c"), ("DEL a", "b c")])
def test_flush_of_another_database_rebuilds_only_if_it_hides_a_change(store, beside, keys):
    apply(store.store, [(Opcode.SET, prefix_of(1) + b"%d" % n, b"") for n in range(1100)])
    apply(store.store, [multi(parsed(beside), (Opcode.FLUSH, 1))])
    before = store.indexer
    assert (store.keys("*"), store.indexer is before) == (keys, "a" in keys)


def test_other_databases_and_staging_keys_are_not_indexed(store):
    for key in (prefix_of(1) + b"k", STAGING_PREFIX + b"k", b"k" + STAGING_SUFFIX):
        apply(store.store, [(Opcode.HSET, key, 0, b"g", b"old")])
        assert store.store.held(key)
    assert store.keys("*") == "a b c"
    store.engine.reset(b"i")
    assert store.keys("*") == "a b c"


def test_running_search_starts_again_on_an_installed_snapshot(store):
    replies = store.submit(SLOW_QUERY, "NOCONTENT")
    store.turn()
    store.store = reload(store.store)
    store.write("DEL b")
    store.settle()
    assert replies == [[2, "a", "c"]]


def test_drop_ends_searches_and_frees_the_index(store):
    replies, tables = store.submit(SLOW_QUERY), store.indexer.index.tables()
    store.turn()
    store.write("FT.DROPINDEX i")
    store.settle()
    assert [reply.message for reply in replies] == ["ERR i: no such index"]
    assert not any(tables)
    assert not store.store.history.on_dropped


@pytest.mark.usefixtures("_single_steps")
def test_search_fails_and_info_answers_during_a_long_build(store):
    store.engine.reset(b"i")
    found, info = store.submit("*"), store.submit(None, protocol=3)
    store.shared.now_ms = 1000
    store.turn()
    assert (found, info[0]["indexing"]) == ([], 1)
    store.shared.now_ms = 3500
    store.turn()
    assert found[0].message == "NOTAPPLIED the index i is being built (0%)"


def test_slow_search_lets_others_pass_and_times_out(store):
    slow = store.submit(SLOW_QUERY, "TIMEOUT 50")
    store.turn()
    quick = store.submit("*", "LIMIT 0 0")
    store.turn()
    assert (slow, quick) == ([], [[3]])
    store.shared.now_ms = 51
    store.turn()
    assert "over 50 ms" in slow[0].message


def test_error_while_indexing_makes_the_index_unavailable_but_never_partial(store, monkeypatch):
    reported = []
    store.shared.report = lambda name, _: reported.append(name)
    monkeypatch.setattr(TagColumn, "put", None)
    store.write("HSET d g new")
    with pytest.raises(CommandError, match="not available: indexing failed with TypeError"):
        store.search("*")
    assert reported == [b"i"]


def test_long_text_is_indexed_in_many_turns():
    store = SearchedStore("SCHEMA t TEXT")
    store.settle()
    store.write("HSET k t", " ".join(f"w{number % 5000}" for number in range(10_000)))
    for _ in range(10):
        store.turn()
    assert store.engine.has_work
    assert store.keys('"w4999 w0"') == "k"


TEXTS = st.lists(st.sampled_from(["run", "runs", "Running", "fox", "the", ""]), max_size=4)


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.none() | TEXTS.map(",".join)), max_size=12))
def test_followed_index_equals_a_new_one(writes):
    def answers():
        queries = ("run", '"fox run"', '@t:""', "@g:{ru*}", '@g:{""}', "-fox", "@n:[3 8]")
        return store.info()["num_terms"], [store.search(one, "WITHSCORES") for one in queries]

    store = SearchedStore("SCHEMA t TEXT INDEXEMPTY t AS g TAG INDEXEMPTY n NUMERIC")
    for key, text in writes:
        store.write(f"DEL {key}" if text is None else f"HSET {key} n {len(text)} t '{text}'")
        store.settle()
    followed = answers()
    store.engine.reset(b"i")
    assert followed == answers()


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        ("$[*].a AS a NUMERIC", "[" + '{"b":1},' * 5000 + "{}]"),
        (" ".join(f"$ AS g{number} TAG" for number in range(8)), f'"{"A" * 300_000}"'),
    ],
    ids=["long array", "long tags"],
)
def test_large_values_take_many_turns(schema, value):
    store = SearchedStore(f"ON JSON SCHEMA {schema}")
    store.settle()
    store.write("JSON.SET k $", value)
    for _ in range(5):
        store.turn()
    assert (store.engine.has_work, store.keys("*")) == (True, "k")


def test_long_reply_keeps_its_revision_and_holds_up_no_later_search(store):
    apply(store.store, [command("HSET", number, "g", "old") for number in range(500)])
    long = store.submit("*", "LIMIT 0 999 RETURN 1 g")
    while not store.indexer._replying:
        store.turn()
    store.write("DEL 499")
    store.write("HSET new g new")
    store.shared.now_ms = 5000
    later = store.submit("@g:{new}", "NOCONTENT")
    while not later:
        store.turn()
    assert (later, long) == ([[1, "new"]], [])
    store.settle()
    assert long[0][-2:] == ["499", ["g", "old"]]
