"""The JSON commands: their replies and limits, and their effects compared with a model on trees."""

import json

import pytest
from hypothesis import example, given

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.json.marks_cache import RECENT_MARKS, MarksCache
from raftkv.kv.json.scanner import marks_of
from raftkv.kv.json.splices import Splices
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply
from tests.support.kv.json_trees import (
    DOCUMENTS,
    INDEXES,
    STEPS,
    VALUES,
    compact,
    merged,
    path_text,
    places,
)

TEXT = '{"n":1,"s":"é\\n","b":true,"a":[1,2.0,{"n":5,"m":0}],"o":{}}'.encode()


class Documents:
    """A store with one document, `k`, at revision 1."""

    def __init__(self, text=TEXT):
        self.store, self.limits = KvStore(), Limits()
        apply(self.store, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])
        assert self.call("SET k $", text) == "OK"

    def call(self, line, *more):
        words = f"JSON.{line}".encode().split()
        words += [one if isinstance(one, bytes) else str(one).encode() for one in more]
        try:
            return apply(self.store, [PARSERS[words[0]](words, self.limits)])[0]
        except CommandError as error:
            return ErrorReply(error.message)

    def first_version(self):
        return apply(self.store, [(int(Opcode.KV_GET_AT), b"k", 1)])[0][1]


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("GET k NOESCAPE", TEXT),
        ("GET k ..n", b"1"),
        ("GET k n .b", b'{"n":1,".b":true}'),
        ("GET k n $.x", b'{"n":[1],"$.x":[]}'),
        ("GET k INDENT > NEWLINE / SPACE _ $.a[2]", b'[/>{/>>"n":_5,/>>"m":_0/>}/]'),
        ("GET new $.a", None),
        ("MGET k new $..n", [b"[1,5]", None]),
        ("MGET k x", [None]),
        ("TYPE k a[1]", [b"number", [b"number"]]),
        ("TYPE k $.n", [[b"integer"], [[b"integer"]]]),
        ("STRLEN k $['s','n']", [3, None]),
        ("ARRLEN new", None),
        ("OBJLEN k x", None),
        ("OBJKEYS k $.a[1:]", [None, [b"n", b"m"]]),
        ("ARRINDEX k a 2", -1),
        ("ARRINDEX k a 2.0 0 1", -1),
        ('ARRINDEX k a {"m":0,"n":5} 99', 2),
        ("DEBUG MEMORY k", len(TEXT)),
        ("SET k $ 1 NX", None),
        ("SET k $.n 2 NX", None),
        ("SET k $.x 2 XX", None),
        ("SET new $.x 2 XX", None),
        ("SET k $.x.y 2", None),
        ("MERGE k $.n.y 2", None),
        ("DEL k $.x", 0),
        ("DEL new", 0),
        ("CLEAR k $['o','s','b']", 0),
        ("TOGGLE k $.n", [None]),
    ],
)
def test_a_command_replies_without_a_change(line, reply):
    documents = Documents()
    assert (documents.call(line), documents.store.revision) == (reply, 1)


