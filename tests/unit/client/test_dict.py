"""The dict and its mirror against the real front end and store, in a process without consensus."""

from __future__ import annotations

import asyncio
import copy
import gc
import json
import math
import operator
import pickle
import subprocess
import sys
import threading
import time
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from raftkv import AsyncClient, Client, CommandError, DecodeError, StaleMirrorError
from raftkv.client.recipes import mirrors
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

KEYS = st.sampled_from(["a", "b", "", "é", "self", "other", "\udcff"]) | st.text(max_size=2)
SOUGHT = KEYS | st.sampled_from([1, None, b"a"])
FLOATS = st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | FLOATS | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=4,
)
DEFAULTS = st.lists(VALUES, max_size=1)


eventually = partial(wait_until, limit_s=20)


def result_of(action, mapping):
    """Return the result as JSON, in which 1, 1.0 and True differ, or the arguments of KeyError."""
    try:
        return json.dumps(action(mapping), sort_keys=True)
    except KeyError as error:
        return error.args


class Comparison(RuleBasedStateMachine):
    """Does the same to a plain dict and to a replicated one, directly or through its mirror."""

    def __init__(self, *mappings):
        super().__init__()
        self.model, self.mappings = {}, mappings
        mappings[0].clear()

    def both(self, action):
        assert result_of(action, self.mappings[0]) == result_of(action, self.model)

    @rule()
    def switch(self):
        self.mappings = self.mappings[::-1]

    @rule(key=KEYS, value=VALUES)
    def store(self, key, value):
        self.both(lambda it: operator.setitem(it, key, value))

    @rule(key=SOUGHT, how=st.sampled_from([operator.getitem, operator.delitem, operator.contains]))
    def use_operator(self, key, how):
        self.both(lambda it: how(it, key))

    @rule(key=SOUGHT, name=st.sampled_from(["get", "pop"]), default=DEFAULTS)
    def get_or_pop(self, key, name, default):
        self.both(operator.methodcaller(name, key, *default))

    @rule(key=KEYS, default=DEFAULTS)
    def setdefault(self, key, default):
        self.both(lambda it: it.setdefault(key, *default))

    @rule(
        pairs=st.lists(st.tuples(KEYS, VALUES), max_size=3),
        form=st.sampled_from([dict, iter]),
        named=st.dictionaries(KEYS, VALUES, max_size=2),
    )
    def update(self, pairs, form, named):
        self.both(lambda it: it.update(form(pairs), **named))

    @rule()
    def popitem(self):
        if self.model:
            key, value = self.mappings[0].popitem()
            assert self.model.pop(key) == value
        else:
            self.both(lambda it: it.popitem())

    @rule()
    def clear(self):
        self.both(lambda it: it.clear())

    @rule(key=KEYS, default=DEFAULTS)
    def modify(self, key, default):
        def wrap(it):
            if it is not self.model:
                return it.modify(key, lambda value: [value], *default)
            it[key] = [it.pop(key, *default)]
            return it[key]

        self.both(wrap)

    @invariant()
    def contents_agree(self):
        def content(it):
            return it.copy(), len(it), sorted(it), sorted(map(json.dumps, it.values()))

        for mapping in self.mappings:
            assert result_of(content, mapping) == result_of(content, self.model)
            assert mapping == self.model


@pytest.mark.slow
def test_a_dict_and_its_mirror_agree_with_a_plain_dict(client):
    shared = client.dict("d")
    with shared.mirror() as mirror:
        assert all(isinstance(one, MutableMapping) for one in (shared, mirror))
        # Each step makes a dozen requests.
        options = settings(max_examples=min(settings().max_examples, 200))
        run_state_machine_as_test(lambda: Comparison(shared, mirror), settings=options)


@pytest.mark.parametrize(
    "bad", [{1: 1}, {b"k": 1}, {"k": math.nan}, {"k": b""}, {"k": [{1: 1}]}, {"k": "\udcff"}]
)
def test_an_update_with_a_bad_item_stores_nothing(client, bad):
    with pytest.raises((TypeError, ValueError)):
        client.dict("d").update({"good": 1} | bad)
    assert not client.exists("d")


def test_a_value_that_is_not_json_affects_only_its_key(client):
    client.hset("d", {"bad": "plain", "good": "1"})
    shared = client.dict("d")
    for mapping in (shared, shared.mirror()):
        assert (mapping["good"], sorted(mapping), "bad" in mapping) == (1, ["bad", "good"], True)
        with pytest.raises(DecodeError, match="'bad'"):
            mapping.get("bad")
    with pytest.raises(DecodeError) as caught:
        shared.pop("bad")
    assert (caught.value.data, mapping) == (b"plain", {"good": 1})


