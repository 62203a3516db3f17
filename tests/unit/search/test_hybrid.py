"""How FT.HYBRID combines a text search with a vector search."""

import re

import pytest

from raftkv.errors import CommandError
from raftkv.search.query.hybrid_options import parse_hybrid_options
from tests.support.kv.searched_store import SearchedStore, floats

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC"


@pytest.fixture(scope="module")
def store():
    """By text, the order for `fox` is a, b; by vector, it is c, b, d, a."""
    store = SearchedStore(f"SCHEMA t TEXT g TAG v {VECTOR} L2")
    for key, text, tag, x in (
        ("a", "fox fox", "x", 3),
        ("b", "fox owl", "y", 1),
        ("c", "owl", "x", 0),
        ("d", "owl", "y", 2),
    ):
        store.write(f"HSET {key} t '{text}' g {tag} v", floats(x, 0))
    return store


def hybrid(store, options, query="fox", protocol=3, vector=(0, 0)):
    line = f"SEARCH {options} PARAMS 2 v"
    return store.search(query, line, floats(*vector), protocol=protocol, parse=parse_hybrid_options)


def scores(reply, name="__score"):
    return [(row["__key"], pytest.approx(float(row[name]))) for row in reply["results"]]


def test_ranks_are_fused_by_default(store):
    assert scores(hybrid(store, "VSIM @v $v")) == [
        ("b", 2 / 62),
        ("a", 1 / 61 + 1 / 64),
        ("c", 1 / 61),
        ("d", 1 / 63),
    ]


def test_window_and_constant_change_the_fusion(store):
    reply = hybrid(store, "VSIM @v $v COMBINE RRF 6 WINDOW 1 CONSTANT 1 YIELD_SCORE_AS s")
    assert scores(reply, "s") == [("a", 0.5), ("c", 0.5)]


def test_linear_combination_weighs_the_scores(store):
    text, vector = "SCORER DISMAX YIELD_SCORE_AS ts", "KNN 4 K 2 EF_RUNTIME 9 YIELD_SCORE_AS vs"
    reply = hybrid(store, f"{text} VSIM @v $v {vector} COMBINE LINEAR 4 ALPHA 0.25 BETA 2")
    assert reply["results"] == [
        {"vs": "1", "__key": "c", "__score": "2"},
        {"ts": "1", "vs": "0.5", "__key": "b", "__score": "1.25"},
        {"ts": "2", "__key": "a", "__score": "0.5"},
    ]


@pytest.mark.parametrize(("metric", "score"), [("L2", 1 / 3), ("COSINE", 0.5), ("IP", 0.5)])
def test_score_of_a_vector_follows_the_metric(metric, score):
    store = SearchedStore(f"SCHEMA v {VECTOR} {metric}")
    store.write("HSET k v", floats(1, 0))
    reply = hybrid(store, "VSIM @v $v YIELD_SCORE_AS vs", vector=(0, 1))
    assert scores(reply, "vs") == [("k", score)]


@pytest.mark.parametrize(
    ("options", "keys"),
    [
        ("RANGE 2 RADIUS 1", "c b"),
        ("KNN 2 K 1 FILTER @g:{y}", "b"),
        ("RANGE 4 RADIUS 4 EPSILON 1 FILTER 3 @g:{y} POLICY ADHOC", "b d"),
        ("LIMIT 1 2", "b d"),
    ],
)
def test_vector_search_is_narrowed(store, options, keys):
    reply = hybrid(store, f"VSIM @v $v {options}", query="none")
    assert [row["__key"] for row in reply["results"]] == keys.split()


def test_the_page_has_ten_rows_unless_a_limit_asks_for_more():
    store = SearchedStore(f"SCHEMA v {VECTOR} L2")
    for number in range(40):
        store.write(f"HSET {number} v", floats(number, 0))
    pages = [hybrid(store, f"VSIM @v $v {limit}", "*") for limit in ("", "LIMIT 0 30")]
    assert [len(page["results"]) for page in pages] == [10, 30]


def test_steps_of_an_aggregation_follow_the_fusion(store):
    steps = "LOAD 1 @g FILTER @__score>0.016 GROUPBY 1 @g REDUCE COUNT 0 AS n SORTBY 2 @g ASC"
    assert hybrid(store, f"VSIM @v $v {steps}", protocol=2) == [
        *("total_results", 4, "results", [["g", "x", "n", "2"], ["g", "y", "n", "1"]]),
        *("warnings", [], "execution_time", "1"),
    ]
    assert hybrid(store, "VSIM @v $v LOAD 1 @t LIMIT 3 1")["results"] == [{"t": "owl"}]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("", "and then VSIM"),
        ("VSIM @g $v", "needs a VECTOR field"),
        ("VSIM @v $nope", "No such parameter `nope`"),
        ("VSIM @v abc", "blob size (3)"),
        ("VSIM @v $v RANGE 0", "needs a RADIUS"),
        ("VSIM @v $v KNN 2 K 0", "Bad arguments for K"),
        ("VSIM @v $v FILTER '*=>[KNN 1 @v $v]'", "only VSIM"),
        ("VSIM @v $v COMBINE RRF 2 ALPHA 1", "the option ALPHA of RRF"),
        ("VSIM @v $v WITHCURSOR", "the option WITHCURSOR"),
    ],
)
def test_error_names_the_cause(store, options, error):
    with pytest.raises(CommandError, match=re.escape(error)):
        hybrid(store, options)
