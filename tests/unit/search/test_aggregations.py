"""The steps of FT.AGGREGATE, its limits, and its cursors."""

import json
import random
import re
import statistics

import pytest

from raftkv.errors import CommandError
from raftkv.search.query.aggregate_options import parse_aggregate_options
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply
from tests.support.kv.searched_store import SearchedStore, floats


@pytest.fixture
def shop():
    store = SearchedStore(
        "PREFIX 1 k SCHEMA t TEXT g TAG s TAG SORTABLE n NUMERIC "
        "v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    )
    store.write("HSET k3 t 'red fox' g a,b s Up n 4 v", floats(3, 0))
    store.write("HSET k1 t fox g a s up n 1.0 v", floats(1, 0))
    store.write("HSET k2 t owl g a n 10 v", floats(2, 0))
    store.write("HSET k4 other x")
    store.write("HSET outside g a")
    yield store
    store.settle()
    assert store.shared.replies.used == 0


def column(rows, name="__key"):
    return [row.get(name) for row in rows]


def test_rows_have_only_what_is_loaded_or_used_and_follow_the_age_of_keys(shop):
    assert shop.aggregate("*") == [4, [], [], [], []]
    assert column(shop.rows("*", "LOAD 1 @__key")) == ["k3", "k1", "k2", "k4"]
    assert shop.rows("owl", "LOAD 4 @t AS text none FILTER @n>1") == [{"text": "owl", "n": "10"}]
    assert shop.rows("-@g:{a}", "LOAD * APPLY upper(@other)") == [
        {"other": "x", "upper(@other)": "X"}
    ]


def test_json_properties_are_loaded_by_name_and_by_path():
    store = SearchedStore("ON JSON SCHEMA $.n AS n NUMERIC")
    store.write("JSON.SET k $", text := json.dumps({"n": 2, "o": {"x": 1.5}}, separators=",:"))
    rows = store.rows("*", "LOAD 5 $.o.x AS x $.o none APPLY @x*@n AS y")
    assert rows == [{"x": "1.5", "$.o": '{"x":1.5}', "n": "2", "y": "3"}]
    assert store.rows("*", "LOAD *") == [{"$": text}]


def test_reply_has_the_shape_of_its_protocol(shop):
    assert shop.aggregate("owl", "GROUPBY 1 @s REDUCE TOLIST 1 @n AS all", protocol=3) == {
        "attributes": [],
        "format": "STRING",
        "results": [{"extra_attributes": {"s": None, "all": ["10"]}, "values": []}],
        "total_results": 1,
        "warning": [],
    }


@pytest.mark.parametrize(
    ("reducer", "value"),
    [
        ("COUNT 0", "4"),
        ("COUNT_DISTINCT 1 g", "2"),
        ("COUNT_DISTINCTISH 1 @g", "2"),
        ("SUM 1 n", "15"),
        ("AVG 1 n", "5"),
        ("AVG 1 t", "nan"),
        ("MIN 1 n", "1"),
        ("MAX 1 n", "10"),
        ("STDDEV 1 n", f"{statistics.stdev([4, 1, 10]):.12g}"),
        ("QUANTILE 2 n 0.5", "4"),
        ("QUANTILE 2 n 0", "1"),
        ("QUANTILE 3 n 1 500", "10"),
        ("TOLIST 1 g", ["a,b", "a"]),
        ("FIRST_VALUE 1 t", "red fox"),
        ("FIRST_VALUE 3 t BY n", "fox"),
        ("FIRST_VALUE 4 t BY n DESC", "owl"),
        ("RANDOM_SAMPLE 2 n 5", ["4", "1", "10"]),
    ],
)
def test_reducer_has_its_value(shop, reducer, value):
    assert shop.rows("*", f"GROUPBY 0 REDUCE {reducer} AS x") == [{"x": value}]


def test_random_sample_draws_every_value(shop):
    samples = [shop.rows("*", "GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 1 AS x") for _ in range(30)]
    assert {row["x"][0] for (row,) in samples} == {"1", "4", "10"}


def test_groups_have_missing_values_folded_sortable_ones_and_the_elements_of_lists(shop):
    count = "__generated_aliascount"
    assert shop.rows("*", "GROUPBY 1 @s REDUCE COUNT 0") == [
        {"s": "up", count: "2"},
        {"s": None, count: "2"},
    ]
    rows = shop.rows("@g:{a}", "APPLY split(@g) AS one GROUPBY 1 @one REDUCE SUM 1 @n AS sum")
    assert rows == [{"one": "a", "sum": "15"}, {"one": "b", "sum": "4"}]


def test_distances_and_scores_are_properties(shop):
    steps = "ADDSCORES SCORER TFIDF LOAD 1 __key APPLY @__score-@d AS x PARAMS 2 v"
    rows = shop.rows("(~fox)=>[KNN 2 @v $v AS d]", steps, floats(0, 0))
    assert rows == [
        {"d": "1", "__score": "1", "__key": "k1", "x": "0"},
        {"d": "4", "__score": "0", "__key": "k2", "x": "-4"},
    ]


def test_sortby_and_limit_form_one_step_between_groupings(shop):
    assert column(shop.rows("*", "LIMIT 1 2 SORTBY 2 @n DESC"), "n") == ["4", "1"]
    assert shop.rows("*", "LIMIT 0 3 GROUPBY 0 REDUCE COUNT 0 AS c LIMIT 0 1") == [{"c": "3"}]
    assert shop.aggregate("*", "GROUPBY 1 @g LIMIT 0 0") == [3]
    assert shop.aggregate("*", f"SORTBY 1 @n LIMIT {2**61} {2**61}") == [0]


@pytest.mark.parametrize(
    ("options", "page"), [("", slice(10)), ("LIMIT 250 999", slice(250, None))]
)
def test_rows_are_sorted_by_several_properties_with_missing_values_last(options, page):
    store, draw = SearchedStore("SCHEMA g TAG n NUMERIC"), random.Random(1)
    made = [
        (draw.choice(["", "a", "a\0", "ab"]), draw.randrange(9), f"{k:04}") for k in range(1200)
    ]
    writes = [command("HSET", key, "g", tag, "n" if n else "m", n) for tag, n, key in made[::-1]]
    apply(store.store, [multi(*writes)])
    made.sort(key=lambda row: row[1] or 99)
    made.sort(key=lambda row: row[0], reverse=True)
    rows = store.rows("*", f"LOAD 1 __key SORTBY 3 @g DESC @n {options}")
    assert column(rows) == [key for _, _, key in made[page]]


def test_an_aggregation_sees_one_revision_and_lets_its_index_go_on():
    store = SearchedStore("SCHEMA n NUMERIC")
    apply(store.store, [command("HSET", f"k{n}", "n", 1) for n in range(2000)])
    store.settle()
    replies = store.submit("*", "GROUPBY 0 REDUCE SUM 1 n AS sum", parse=parse_aggregate_options)
    for _ in range(10):
        store.turn()
    store.write("HSET k1999 n 100")
    later = store.submit("@n:[100]", "NOCONTENT")
    while not later:
        store.turn()
    assert (later, replies) == ([[1, "k1999"]], [])
    store.settle()
    assert replies == [[1, ["sum", "2000"]]]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("GROUPBY 1 @nope", "`nope` not loaded"),
        ("GROUPBY 1 @g SORTBY 1 @n", "`n` not loaded"),
        ("GROUPBY 0 LOAD 1 n", "after GROUPBY"),
        ("GROUPBY 1 @g REDUCE COUNT 0 AS g", "more than once"),
        ("GROUPBY 0 REDUCE HLL 1 n", "the reducer HLL"),
        ("GROUPBY 0 REDUCE SUM 0", "Bad arguments for SUM"),
        ("GROUPBY 0 REDUCE COUNT 1 n", "too many"),
        ("GROUPBY 0 REDUCE QUANTILE 2 n 2", "from 0 to 1"),
        ("SORTBY 1 n", "@property"),
        ("SORTBY 1 @n SORTBY 1 @g", "Multiple SORTBY"),
        ("WITHSCHEMA", "the option WITHSCHEMA"),
        ("FILTER 1 " * 65, "at most 64 steps"),
        (f"FILTER {'1+' * 4000}1 " * 9, "at most 32768 operands"),
    ],
    ids=lambda text: text[:40],
)
def test_error_names_the_cause(shop, options, error):
    with pytest.raises(CommandError, match=re.escape(error)):
        shop.aggregate("*", options)


