"""Which values are indexed, and how results are ordered and returned."""

import json
import math
import random
import struct

import pytest

from raftkv.errors import CommandError
from raftkv.search import documents
from raftkv.search.contents import matching, rows
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply
from tests.support.kv.searched_store import SearchedStore, floats

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"


@pytest.fixture(params=["short", "long"])
def _any_length(request, monkeypatch):
    if request.param == "long":
        monkeypatch.setattr(documents, "_DECODED_BYTES_MAX", 0)
        monkeypatch.setattr(documents, "_DECODED_COMMAS_MAX", -1)


@pytest.mark.usefixtures("_any_length")
@pytest.mark.parametrize(
    ("field", "value", "matching", "other"),
    [
        ("$.f AS f TAG", "a,b", r"@f:{a\,b}", "@f:{a}"),
        ("$.f AS f TAG SEPARATOR |", ["a|b", None, True], "@f:{b} @f:{true}", "@f:{null}"),
        ("$.f[*].g AS f TAG", [{"g": 'a"'}, {}, 1, {"g": "b"}], r"@f:{a\"} @f:{b}", "@f:{c}"),
        ("$..g AS f TEXT", [{"g": "one two"}, {"g": "three"}], '"one two" three', '"two three"'),
        ("$.f AS f NUMERIC", [1, 5.5], "@f:[1] @f:[5 6]", "@f:[2 5]"),
        ("$.f AS f GEO", ["1,2", "30 40"], "@f:[30 40 1 m]", "@f:[1 40 9 km]"),
        ("$.f AS f TAG INDEXMISSING", [], "*", "ismissing(@f)"),
        (f"$.f[*] AS f {VECTOR}", [[9, 9], [1, 0]], "@f:[VECTOR_RANGE 1 $v]", "nothing"),
    ],
)
def test_json_values_are_indexed(field, value, matching, other):
    store = SearchedStore(f"ON JSON SCHEMA {field}")
    store.write("JSON.SET k $", json.dumps({"f": value}))
    assert (store.keys(matching, "PARAMS 2 v", floats(0, 0)), store.keys(other)) == ("k", "")


@pytest.mark.parametrize(
    ("on", "kind", "value"),
    [
        *(("HASH", "NUMERIC", text) for text in ("", "nan", "1_0", " 1")),
        *(("HASH", "GEO", text) for text in ("1", "1,89", "1,2,3")),
        ("HASH", VECTOR, "short"),
        ("JSON", "NUMERIC", '"1"'),
        ("JSON", "TAG", "1"),
        ("JSON", "TEXT", '["a",{}]'),
        *(("JSON", VECTOR, text) for text in ("[1]", '[1,"2"]', '"ab"', "{}")),
    ],
)
def test_invalid_document_is_left_out_and_counted(on, kind, value):
    store = SearchedStore(f"ON {on} SCHEMA $ AS f {kind}")
    store.write("HSET k $" if on == "HASH" else "JSON.SET k $", value)
    info = store.info()
    assert (store.keys("*"), info["num_docs"], info["hash_indexing_failures"]) == ("", 0, 1)
    assert info["Index Errors"]["last indexing error key"] == "k"
    store.write("DEL k")
    assert store.info()["hash_indexing_failures"] == 0


@pytest.mark.usefixtures("_any_length")
def test_json_fields_are_returned_by_name_and_by_path():
    store = SearchedStore("ON JSON SCHEMA $.s AS s TAG")
    store.write("JSON.SET k $", text := r'{"s":"a\nb","o":{"x":[1.5]},"b":true}')
    assert store.search("*", "SORTBY s") == [1, "k", ["s", "a\nb", "$", text]]
    returned = store.search("*", "RETURN 7 s $.o AS o $.b $.none none")[2]
    assert returned == ["s", "a\nb", "o", '{"x":[1.5]}', "$.b", "1"]
    assert store.search("*", "RETURN 0") == [1, "k"]