def test_a_key_of_another_type_is_refused_and_kept(client):
    client.set("d", "text")
    shared = client.dict("d")
    for action in (shared.mirror, shared.clear, shared.copy, lambda: shared.modify("n", abs, 0)):
        with pytest.raises(CommandError, match="WRONGTYPE"):
            action()
    assert client.get("d") == b"text"


def test_values_above_the_result_limit_of_a_session_work(client):
    shared, large = client.dict("d"), "x" * 1_100_000
    assert shared.setdefault("k", large) == large
    assert shared.modify("k", str.upper) == shared.pop("k") == large.upper()


def test_modify_passes_a_copy_of_the_default(client):
    default = []
    assert client.dict("d").modify("k", lambda it: operator.iadd(it, [1]), default) == [1]
    assert default == []


def test_modify_stores_nothing_if_its_function_forgets_to_return_the_value(client):
    shared = client.dict("d")
    shared.update(list=[1], number=1)
    for key, function in [
        ("list", lambda items: items.append(2)),
        ("list", lambda items: items.sort()),
        ("missing", lambda items: items.update(a=1)),
    ]:
        with pytest.raises(TypeError, match="must return the new value"):
            shared.modify(key, function, default={})
    assert shared == {"list": [1], "number": 1}
    shared.modify("list", lambda _: None, allow_none=True)
    shared.modify("number", lambda _: None)
    assert shared == {"list": None, "number": None}


def test_copies_of_a_mirror_are_plain_at_every_depth(client):
    with client.dict("d").mirror() as mirror:
        mirror["k"] = {"hosts": [{"name": "a"}]}
        for value in (mirror.copy()["k"], mirror["k"].copy()):
            kinds = [type(one) for one in (value, value["hosts"], value["hosts"][0])]
            assert kinds == [dict, list, dict]
            value["hosts"].clear()
        assert mirror["k"]["hosts"].copy() == [{"name": "a"}]


def test_a_pickled_client_keeps_its_options_but_not_its_connections(address):
    with Client(f"redis://{address}/3", decode=True) as original:
        original.set("k", "v")
        data = pickle.dumps(original.session().within(7))
        with pickle.loads(data) as first:
            assert (first.get("k"), first.deadline_s) == ("v", 7)
            assert pickle.loads(data)._pool is first._pool is not original._pool
        with pickle.loads(data) as after_close:
            assert after_close.delete("k") == 1
        assert copy.copy(original)._pool is original._pool
        assert original.get("k") is None


def test_dicts_and_recipes_can_be_pickled_unless_they_hold_something(client):
    client.dict("d", codec=pickle)["k"] = {1}
    sent = client, client.dict("d", codec=pickle), client.queue("q"), client.lock("l")
    other, shared, queue, lock = pickle.loads(pickle.dumps(sent))
    with other, lock, shared.mirror() as mirror, other.watch("k") as watch:
        assert (shared["k"], len(queue)) == ({1}, 0)
        for held in (lock, lock.lease, mirror, watch):
            with pytest.raises(TypeError, match="cannot leave its process"):
                pickle.dumps(held)


def test_no_reader_can_change_a_mirrored_value(client):
    mirror = client.dict("d", codec=pickle).mirror()
    mirror.update(nested={"hosts": ["a"]}, other={1})
    with pytest.raises(TypeError, match="read-only"):
        mirror["nested"]["hosts"].append("b")
    with pytest.raises(TypeError, match="read-only"):
        mirror["nested"]["port"] = 1
    copy.deepcopy(mirror["nested"])["hosts"].append("b")
    mirror["other"].add(2)
    assert mirror == {"nested": {"hosts": ["a"]}, "other": {1}}


@pytest.mark.parametrize(
    ("command", "content"),
    [
        ("HSET d b 2", {"a": 1, "b": 2}),
        ("DEL d", {}),
        ("FLUSHDB", {}),
        ("FLUSHALL", {}),
        ("SWAPDB 3 4", {}),
        ("RENAME d o", {}),
        ("RENAME o d", {"c": 3}),
    ],
)
def test_a_mirror_follows_commands_in_its_database_without_polling(
    client, address, monkeypatch, command, content
):
    monkeypatch.setattr(mirrors, "POLL_S_MAX", 1000)
    client.dict("d")["elsewhere"] = 0
    with Client(f"redis://{address}/3") as third:
        third.dict("d").modify("a", abs, 1)
        third.dict("o")["c"] = 3
        mirror = third.dict("d").mirror(bound_s=math.inf)
        third.execute(*command.split())
        eventually(lambda: mirror == content)
        third.hset("d", "later", 1)
        eventually(lambda: "later" in mirror)