@pytest.mark.parametrize(
    "steps", ["", "SORTBY 1 @g MAX 99 GROUPBY 0", "GROUPBY 1 @g LIMIT 0 0", "WITHCURSOR COUNT 1"]
)
def test_an_aggregation_that_outgrows_the_memory_fails_and_frees_it(steps):
    store = SearchedStore("SCHEMA g TAG")
    store.shared.replies.resize(1_000_000)
    for key in range(40):
        store.write(f"HSET {key} g", f"{key}" * 30_000)
    with pytest.raises(CommandError, match="share of 1000000 bytes"):
        store.aggregate("*", f"LOAD 1 g {steps}")
    assert store.shared.replies.used == 0
    assert store.aggregate("*", "SORTBY 1 @g MAX 1 GROUPBY 0") == [1, []]


def test_an_aggregation_ends_at_its_timeout():
    store = SearchedStore("SCHEMA g TAG")
    store.write("HSET k g", ",".join(["a"] * 9000))
    steps = "APPLY split(@g) AS a APPLY @a AS b APPLY @a AS c GROUPBY 3 @a @b @c TIMEOUT 50"
    replies = store.submit("*", steps, parse=parse_aggregate_options)
    while not replies:
        store.shared.now_ms += 1
        store.turn()
    assert ("Timeout limit" in replies[0].message, store.shared.replies.used) == (True, 0)


