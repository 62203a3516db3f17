"""The logic of the dict and its mirror under contention and lost messages, in simulated time."""

from __future__ import annotations

import sys

import pytest

from raftkv import ConnectFailedError, IndefiniteError, NotAppliedError, StaleMirrorError
from raftkv.client.recipes.dict_values import StrictJson
from raftkv.client.recipes.dicts import DictSteps, Modification
from raftkv.client.recipes.mirrors import LocalCopy
from raftkv.client.retry_policy import Pause
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.client.store_driver import World
from tests.support.kv.driver import apply


@pytest.fixture
def world():
    return World().upgraded()


@pytest.fixture
def steps():
    return DictSteps("d", StrictJson())


def modification(world, steps):
    mark = world.random.randbytes(8)
    return Modification(steps, "n", mark, end_s=world.now_s + 10, env=world.env)


def increments(world, steps, count=1, *, takes_s=0.0, meanwhile=lambda: None):
    """Add 1 to a value `count` times, and return the number of attempts."""
    attempts = 0
    for _ in range(count):
        change, is_stored = modification(world, steps), False
        while not is_stored:
            value = yield from change.read(0)
            yield Pause(takes_s)
            meanwhile()
            is_stored = yield from change.write(value + 1)
            attempts += 1
    return attempts


@pytest.mark.parametrize("uses_script", [True, False])
def test_concurrent_increments_all_count_and_leave_no_other_key(world, steps, uses_script):
    steps.uses_script, attempts = uses_script, []
    for _ in range(10):
        world.start(increments(world, steps, 10), attempts.append)
    world.run()
    assert sum(attempts) > 100
    assert (world.execute("HGET", "d", "n"), world.execute("DBSIZE")) == (b"100", 1)


def test_fast_callers_do_not_starve_a_slow_one(world, steps):
    for _ in range(2):
        world.start(increments(world, steps, 10**6), lambda _: None)
    assert 2 < world.drive(increments(world, steps, takes_s=0.2)) < 10


def test_the_turn_of_a_crashed_caller_expires(world, steps):
    change = modification(world, steps)
    for number in range(4):
        world.drive(change.read(0))
        world.execute("HSET", "d", "n", str(number))
        assert not world.drive(change.write(-1))
    crashed_s = world.now_s
    world.drive(increments(world, steps))
    assert 0.4 < world.now_s - crashed_s < 1.1


@pytest.mark.parametrize("field", ["n", "other"])
def test_only_writes_to_the_same_key_conflict(world, steps, field):
    def write():
        world.execute("HINCRBY", "d", field, "1")

    adding = increments(world, steps, takes_s=1, meanwhile=write)
    if field == "other":
        assert world.drive(adding) == 1
    else:
        with pytest.raises(NotAppliedError, match="'n' kept changing"):
            world.drive(adding)


def test_modify_is_not_repeated_after_an_unknown_outcome(world, steps):
    world.lose = lambda words: "reply" if words[0] == b"EVAL" else ""
    with pytest.raises(IndefiniteError):
        world.drive(increments(world, steps))
    assert world.execute("HGET", "d", "n") == b"1"


@pytest.mark.pure
def test_modify_works_on_a_node_without_lua(world, steps, monkeypatch):
    monkeypatch.setitem(sys.modules, "raftkv.kv.lua.runner", None)
    world.drive(increments(world, steps, 2))
    assert (world.execute("HGET", "d", "n"), steps.uses_script) == (b"2", False)


def test_racing_callers_agree_on_a_default_and_pop_each_item_once(world, steps):
    defaults, popped = [], []
    for number in range(5):
        world.start(steps.setdefault("a", number), defaults.append)
    world.run()
    assert defaults == defaults[:1] * 5
    world.drive(steps.update(dict.fromkeys("abcde")))
    for _ in range(5):
        world.start(steps.popitem(end_s=world.now_s + 10, env=world.env), popped.append)
    world.run()
    assert dict(popped) == dict.fromkeys("abcde")


@pytest.fixture
def copy(world):
    world.execute("HSET", "d", "a", "[1]", "b", "[2]")
    copy = LocalCopy(b"d", StrictJson(), 2.0, world.env.clock)
    world.drive(copy.refresh())
    return copy


def test_a_refresh_decodes_only_the_changes_and_leaves_readers_their_version(world, copy):
    before = copy.values
    world.execute("HSET", "d", "a", "3")
    world.drive(copy.refresh())
    assert (before, copy.values) == ({"a": [1], "b": [2]}, {"a": 3, "b": [2]})
    assert copy.values["b"] is before["b"]


def test_a_refresh_recovers_from_a_compacted_history(world, copy):
    world.execute("HDEL", "d", "a")
    apply(world.store, [(int(Opcode.COMPACT), world.store.revision, 100, 10**6)])
    world.execute("HSET", "d", "c", "3")
    world.drive(copy.refresh())
    assert copy.values == {"b": [2], "c": 3}


def test_the_age_counts_from_the_request_not_from_a_late_reply(world, copy):
    refresh = copy.refresh()
    reply = world.ask(next(refresh).call)
    world.now_s += 3
    with pytest.raises(StopIteration):
        refresh.send(reply)
    with pytest.raises(StaleMirrorError, match=r"is 3\.0 s old, above its bound of 2 s"):
        copy.check()


def test_a_copy_that_lacks_an_own_write_is_refused_with_the_cause(world, copy):
    copy.require(world.now_s)
    world.lose = lambda _: "unreachable"
    with pytest.raises(ConnectFailedError):
        world.drive(copy.refresh())
    with pytest.raises(StaleMirrorError, match=r"not caught up.*no node could be reached"):
        copy.check()
    assert copy.due_s(world.now_s) > world.now_s
    world.lose = lambda _: ""
    world.drive(copy.refresh())
    copy.check()