def test_reply_has_the_shape_of_its_protocol():
    store = SearchedStore("SCHEMA t TEXT")
    store.write("HSET k t fox long", long := "x" * 70_000)
    score = pytest.approx(math.log(1 + 0.5 / 1.5))
    total, key, text, content = store.search("fox", "WITHSCORES RETURN 2 t long")
    assert (total, key, float(text), content) == (1, "k", score, ["t", "fox", "long", long])
    result = {"id": "k", "score": score, "extra_attributes": {"t": "fox", "long": long}}
    assert store.search("fox", "WITHSCORES", protocol=3) == {
        "attributes": [],
        "format": "STRING",
        "results": [result | {"values": []}],
        "total_results": 1,
        "warning": [],
    }


def test_rank_follows_frequency_length_rarity_and_weights():
    store = SearchedStore("SCHEMA t TEXT h TEXT WEIGHT 9")
    for line in ("long t 'fox x y z'", "short t fox", "twice t 'fox foxes'", "head h fox"):
        store.write(f"HSET {line}")
    store.write("HSET rare t owl")
    assert store.keys("fox | owl") == "rare head twice short long"
    assert store.keys("fox | owl=>{$weight: 0.01}") == "head twice short long rare"
    assert store.keys("fox ~z") == "long head twice short"


@pytest.mark.parametrize("padding", [0, 3000], ids=["short", "long"])
def test_each_scorer_follows_its_formula(padding):
    store = SearchedStore("SCORE 0.5 SCHEMA t TEXT")
    filler = " ".join(f"w{number}" for number in range(padding))
    store.write("HSET k t", f"fox owl x x {filler} fox x x")
    store.write("HSET weaker t", f"owl {filler} x y z y z y z")
    store.write("HSET other t none")

    def score(scorer):
        _, key, text, *_ = store.search("fox | owl", f"WITHSCORES NOCONTENT SCORER {scorer}")
        assert key == "k"
        return float(text)

    # One of three documents has "fox", and two have "owl".
    weighted = 0.5 * (2 * math.floor(math.log2(1 + 3)) + math.floor(math.log2(1 + 3 / 2)))
    assert score("TFIDF") == pytest.approx(weighted / 4)
    assert score("TFIDF.DOCNORM") == pytest.approx(weighted / (7 + padding))
    assert score("BM25STD.TANH") == pytest.approx(math.tanh(score("BM25STD") / 4))
    assert (score("BM25STD.NORM"), score("DISMAX"), score("DOCSCORE")) == (1, 2, 0.5)


@pytest.mark.parametrize("kind", ["NUMERIC", "NUMERIC NOINDEX", "TAG", "TEXT", "TEXT SORTABLE"])
def test_pages_are_ordered_by_value_then_age_then_key(kind):
    store, draw, made = SearchedStore(f"SCHEMA f {kind}"), random.Random(1), []
    for age in range(3):
        new = [(draw.choice([None, 1, 1, 1, 1, 2, 3]), age, str(draw.random())) for _ in range(60)]
        writes = [command("HSET", key, "f" if value else "g", value) for value, _, key in new]
        apply(store.store, [multi(*writes)])
        made += new
    for order in ("ASC", "DESC"):
        ranked = sorted([(value or 0, *rest) for value, *rest in made], reverse=order == "DESC")
        expected = [key for _, _, key in sorted(ranked, key=lambda row: not row[0])]
        pages = [store.keys("*", f"SORTBY f {order} LIMIT {at} 35") for at in range(0, 240, 35)]
        assert " ".join(pages).split() == expected


@pytest.mark.parametrize(
    ("flags", "keys"), [("", "B a"), ("SORTABLE", "a B"), ("SORTABLE UNF", "B a")]
)
def test_sortable_field_ignores_case(flags, keys):
    store = SearchedStore(f"SCHEMA f TEXT {flags}")
    store.write("HSET a f a")
    store.write("HSET B f B")
    assert store.keys("*", "SORTBY f") == keys


@pytest.mark.parametrize(("metric", "distance"), [("L2", 2), ("IP", -23), ("COSINE", 0.04)])
@pytest.mark.parametrize(
    ("element", "blob"),
    [
        ("FLOAT16", struct.pack("<2e", 4, 3)),
        ("BFLOAT16", b"\x80\x40\x40\x40"),
        ("FLOAT32", floats(4, 3)),
        ("FLOAT64", struct.pack("<2d", 4, 3)),
        ("INT8", b"\4\3"),
    ],
)
def test_distance_follows_the_metric(metric, distance, element, blob):
    options = f"TYPE {element} DIM 2 DISTANCE_METRIC {metric}"
    store = SearchedStore(f"ON JSON SCHEMA $ AS v VECTOR HNSW 6 {options}")
    store.write("JSON.SET k $ [3,4]")
    name, text, *_ = store.search("*=>[KNN 1 @v $v]", "PARAMS 2 v", blob)[2]
    assert (name, float(text)) == ("__v_score", pytest.approx(distance, abs=1e-6))