@pytest.mark.parametrize(
    ("line", "reply", "path", "text"),
    [
        ("SET k o.x [] NX", "OK", "o", b'{"x":[]}'),
        ("MSET k o.x {} k o.x.y 1 k o.z 2", "OK", "o", b'{"x":{"y":1},"z":2}'),
        ("MSET k n 2 k $ {} k x 1", "OK", ".", b'{"x":1}'),
        ("MERGE k $.n null", "OK", "n", b"null"),
        ("DEL k $..*", 5, ".", b"{}"),
        ("FORGET k", 1, ".", None),
        ("CLEAR k $['n','a']", 2, "$['n','a']", b"[0,[]]"),
        ("TOGGLE k b", b"false", "b", b"false"),
        ("NUMINCRBY k ..n 1", [b"6", [2, 6]], "$..n", b"[2,6]"),
        ("NUMMULTBY k $.a.* 3", [b"[3,6.0,null]", [3, 6.0, None]], "$.a[:2]", b"[3,6.0]"),
        ("ARRINSERT k a -2 7 8", 5, "$.a[:4]", b"[1,7,8,2.0]"),
        ("ARRPOP k a -99", b"1", "a[0]", b"2.0"),
    ],
)
def test_a_write_takes_one_revision_that_the_history_can_undo(line, reply, path, text):
    documents = Documents()
    assert (documents.call(line), documents.call("GET k", path)) == (reply, text)
    assert (documents.store.revision, documents.first_version()) == (2, TEXT)


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("GET k x", "Path '$.x' does not exist"),
        ("GET k INDENT", "wrong number"),
        ("GET k FORMAT EXPAND", "FORMAT is not supported"),
        ("SET k $ 1 FPHA FP16", "FPHA is not supported"),
        ("SET k $ 1 NX XX", "syntax error"),
        ("SET new $.a 1", "at the root"),
        ("SET k $..x 1", "static path"),
        ("SET k $.a[3] 1", "out of range"),
        ("MSET k n 2 new a 1", "at the root"),
        ("MSET new $ 2 k x.y 1", "parent"),
        ("MSET k n 2 k n {", "invalid JSON"),
        ("MSET k n 2 k", "wrong number"),
        ("NUMMULTBY k $..n 1e308", "overflow"),
        ("NUMINCRBY k $..n 9223372036854775806", "overflow"),
        ("NUMINCRBY k n true", "bad input number"),
        ("STRAPPEND k s 1", "not a JSON string"),
        ("STRLEN k n", "expected string but found integer"),
        ("ARRAPPEND k n 1", "or not an array"),
        ("ARRLEN new $", "doesn't exist"),
        ("ARRINSERT k a 4 1", "out of bounds"),
        *((f"{one} DEEP", "128 levels") for one in ("SET k a[0]", "SET k o.x", "ARRAPPEND k a")),
        ("MERGE k $..n DEEP", "128 levels"),
        *((f"{one} LONG", "value_bytes_max") for one in ("SET k $.*", "STRAPPEND k s", "SET k x")),
    ],
)
def test_a_refused_command_changes_nothing(line, error):
    documents = Documents()
    documents.limits = Limits(value_bytes_max=1000)
    line = line.replace("DEEP", "[" * 127 + "]" * 127).replace("LONG", f'"{"x" * 990}"')
    assert error in documents.call(line).message
    assert (documents.call("GET k"), documents.store.revision) == (TEXT, 1)


def test_a_document_above_a_lowered_limit_can_shrink():
    documents = Documents()
    documents.limits = Limits(value_bytes_max=10)
    assert documents.call("SET k s 0") == "OK"


def test_the_deepest_document_can_be_merged_compared_and_printed():
    old, new = ('{"a":' * 128 + inner + "}" * 128 for inner in ("1", '1,"b":null'))
    documents = Documents(old)
    assert documents.call("MERGE k $", new) == "OK"
    assert documents.call("GET k $[?(@==@.a)]") == b"[]"
    assert documents.call("GET k SPACE _") == old.replace(":", ":_").encode()
    assert "64 MiB" in documents.call("GET k INDENT", " " * 100_000).message


def _changed(name, old, value, index):
    """Return what a write makes of a match; arrays change in place, since matches may nest."""
    if name == "SET":
        return value
    if name == "STRAPPEND":
        return old + '",[' if isinstance(old, str) else old
    if isinstance(old, list):
        if name == "ARRAPPEND":
            old.append(value)
        elif name == "ARRINSERT":
            old.insert(0, value)
        elif name == "ARRTRIM":
            old[:] = old[index:3]
        elif old:
            old.pop(max(-len(old), min(index, len(old) - 1)))
    return old


