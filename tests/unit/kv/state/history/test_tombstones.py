"""A watch of a missing key fails if the key has existed since, and survives other traffic."""

from __future__ import annotations

import random

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import ProtocolError
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.apply.transactions import MISSING_SINCE
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.caches import parse_raft_cache
from raftkv.kv.state import flushing
from raftkv.kv.state.history import tombstones
from tests.support.kv.commands import multi
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    check_invariants,
    load_snapshot,
    rehearsed,
    reload,
    scripting,
    snapshot_bytes,
    store_at,
)
from tests.support.repo import GOLDEN
from tests.support.server.databases import P1, request

SCRIPTS = scripting()


def commands(text):
    return [PARSERS[args[0]](args, Limits()) for args in map(request, text.split(";"))]


def watch(store, key=b"w"):
    (token,) = store.execute((Opcode.WATCH_TOKENS, key))
    return {key: token}


def commits(store, watched):
    return bool(apply(store, [multi((Opcode.GET, b"x"), watched=watched)])[0])


def churn(store, keys):
    apply(store, [*((Opcode.SET, key, b"v") for key in keys), (Opcode.DEL, *keys)])


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(tombstones, "SHARDS", 1)
    monkeypatch.setattr(tombstones, "KEPT", 4)
    monkeypatch.setattr(flushing, "_TOMBSTONED_MAX", 2)


@pytest.mark.parametrize("removal", ["DEL w", "PEXPIRE w 1", "RENAME w v", "FLUSHALL", "FLUSHDB"])
def test_a_key_that_came_and_went_is_noticed(removal):
    store = store_at(cluster_version.NEWEST)
    watched, other = watch(store), watch(store, b"other")
    apply(store, commands(f"SET w 1; {removal}"))
    apply(store, [(Opcode.COMPACT, 99, 0, 0)], at_ms=5)
    for one in (store, reload(store)):
        assert not commits(one, watched)
        assert all(commits(one, unchanged) for unchanged in (other, watch(one), {b"w": 0}))
        check_invariants(one)


def test_an_evicted_key_is_noticed():
    store = store_at(cluster_version.TOMBSTONES)
    watched = watch(store, P1 + b"w")
    rule = parse_raft_cache(request("RAFT CACHE ADD 1 w 1mb"), Limits())
    assert apply(store, [rule, *commands("SET <1>w 1"), (Opcode.EVICT, P1 + b"w", 1)])[-1] == 1
    assert not commits(store, watched)


def test_an_expired_key_that_awaits_removal_counts_only_if_it_was_written_since():
    store = store_at(cluster_version.TOMBSTONES)
    before = watch(store)
    apply(store, commands(";".join(f"SET {key} 1 PX 1" for key in (*range(1600), "w"))))
    apply(store, [], at_ms=5)
    after = watch(store)
    for is_held in (True, False):
        assert (commits(store, before), commits(store, after)) == (False, True)
        assert (store.held(b"w") is not None) == is_held


@pytest.mark.usefixtures("low_limits")
def test_only_many_new_keys_of_its_own_database_exhaust_a_watch():
    store, keys = store_at(cluster_version.TOMBSTONES), [b"%d" % number for number in range(30)]
    apply(store, [(Opcode.SET, key, b"old") for key in keys])
    watched = watch(store)
    apply(store, [(Opcode.DEL, *keys)])
    churn(store, [P1 + key for key in keys])
    apply(store, [*commands("MSET <1>a 1 <1>b 1 <1>c 1"), (Opcode.FLUSH, 1)])
    for _ in range(30):
        churn(store, [b"lock", b"queue"])
    assert commits(store, watched)
    churn(store, keys)
    assert not commits(store, watched)
    assert commits(store, watch(store))
    assert all(len(row[3]) < 8 for row in store._keyspace.tombstones.freeze())


@pytest.mark.slow
def test_a_watch_outlasts_100_000_keys_that_come_and_go():
    store = store_at(cluster_version.TOMBSTONES)
    watched = {b"w%d" % number: MISSING_SINCE for number in range(3000)}
    for first in range(0, 100_000, 1000):
        churn(store, [b"job:%d" % number for number in range(first, first + 1000)])
    assert commits(reload(store), watched)


