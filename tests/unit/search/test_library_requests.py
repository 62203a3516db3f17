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


def test_a_query_for_an_empty_string_gets_the_error_that_redis_py_expects():
    with pytest.raises(CommandError, match="Use `INDEXEMPTY` in field creation"):
        SearchedStore("SCHEMA title TEXT").keys("@title:''", "DIALECT 2")