def _check_write(before, words, expected):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftkv.kv.json.marks_cache._TEXT_BYTES_MIN", 0)
        documents = Documents(before)
        assert not isinstance(documents.call(*words), ErrorReply)
    text = documents.call("GET k")
    assert (text, documents.first_version()) == (compact(expected), before)
    assert RECENT_MARKS.of(text) == marks_of(text)


@given(DOCUMENTS, STEPS, VALUES, INDEXES)
def test_writes_change_the_text_as_they_would_a_tree(document, steps, value, index):
    before, text = compact(document), compact(value)
    for name, *arguments in [
        ("SET", text, "XX"),
        ("STRAPPEND", compact('",[')),
        ("ARRAPPEND", text),
        ("ARRINSERT", 0, text),
        ("ARRPOP", index),
        ("ARRTRIM", index, 2),
    ]:
        tree = json.loads(before)
        found = {(id(parent), key): (parent, parent[key]) for parent, key in places(tree, steps)}
        for (_, key), (parent, old) in found.items():
            if (new := _changed(name, old, value, index)) is not old:
                parent[key] = new
        _check_write(before, (f"{name} k", path_text(steps), *arguments), tree)


@given(DOCUMENTS, STEPS)
def test_a_deletion_removes_the_matches_and_their_commas(document, steps):
    tree = json.loads(compact(document))
    found = {(id(parent), key): parent for parent, key in places(tree, steps)}
    for place in sorted(found, reverse=True):
        del found[place][place[1]]
    _check_write(compact(document), ("DEL k", path_text(steps)), tree)


@given(DOCUMENTS, DOCUMENTS)
@example({"a": 1, "b": 2}, {"b": None, "c": {"d": None}, "a": None})
@example({str(one): {} for one in range(30)}, {str(one): one % 3 or None for one in range(9, 40)})
def test_a_merge_follows_rfc_7396(document, patch):
    _check_write(compact(document), ("MERGE k $", compact(patch)), merged(document, patch))


@given(DOCUMENTS, STEPS, DOCUMENTS)
@example({"a": {"b": {"b": 1}}, "b": [{"b": {"b": {}}}, {"b": 2}]}, [(True, ["b"])], {"f": 3})
def test_a_merge_reaches_nested_matches_first(document, steps, patch):
    tree = json.loads(compact(document))
    found = {(id(parent), key): (parent, key) for parent, key in places(tree, steps)}
    for parent, key in sorted(found.values(), key=lambda one: len(compact(one[0][one[1]]))):
        parent[key] = merged(parent[key], patch)
    if found:
        _check_write(compact(document), ("MERGE k", path_text(steps), compact(patch)), tree)


def test_the_oldest_marks_make_room_also_after_a_change_was_stopped(monkeypatch):
    monkeypatch.setattr("raftkv.kv.json.marks_cache._BYTES_MAX", 100 * 2001)
    cache, texts = MarksCache(), [compact([0] * 1000) for _ in range(150)]
    for text in texts:
        with monkeypatch.context() as patch:
            patch.setattr(cache, "_drop", None)
            with pytest.raises(TypeError):
                cache.of(text)
        cache.of(text)
    assert [cache.find(text) is not None for text in texts] == [False] * 50 + [True] * 100


def test_dry_runs_and_writes_evict_no_marks_of_current_documents(monkeypatch):
    def changed(text):
        splices = Splices(text, 0)
        splices.replace(splices.outline.element(splices.outline.root, 0), b"1")
        return splices.applied()[0]

    texts = [changed(compact([0] * 1000)) for _ in range(5)]
    monkeypatch.delattr("raftkv.kv.json.marks_cache.marks_of")
    for is_dry_run in (True, False) * 5:
        monkeypatch.setattr(GUARD, "is_active", is_dry_run)
        written = texts
        for _ in range(20):
            written = [changed(one) for one in written]
        texts = texts if is_dry_run else written
    assert all(RECENT_MARKS.find(one) == marks_of(one) for one in texts)