def test_a_script_that_is_undone_leaves_no_tombstone_and_hides_none():
    store = store_at(cluster_version.TOMBSTONES)
    undone = "redis.call('SET', 'w', 1) redis.call('DEL', 'w') return ('x'):rep(2^30)"
    (probe,) = commands("EVAL 'return 7' 0")
    entry = [
        multi(*commands(f'SET v 1; DEL v; EVAL "{undone}" 0')),
        multi(probe, watched=watch(store)),
        multi(*commands("SET done 1"), watched=watch(store, b"v")),
        *commands("""EVAL "return redis.call('EXISTS', 'done')" 0"""),
    ]
    assert apply_scripts(store, SCRIPTS, (1, 1, 1), entry)[1:] == [[7], [], 0]


def test_a_script_behind_a_write_of_its_transaction_leaves_its_tombstones():
    store = store_at(cluster_version.TOMBSTONES)
    script = "redis.call('SET', 'w', 1) redis.call('DEL', 'w')"
    entry = [
        multi(*commands(f'SET v 1; EVAL "{script}" 0')),
        multi(*commands("SET done 1"), watched=watch(store)),
        *commands("""EVAL "return redis.call('EXISTS', 'done')" 0"""),
    ]
    assert apply_scripts(store, SCRIPTS, (1, 1, 1), entry)[1:] == [[], 0]


def test_a_token_from_the_future_or_from_before_a_restore_fails():
    store = store_at(cluster_version.TOMBSTONES)
    assert not commits(store, {b"w": MISSING_SINCE + 1})
    watched = watch(store)
    store.begin_again(1000)
    assert (commits(reload(store), watched), commits(store, watch(store))) == (False, True)


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.long] if seed else []) for seed in range(50)]
)
def test_no_creation_is_missed_and_nodes_agree_despite_dry_runs_and_restarts(seed):
    dice, leader, follower = (
        random.Random(seed),
        store_at(cluster_version.TOMBSTONES),
        store_at(cluster_version.TOMBSTONES),
    )
    names = [f"{prefix}{number}" for prefix in ("", "<1>") for number in range(7)]
    forms = ["SET {0} 1", "SET {0} 1 PX 2", "SET {0} 1; DEL {0}", "DEL {0}"] * 5
    tokens, written = {}, set()
    for now_ms in range(1, 120):
        texts = [dice.choice([*forms, "FLUSHDB", "FLUSHALL"]) for _ in range(2)]
        writes = commands(";".join(text.format(dice.choice(names)) for text in texts))
        written |= {one[1] for one in writes if one[0] in (Opcode.SET, Opcode.SET_WITH)}
        (key,) = request(dice.choice(names))
        probe = multi(*commands("EVAL 'return 7' 0"), watched=tokens.get(key))
        entry = [*dice.choice((writes, [multi(*writes)])), probe]
        logged, _ = rehearsed(leader, SCRIPTS, (now_ms, now_ms, 0), entry)
        result = apply(leader, logged, at_ms=now_ms)[-1]
        assert result in ([[]] if key in tokens and key in written else [[], [7]])
        apply(follower, logged, at_ms=now_ms)
        tokens[key] = watch(leader, key)
        written.discard(key)
        if now_ms % 17 == 0:
            assert snapshot_bytes(leader) == snapshot_bytes(follower)
            follower = reload(follower)


def golden_store():
    store = store_at(cluster_version.TOMBSTONES)
    apply(store, [(Opcode.SET, P1 + b"%d" % number, b"") for number in range(1025)])
    apply(store, commands("SET w 1; SET <3>w 1; FLUSHALL"))
    return store


def test_the_snapshot_is_that_of_the_golden_file():
    image = (GOLDEN / "kv" / "image-5-tombstones.bin").read_bytes()
    assert snapshot_bytes(golden_store()) == image
    store = load_snapshot(image)
    outcomes = [commits(store, {key: MISSING_SINCE}) for key in request("w v <1>v <3>w <3>v")]
    assert outcomes == [False, True, False, False, True]
    with pytest.raises(ProtocolError, match="tombstones"):
        load_snapshot(image.replace(b"\x95\x01\xc0", b"\x95\x10\xc0"))