OPEN = "LOAD 1 __key WITHCURSOR COUNT 1"


class TestCursors:
    def test_pages_belong_to_one_revision(self, shop):
        page, number = shop.aggregate("*", OPEN)
        shop.write("DEL k1 k2")
        second, number = shop.cursor(f"READ {number} COUNT 2")
        last, number = shop.cursor(f"READ {number}", protocol=3)
        assert (page, second) == ([1, ["__key", "k3"]], [2, ["__key", "k1"], ["__key", "k2"]])
        assert (last["results"][0]["extra_attributes"], number) == ({"__key": "k4"}, 0)

    def test_an_earlier_id_cannot_be_read_but_the_first_deletes(self, shop):
        _, first = shop.aggregate("*", OPEN)
        _, second = shop.cursor(f"READ {first}")
        with pytest.raises(CommandError, match="Cursor not found"):
            shop.cursor(f"READ {first}")
        assert shop.cursor(f"DEL {first}") == "OK"
        with pytest.raises(CommandError, match="Cursor does not exist"):
            shop.cursor(f"DEL {second}")

    def test_an_idle_cursor_is_freed(self, shop):
        _, number = shop.aggregate("*", f"{OPEN} MAXIDLE 1000.0")
        shop.shared.now_ms += 999
        _, number = shop.cursor(f"READ {number}")
        shop.shared.now_ms += 1000
        with pytest.raises(CommandError, match="Cursor not found"):
            shop.cursor(f"READ {number}")

    def test_a_cursor_ends_with_its_index(self, shop):
        _, number = shop.aggregate("*", OPEN)
        shop.write("FT.DROPINDEX i")
        shop.write("FT.CREATE i PREFIX 1 other SCHEMA g TAG")
        with pytest.raises(CommandError, match="Cursor not found"):
            shop.cursor(f"READ {number}")

    def test_their_number_is_limited(self, shop):
        shop.shared.aggregator.cursors.budget.resize(1)
        _, number = shop.aggregate("*", OPEN)
        with pytest.raises(CommandError, match="a node's 1 cursors"):
            shop.aggregate("*", OPEN)
        assert shop.cursor(f"READ {number} COUNT 9")[1] == 0