@pytest.mark.slow
def test_threads_see_their_writes_whole_and_never_go_back(client):
    mirror = client.dict("d").mirror()

    def write(name):
        for number in range(100):
            client.dict("d").update({name: number, name.upper(): number})
            assert mirror[name] == number

    with ThreadPoolExecutor() as pool:
        writers, before = [pool.submit(write, name) for name in "abc"], {}
        while not all(writer.done() for writer in writers):
            now = mirror.copy()
            assert all(now[key.swapcase()] == now[key] >= before.get(key, 0) for key in now)
            before = now
            time.sleep(0)
        assert [writer.result() for writer in writers] == [None] * 3


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["mirror", "client", "garbage"])
def test_the_threads_of_a_mirror_end(client, ending):
    def threads():
        return sum(one.name.startswith("raftkv mirror") for one in threading.enumerate())

    mirror = client.dict("d").mirror()
    eventually(lambda: threads() == 2)
    if ending == "garbage":
        del mirror
        gc.collect()
    else:
        (mirror if ending == "mirror" else client).close()
        with pytest.raises(StaleMirrorError, match="is closed"):
            len(mirror)
    eventually(lambda: not threads())


FORK = """
import os, sys, time, raftkv
with raftkv.Client(sys.argv[1]) as client, client.dict("d").mirror() as mirror:
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
    for _ in range(2):
        number = client.hincrby("d", "n", 1)
        while mirror.get("n") != number:
            time.sleep(0.01)
"""


@pytest.mark.slow
def test_a_mirror_continues_in_a_forked_child_and_in_its_parent(client, address):
    subprocess.run([sys.executable, "-c", FORK, address], check=True, timeout=60, cwd=ROOT)
    assert client.dict("d") == {"n": 4}


@pytest.mark.slow
def test_an_idle_mirror_stays_fresh_unless_its_event_loop_is_blocked(client, address):
    def block():
        time.sleep(1)

    async def main():
        async with AsyncClient(address) as other:
            mirror = await other.dict("d").mirror(bound_s=1)
            await asyncio.sleep(1.5)
            assert mirror == {}
            client.dict("d")["a"] = 1
            block()
            with pytest.raises(StaleMirrorError, match="above its bound"):
                mirror.get("a")
            await mirror.refresh()
            assert mirror == {"a": 1}
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())


def test_a_mirror_closes_with_its_event_loop_and_the_dict_moves_on(client, address):
    other = AsyncClient(address)
    shared = other.dict("d")
    mirror = asyncio.run(shared.mirror())
    assert asyncio.run(shared.modify("n", lambda n: asyncio.sleep(0, n + 1), 0)) == 1
    with pytest.raises(StaleMirrorError, match="is closed"):
        mirror.get("n")
    asyncio.run(other.close())


@pytest.mark.parametrize("bound_s", [0, -1, math.nan])
def test_a_bound_must_be_positive(client, bound_s):
    with pytest.raises(ValueError, match="bound_s"):
        client.dict("d").mirror(bound_s=bound_s)


@pytest.mark.asyncio
async def test_concurrent_modifications_of_one_client_do_not_conflict(client, address):
    seen = []

    def add(number):
        seen.append(number)
        return number + 1

    async with AsyncClient(address, deadline_s=60) as other:
        await asyncio.gather(*(other.dict("d").modify("n", add, 0) for _ in range(20)))
    assert seen == list(range(20))


def test_a_function_that_raises_gives_up_its_turn(client):
    def conflict_until_turn(_):
        if client.dbsize() == 2:
            raise ValueError("sold out")
        return client.hincrby("d", "n", 1)

    with pytest.raises(ValueError, match="sold out"):
        client.dict("d").modify("n", conflict_until_turn, 0)
    assert client.dbsize() == 1


def test_a_mirror_lacks_a_key_that_modify_found_missing(client):
    with client.dict("d").mirror() as mirror:
        mirror["k"] = 1
        client.hdel("d", "k")
        with pytest.raises(KeyError):
            mirror.modify("k", abs)
        assert "k" not in mirror


def test_a_mirror_works_without_a_deadline(client, address):
    with Client(address, deadline_s=math.inf) as other, other.dict("d").mirror() as mirror:
        mirror["k"] = 1
        assert mirror == {"k": 1}


@pytest.mark.asyncio
async def test_closing_a_mirror_does_not_swallow_a_cancellation(client, address):
    async with AsyncClient(address) as other:
        closing = asyncio.create_task((await other.dict("d").mirror()).close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait([closing])
        assert closing.cancelled()


@pytest.mark.asyncio
@pytest.mark.parametrize("exactly_once", [True, False])
async def test_a_cancelled_close_still_closes_every_mirror(client, address, exactly_once):
    async with AsyncClient(address, exactly_once=exactly_once) as other:
        await other.incr("n")
        opened = [await other.dict(name).mirror() for name in "ab"]
        closing = asyncio.create_task(other.close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait([closing])
        assert closing.cancelled()
        for mirror in opened:
            with pytest.raises(StaleMirrorError, match="is closed"):
                len(mirror)
