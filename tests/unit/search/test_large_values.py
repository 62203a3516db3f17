"""The shortcuts for long documents, and for many vectors."""

import json
import random

import pytest

from raftkv.kv.json import marks_cache
from raftkv.search import documents
from raftkv.search.contents.index import Index
from tests.support.kv.searched_store import SearchedStore, floats

_MESSAGE = {"type": "human", "content": 'Say "yes, and no"\n' * 55}


@pytest.mark.parametrize(("commas_max", "scan_count"), [(None, 0), (9, 1)])
@pytest.mark.parametrize("is_list", [False, True])
def test_members_of_a_long_root_are_indexed_cheaply(monkeypatch, is_list, commas_max, scan_count):
    state = [_MESSAGE] * 4000 if is_list else _MESSAGE["content"] * 4000
    state = [state, "x" * 8_000_000]
    names = "abcdefgh"
    fields = " ".join(f"$.{name} AS {name} TAG" for name in names)
    store = SearchedStore(f"ON JSON SCHEMA {fields} $.step AS step NUMERIC")
    store.write("JSON.SET k $", json.dumps(dict.fromkeys(names, "t") | {"state": state, "step": 3}))
    scans, marks_of = [], marks_cache.marks_of
    monkeypatch.setattr(marks_cache, "marks_of", lambda text: scans.append(1) or marks_of(text))
    if commas_max:
        monkeypatch.setattr(documents, "_DECODED_COMMAS_MAX", commas_max)
    assert store.keys("@h:{t} @step:[3]") == "k"
    assert len(scans) == scan_count
    # The cost decides whether writers must wait.
    cost = sum(Index(store.indexer.schema).put(b"k", store.store.held(b"k")))
    assert cost < (400_000 if scan_count else 100_000)


@pytest.mark.parametrize("metric", ["L2", "IP", "COSINE"])
@pytest.mark.parametrize("dimensions", [3, 385, 9000])
def test_distances_do_not_depend_on_which_vectors_were_indexed_together(metric, dimensions):
    options = f"TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric}"
    together, singly = (SearchedStore(f"SCHEMA v VECTOR FLAT 6 {options}") for _ in range(2))
    draw = random.Random(4)
    numbers = floats(*(draw.gauss(0, 9) for _ in range(dimensions + 90)))

    def nearest(store):
        line = "SORTBY d RETURN 1 d LIMIT 0 99 PARAMS 2 v"
        return store.search("*=>[KNN 99 @v $v AS d]", line, numbers[-4 * dimensions :])

    for number in range(90):
        for store in (together, singly):
            store.write(f"HSET {number % 70} v", numbers[4 * number : 4 * (number + dimensions)])
            if number % 16 == 5:
                store.write("DEL", number % 70 - 1)
            store.settle()
        expected = nearest(singly)
    assert nearest(together) == expected
