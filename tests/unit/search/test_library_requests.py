"""Answers that third-party libraries rely on."""

import json

import pytest

from raftkv.errors import CommandError
from tests.support.kv.searched_store import SearchedStore


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        (r'@prefix:("notes\.user")', "user"),
        (r'@prefix:("Notes\.User")', "user"),
        (r"@prefix:notes\.user", "user users"),
        (r"@prefix:notes\.u1", "u1"),
        (r"@prefix:notes\.u1*", "u1 u12"),
        (r"@prefix:notes\.will", ""),
        (r"@prefix:user\.notes", ""),
        ("@prefix:notes", ""),
        ("@prefix:will", "u1 u12 user users"),
    ],
)
def test_langgraph_confuses_only_the_namespaces_that_the_guide_lists(query, keys):
    store = SearchedStore("ON JSON SCHEMA $.prefix AS prefix TEXT $.key AS key TAG")
    for name in ("user", "users", "u1", "u12"):
        store.write(f"JSON.SET {name} $", json.dumps({"prefix": rf"notes\.{name}", "key": "k"}))
    assert sorted(store.keys(f"{query} @key:{{k}}", "DIALECT 2").split()) == keys.split()


def test_info_has_its_fields_where_node_redis_4_reads_them():
    info = SearchedStore("SCHEMA t TEXT").search(None)
    places = {name: at for at, name in enumerate(info) if at % 2 == 0}
    assert [places[name] for name in ("num_docs", "num_terms", "percent_indexed")] == [8, 12, 52]
    assert (len(info), None in info) == (68, False)


def test_langgraph_js_finds_a_namespace_that_contains_a_bar():
    store = SearchedStore("ON JSON SCHEMA $.prefix AS prefix TEXT $.key AS key TAG")
    store.write("JSON.SET k $", json.dumps({"prefix": "users.idp|17", "key": "name"}))
    assert store.keys("(@prefix:(users idp|17)) (@key:{name})", "DIALECT 1") == "k"


def test_a_query_for_an_empty_string_gets_the_error_that_redis_py_expects():
    with pytest.raises(CommandError, match="Use `INDEXEMPTY` in field creation"):
        SearchedStore("SCHEMA title TEXT").keys("@title:''", "DIALECT 2")