def test_nearest_vectors_are_exact_after_a_filter(monkeypatch):
    monkeypatch.setattr(rows, "_BLOCK_ROWS_MAX", 16)
    store, draw, points = SearchedStore(f"SCHEMA n NUMERIC v {VECTOR}"), random.Random(2), {}
    store.write("HSET broken n 0 v", floats(math.nan, math.inf))
    for highest in (99, 20, 70):
        for number in draw.sample(range(100), 70):
            points[number] = draw.random(), draw.random()
            store.write(f"HSET {number} n {number} v", floats(*points[number]))
        store.write("DEL", points.popitem()[0])
        nearest = sorted(filter(highest.__ge__, points), key=lambda one: math.hypot(*points[one]))
        query = f"@n:[0 {highest}]=>[KNN 9 @v $v AS d]"
        found = store.keys(query, "SORTBY d PARAMS 2 v", floats(0, 0))
        assert [*map(int, found.split())] == nearest[:9]


@pytest.mark.parametrize("metric", ["L2", "IP", "COSINE"])
@pytest.mark.parametrize("outlier", [1, 1e3, 1e30, math.nan])
def test_estimates_of_distances_change_no_result(monkeypatch, metric, outlier):
    store = SearchedStore(f"SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 40 DISTANCE_METRIC {metric}")
    draw = random.Random(3)
    center = [draw.uniform(50, 100) for _ in range(40)]
    # Their distances differ by less than the rounding errors.
    vectors = [floats(*(one + draw.gauss(0, 1e-4) for one in center)) for _ in range(150)]
    vectors += [floats(*(draw.gauss(0, 9) for _ in center)) for _ in range(50)]
    vectors += [floats(*[-outlier] * 40), *vectors[:9]]
    apply(store.store, [command("HSET", key, "v", one) for key, one in enumerate(vectors)])

    def results(query):
        return store.search(query, "SORTBY d RETURN 1 d LIMIT 0 999 PARAMS 2 v", vectors[0])

    nearest = "*=>[KNN 12 @v $v AS d]"
    radius = max(0.0, float(results(nearest)[-1][1]))
    queries = (nearest, f"@v:[VECTOR_RANGE {radius} $v]=>{{$YIELD_DISTANCE_AS: d}}")
    exact = [*map(results, queries)]
    monkeypatch.setattr(matching, "_ESTIMATED_MIN", 0)
    assert [*map(results, queries)] == exact


def test_oversized_reply_fails_and_frees_its_memory():
    store = SearchedStore("SCHEMA g TAG")
    store.shared.replies.resize(0)
    for key in "ab":
        store.write(f"HSET {key} long", "x" * 600_000)
    with pytest.raises(CommandError, match="LIMIT or RETURN"):
        store.search("*")
    assert (store.search("*", "LIMIT 1 1")[:2], store.shared.replies.used) == ([2, "b"], 0)


def test_field_after_a_sortable_one_may_be_named_weight():
    store = SearchedStore("SCHEMA name TEXT SORTABLE weight NUMERIC")
    store.write("HSET k weight 3")
    assert store.keys("@weight:[3]") == "k"


@pytest.mark.usefixtures("_any_length")
@pytest.mark.parametrize(("limit", "value"), [("VISITS_MAX", 9), ("VALUE_BYTES_MAX", 1000)])
def test_document_beyond_a_limit_counts_as_a_failure(monkeypatch, limit, value):
    monkeypatch.setattr(documents, limit, value)
    store = SearchedStore("ON JSON SCHEMA $ AS a NUMERIC $ AS b NUMERIC")
    store.write("JSON.SET k $", [1] * 10)
    assert f" {value} " in store.info()["Index Errors"]["last indexing error"]
