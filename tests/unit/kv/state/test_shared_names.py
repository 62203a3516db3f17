"""A name is accounted once, so no index may keep the copy of it that a later command brings."""

import gc

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.sorted_keys import look_up
from raftkv.kv.store import KvStore
from tests.support.kv.commands import grant, parsed
from tests.support.kv.driver import apply, reload, scripting

NAME_BYTES = 1000
NAMES = [f"{number:03}".ljust(NAME_BYTES, "n") for number in range(5)]
SET, TIMED, FIELD = "SET @ v", "SET @ v EX 50", "HSETEX h EX 50 FIELDS 1 @ v"
GROUP = ("XGROUP CREATE s @ 0 MKSTREAM", "XADD s 0-* f v")
READ = "XREADGROUP GROUP @ @ COUNT 1 STREAMS s >"
PENDING = (*GROUP, "XGROUP CREATECONSUMER s @ @", "XREADGROUP GROUP @ other COUNT 1 STREAMS s >")
# Commands that store a name, and then one that names it again.
CASES = {
    "first TTL": (SET, "EXPIRE @ 99"),
    "renewed TTL": (TIMED, "EXPIRE @ 99"),
    "overwritten with a TTL": (TIMED, "SET @ w EX 99"),
    "removed TTL": (TIMED, "PERSIST @"),
    "deleted": (TIMED, "DEL @"),
    "first TTL of a field": ("HSET h @ v", "HEXPIRE h 99 FIELDS 1 @"),
    "renewed TTL of a field": (FIELD, "HEXPIRE h 99 FIELDS 1 @"),
    "overwritten field": (FIELD, "HSETEX h EX 99 FIELDS 1 @ w"),
    "key of an expiring field": ("HSET @ a 1 b 2", "HEXPIRE @ 99 FIELDS 1 a"),
    "key of a renewed field": ("HSETEX @ EX 50 FIELDS 1 a 1", "HEXPIRE @ 99 FIELDS 1 a"),
    "attached": (SET, "attach 1"),
    "attached to another lease": (SET, "attach 1", "attach 2"),
    "detached": (SET, "attach 1", "detach"),
    "new score": ("ZADD z 1 @", "ZADD z 2 @"),
    "new scores": ("ZADD z 1 @", "ZADD z 2 @ 3 other"),
    "delivered": (*GROUP, "XGROUP CREATECONSUMER s @ @", READ),
    "delivered again": (*GROUP, READ, "XREADGROUP GROUP @ @ STREAMS s 0"),
    "claimed": (*PENDING, "XCLAIM s @ @ 0 0-1"),
    "claimed automatically": (*PENDING, "XAUTOCLAIM s @ @ 0 0"),
}


def commands_of(line):
    if line.startswith("attach"):
        return [(int(Opcode.LEASE_ATTACH), int(line[-1]), 99, name.encode()) for name in NAMES]
    if line == "detach":
        return [(int(Opcode.LEASE_DETACH), name.encode()) for name in NAMES]
    return [parsed(line.replace("@", name)) for name in NAMES]


def store_after(lines):
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST), grant(1), grant(2)])
    for line in lines:
        assert "Error" not in str(apply(store, commands_of(line)))
    return store


def names_held(store):
    """Count the objects for names that the keyspace refers to, once the history is gone."""
    store.history.cut(store.revision)
    while store._keyspace.free_slice():
        pass
    seen, found = {}, [store._keyspace]
    while found:
        new = {id(one): one for one in found if id(one) not in seen and not callable(one)}
        seen |= new
        found = gc.get_referents(*new.values())
    return sum(type(one) is bytes and len(one) == NAME_BYTES for one in seen.values())


@pytest.mark.parametrize("case", CASES)
def test_a_command_leaves_no_copy_of_a_name(case):
    *first, last = CASES[case]
    store = store_after(first)
    before = names_held(store)
    assert "Error" not in str(apply(store, commands_of(last)))
    assert names_held(store) <= before >= len(NAMES)


@pytest.mark.parametrize("case", CASES)
def test_a_rollback_leaves_no_copy_of_a_name(case):
    *first, last = CASES[case]
    store = store_after(first)
    before = names_held(store)
    dry_run = store.start_dry_run(scripting(), (0, 0, 0), store.cluster_version)
    assert "Error" not in str([dry_run.perform(one).result for one in commands_of(last)])
    dry_run.close()
    assert names_held(store) == before


def test_a_snapshot_loads_one_copy_of_a_leased_key():
    store = reload(store_after([SET, "attach 1"]))
    assert names_held(store) == len(NAMES)


def test_the_sorted_index_takes_the_name_of_a_key_that_was_created_again():
    old, new, deleted = (NAMES[0].encode() for _ in range(3))
    number = bucket_of(old)
    lists, buckets = {number: [old]}, {number: {new: None}}
    look_up(lists, [deleted], buckets)
    assert lists[number][0] is new
