"""The history keeps edits: of every command, through transactions, moves and snapshots."""

from __future__ import annotations

import random
import tracemalloc

import msgspec
import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, ErrorReply, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.commands import past_values
from raftkv.kv.commands.mvcc_reads import value_result
from raftkv.kv.snapshot.writer import PIECE_HEADER, PIECE_HISTORY, TYPE_EDITS, TYPE_MOVED
from raftkv.kv.state import undo
from raftkv.kv.state.entries import value_bytes
from raftkv.kv.state.history import edits, history
from raftkv.kv.state.history.edits import Edits, Moved
from raftkv.kv.store import KvStore
from tests.support.differential.draw import Draw
from tests.support.differential.streams import stream_request
from tests.support.kv.collection_commands import ADD, REMOVE, TYPES, names
from tests.support.kv.commands import command, grant, multi
from tests.support.kv.driver import (
    apply,
    check_invariants,
    finish,
    free_all,
    load_snapshot,
    reload,
    snapshot_bytes,
    store_at,
)
from tests.support.kv.edits import check_edits, comparable, content, entry_at, whole_versions
from tests.support.kv.leader import leader_at
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN_KV
from tests.support.sweep.examples import FIXTURES, examples, type_of
from tests.tools.golden.write_command_logs import Log, script, send_drawn, transaction

LARGE = 300
GET_AT, RANGE = int(Opcode.KV_GET_AT), int(Opcode.KV_RANGE)


def large(kind="list", key=b"k", level=cluster_version.NEWEST):
    store = store_at(level)
    apply(store, [ADD[kind](key, names(LARGE))])
    return store


def kept(store):
    """Return the class of what the last revision keeps of each previous value, by key."""
    changes = store.history.changes_after(store.revision - 1, 1)
    return {key: before and type(before[0]) for _, _, key, before, _ in changes}


# ---------------------------------------------------------------- every command

_MORE = [b"x%03d" % number for number in range(LARGE)]
# Enlarge each of `FIXTURES`; the examples leave these elements alone.
ENLARGE = {
    "string": [("SETRANGE", None, "70000", "x")],
    "hash": [("HSET", None, *(word for name in _MORE for word in (name, name)))],
    "list": [("RPUSH", None, *_MORE)],
    "set": [("SADD", None, *_MORE)],
    "sorted-set": [("ZADD", None, *(word for name in _MORE for word in ("5", b"~" + name)))],
    "stream": [("XADD", None, f"2-{number}", "f", "v" * 40) for number in range(2, 60)],
    "geo": [("GEOADD", None, *(word for name in _MORE for word in ("50", "50", name)))],
    "hyperloglog": [("PFADD", None, *(b"%d" % number for number in range(3000)))],
    "json": [("JSON.SET", None, "$.more", b'["%b"]' % b'","'.join(_MORE * 4))],
    "numbers": [("RPUSH", None, *(b"%d" % number for number in range(LARGE)))],
}
# These store a value that does not derive from the one that the key had.
REPLACING = {
    *("SET", "SETEX", "PSETEX", "GETSET", "MSET", "KV|SET", "KV|TXN", "KV|EXEC"),
    *("RESTORE", "COPY", "RENAME", "SORT", "BITOP", "GEORADIUS", "GEORADIUSBYMEMBER"),
    *(row.name for row in ROWS if row.name.endswith("STORE")),
}
WRITES = [row for row in ROWS if row.logged and row.group not in ("scripting", "server")]


def kinds_for(row):
    return (
        ("hash", "list", "set", "sorted-set", "stream", "string", "json")
        if row.group == "generic"
        else (type_of(row),)
    )


@pytest.fixture(scope="module")
def large_keys():
    """For each of `FIXTURES`, two entries of a large value."""
    found = {}
    for kind, requests in FIXTURES.items():
        log = Log()
        for name, _, *words in (*requests, *ENLARGE[kind]):
            if name == "XGROUP":
                name, words = "XGROUP CREATE", words[1:]
            encoded = [word if isinstance(word, bytes) else word.encode() for word in words]
            (result,) = log.send([*name.encode().split(), b"k", *encoded])
            assert type(result) is not ErrorReply, (name, result)
        found[kind] = log.store.held(b"k")[0]
        assert value_bytes(found[kind]) > edits.SHORT_BYTES
    return found


@pytest.mark.slow
@pytest.mark.parametrize("group", sorted({row.group for row in WRITES}))
def test_no_command_leaves_a_whole_version_of_a_large_value(group, large_keys):
    log, wrong = Log(), []
    store, space = log.store, log.store._keyspace
    for row in (row for row in WRITES if row.group == group):
        for kind in kinds_for(row):
            for example in examples(row):
                words = [word.text for word in example]
                for key in (b"k:1", b"k:2", b"k:new", prefix_of(1) + b"k:1"):
                    if space.held(key):
                        space.remove(key)
                for key in (b"k:1", b"k:2"):
                    space.put(key, large_keys[kind], 1 << 60, store.revision + 1)
                space.revision += 1
                space.record()
                revision, states = (
                    store.revision,
                    {key: content(one) for key, one, _ in store.entries()},
                )
                log.send(words)
                for _, _, key, before, after in whole_versions(store, revision):
                    is_mostly_removed = after is None or (
                        2 * value_bytes(store.held(key)[0]) < value_bytes(before[0])
                    )
                    is_large = value_bytes(before[0]) > edits.SHORT_BYTES
                    if is_large and not is_mostly_removed and row.name not in REPLACING:
                        wrong.append(b" ".join(words))
                if store.revision > revision >= store.history.compacted:
                    assert {
                        key: content(entry_at(store, key, revision)) for key in states
                    } == states, words
    assert not wrong


class Modelled(Log):
    """A leader, a follower that loads snapshots at random, and copies of all keys by revision."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.follower = KvStore()
        self.states = {}
        self.edited = 0
        super().__init__()

    def append(self, commands, *, forwarded=False):
        if self.random.random() < 0.05:
            self.now_ms += self.random.choice((1000, 100_000))
        results = super().append(commands, forwarded=forwarded)
        self.follower.apply(len(self.entries), self.entries[-1][0])
        self.states[self.store.revision] = {
            key: (content(entry), value_result(entry[0], 0))
            for key, entry, _ in self.store.entries()
        }
        if self.random.random() < 0.01:
            self.check()
        return results

    def check(self):
        assert snapshot_bytes(self.follower) == snapshot_bytes(self.store)
        self.follower = reload(self.follower)
        readable = [one for one in self.states if one >= self.store.history.compacted]
        changes = self.store.history.changes_after(self.store.history.compacted, 1 << 30)
        self.edited += sum(bool(one[3]) and isinstance(one[3][0], Edits) for one in changes)
        for store in (self.store, self.follower):
            check_invariants(store)
            for revision in self.random.sample(readable, min(len(readable), 4)):
                state = self.states[revision]
                for key in state.keys() | self.states[store.revision].keys():
                    assert content(entry_at(store, key, revision)) == state.get(key, (None,))[0]
                page = finish(store.sliced((RANGE, b"", b"", 1000, revision, 0)))
                assert [item[0] for item in page[7]] == sorted(state)[: len(page[7])]
                assert len(page[7]) == len(state) or page[3]
                for key, value, *revisions in page[7]:
                    known, shown = state[key]
                    assert revisions == list(known[-3:])
                    name, width = known[0], 1 + (known[0] == "hash")
                    assert value == shown or comparable(name, value, width) == comparable(
                        name, shown, width
                    )
            assert not store.alarms


def some_request(log):
    """Return a request on large values, which the requests of `send_drawn` rarely reach."""
    choose, number = log.random.choice, log.random.randrange(400)
    key, other = choose("hlszxt"), choose("hlszxt")
    many = " ".join(f"{one} {one}" for one in range(number, number + choose((1, 3, 300))))
    return choose(
        [
            *(f"HSET h {many}", f"HDEL h {many}", f"HINCRBY h {number} 1"),
            *(f"HPEXPIRE h {1 + number * 9} FIELDS 2 {number} 7", f"HPERSIST h FIELDS 1 {number}"),
            *(f"SADD s {many}", f"SREM s {many}", "SPOP s 2"),
            *(
                f"RPUSH l {many}",
                f"LPOP l {number % 90}",
                "LMOVE l l LEFT RIGHT",
                f"LREM l 0 {number}",
            ),
            *(
                f"ZADD z {many}",
                f"ZREMRANGEBYSCORE z {number} {number + 70}",
                f"ZINCRBY z 1.5 {number}",
            ),
            *(
                f"XADD x MAXLEN 20 * {many}",
                "XGROUP CREATE x g 0",
                "XREADGROUP GROUP g c COUNT 2 STREAMS x >",
            ),
            *(f"SETRANGE t {number * 300} abc", f"SETBIT t {number * 999} 1", "APPEND t abc"),
            *(f"PEXPIRE {key} {number * 500}", f"PERSIST {key}", f"GETEX t PX {1 + number * 500}"),
            *(f"RENAME {key} {key}2", f"RENAME {key}2 {key}", f"COPY {key}2 {key} REPLACE"),
            choose((f"DEL {key}", f"RENAME {key} {other}2", "SWAPDB 0 1", f"MOVE {key} 1")),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_past_reads_agree_with_copies_of_small_values(seed):
    log = Modelled(seed)
    send_drawn(log, seed, 3, (0, 0, 3))
    draw = Draw(seed, lambda _: "stream")
    log.send(
        "DEL a b", *(f"XGROUP CREATE {key} {group} 0 MKSTREAM" for key in "ab" for group in "gh")
    )
    for _ in range(300):
        log.send(stream_request(draw))
    log.check()
    assert log.edited


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_past_reads_agree_with_copies_of_large_values(seed, monkeypatch):
    # Only the leader's count of undo records includes dry runs, so the nodes merge at other points.
    monkeypatch.setattr(undo, "_UNDO_INTERVAL_BYTES", 9000)
    log = Modelled(seed)
    for _ in range(250):
        requests = [some_request(log) for _ in range(log.random.choice((1, 1, 2, 6)))]
        if len(requests) == 1:
            log.send(*requests)
        elif log.random.random() < 0.5:
            log.send(transaction(*requests))
        else:
            calls = ("redis.pcall('" + "','".join(one.split()[:150]) + "')" for one in requests)
            log.send(script(" ".join(calls)))
    log.check()
    assert log.edited


# ---------------------------------------------------------------- one revision


@pytest.mark.parametrize("kind", TYPES)
def test_the_writes_of_a_transaction_become_one_change(kind):
    store = large(kind)
    writes = [ADD[kind](b"k", [b"new"]), command("EXPIRE", "k", 9), REMOVE[kind](b"k", names(2))]
    check_edits(store, [multi(*writes)], [b"k"])
    assert kept(store) == {b"k": Edits}
    check_invariants(store)


@pytest.mark.parametrize(
    "writes",
    [
        ["RPUSH k a", "DEL k", "RPUSH k b", "RPUSH k c"],
        ["RPUSH k a", "DEL k"],
        ["RPUSH k a", "SET k v", "APPEND k w"],
        ["RPUSH k a", "SORT k ALPHA STORE k", "LPOP k"],
        ["RPUSH k a", "RENAME k other", "RPUSH k b"],
        ["RENAME k other", "RPUSH other a"],
        ["RENAME k other", "RENAME other k", "LPOP k"],
    ],
)
def test_a_value_that_a_transaction_replaces_is_kept_whole(writes):
    store = large()
    commands = [command("LPOP", "k"), multi(*(command(*one.split()) for one in writes))]
    check_edits(store, commands, [b"k", b"other"])
    assert not issubclass(kept(store)[b"k"], Edits)
    check_invariants(reload(store))


def test_a_key_whose_lease_ends_inside_a_transaction_is_kept_whole():
    store = large()
    apply(store, [grant(), (int(Opcode.LEASE_ATTACH), 7, 10, b"k")])
    push, revoke = command("RPUSH", "k", "a"), (int(Opcode.LEASE_REVOKE), 7)
    check_edits(store, [push, multi(push, revoke, push)], [b"k"])
    check_invariants(reload(store))


def test_edits_give_way_to_a_value_that_is_smaller():
    store = store_at()
    apply(store, [command("RPUSH", "k", "a" * 2000, "b")])
    check_edits(store, [multi(*[command("LSET", "k", 0, "c" * 2000)] * 50)], [b"k"])
    assert store.history.byte_count < 3000


def test_edits_above_the_limit_give_way_to_the_value(monkeypatch):
    monkeypatch.setattr(edits, "EDITS_BYTES_MAX", 1500)
    store = store_at()
    apply(store, [command("RPUSH", "k", *["a" * 1000] * 9)])
    replace = command("LSET", "k", 0, "b" * 1000)
    check_edits(store, [replace], [b"k"])
    assert kept(store) == {b"k": Edits}
    check_edits(store, [multi(replace, command("LSET", "k", 1, "c"))], [b"k"])
    assert kept(store) != {b"k": Edits}


def test_merging_undo_records_early_changes_nothing():
    entry = (b"v" * 5000, 0, 1, 1, 1)
    records = [(b"%d" % (at % 3), entry, 0, b"\x91" + bytes([at])) for at in range(20)]
    records[7] = (b"1", entry, 0, None)
    at_once = records.copy()
    undo.drop_intermediate(at_once)
    for cut in range(len(records)):
        early, late = records[:cut], records[cut:]
        undo.drop_intermediate(early)
        undo.drop_intermediate(late)
        both = early + late
        undo.drop_intermediate(both)
        assert both == at_once
    assert [record[3] and len(record[3]) for record in at_once] == [7, None, 6]


def test_neither_a_rollback_nor_a_dry_run_leaves_an_edit():
    leader = leader_at()
    leader.take(ADD["list"](b"k", names(LARGE)))
    revision, size = leader.store.revision, leader.store.history.byte_count
    failing = multi(command("LPOP", "k"), (int(Opcode.APPEND), b"s", b"v", "no number"))
    assert leader.take(failing) == [INTERNAL_ERROR]
    assert (leader.store.revision, leader.store.history.byte_count) == (revision, size)
    leader.run("redis.call('rpop', 'k') redis.call('rpush', 'k', 'a', 'b')")
    assert entry_at(leader.follower, b"k", revision)[0].size == LARGE


# ---------------------------------------------------------------- generic commands


@pytest.mark.parametrize("kind", TYPES)
def test_deadlines_and_names_change_without_a_copy(kind):
    store = large(kind)
    revision, size = store.revision, store.history.byte_count
    add = ADD[kind]
    commands = [
        *(command("EXPIRE", "k", 100), add(b"k", [b"a"]), command("RENAME", "k", "n")),
        *(command("PERSIST", "n"), command("COPY", "n", "k"), add(b"n", [b"b"])),
        *(command("SWAPDB", 0, 1), add(prefix_of(1) + b"k", [b"c"]), command("SWAPDB", 0, 1)),
        multi(command("RENAME", "k", "m"), add(b"k", [b"d"])),
    ]
    check_edits(store, commands, [b"k", b"m", b"n", prefix_of(1) + b"k"])
    assert kept(store) == {b"k": Moved, b"m": None}
    assert not whole_versions(store, revision)
    assert store.history.byte_count - size < 6000
    check_invariants(reload(store))


@pytest.mark.parametrize("wrap", [lambda one: one, multi], ids=["alone", "in a transaction"])
def test_swapdb_replaces_expired_keys_under_its_one_revision(wrap):
    store = store_at()
    # These expire first, and so keep the batch from removing the others.
    apply(store, [command("SET", prefix_of(2) + name, "v", "PX", 1) for name in names(600)])
    for name in names(2):
        apply(
            store,
            [command("SET", prefix_of(1) + name, "old", "PX", 5), command("SET", name, "new")],
        )
    apply(store, [wrap(command("SWAPDB", 0, 1))], at_ms=10)
    check_invariants(store)
    assert reload(store).held(prefix_of(1) + b"name:1") == (b"new", 0, *[store.revision] * 2, 1)


def test_a_range_follows_a_value_that_has_left_it():
    store = large(key=b"a")
    revision = store.revision
    apply(store, [command("LPOP", "a"), command("RENAME", "a", "z"), command("LPOP", "z")])
    page = finish(store.sliced((RANGE, b"a", b"b", 10, revision, 0)))
    assert page[7] == [[b"a", names(LARGE), revision, revision, 1]]


def test_an_expired_value_is_the_base_of_the_edits_before():
    store = large()
    revision = store.revision
    apply(store, [command("LPOP", "k"), command("PEXPIRE", "k", 5)])
    apply(store, [command("RPUSH", "k", "new")], at_ms=10)
    for one in (store, reload(store)):
        assert finish(one.sliced((GET_AT, b"k", revision)))[1] == names(LARGE)


# ---------------------------------------------------------------- reading


@pytest.mark.parametrize("read", [(GET_AT, b"k", 1), (RANGE, b"", b"", 10, 1, 0)])
def test_a_read_applies_edits_in_slices_while_writes_go_on(read, monkeypatch):
    store = large()
    rotate = command("LMOVE", "k", "k", "LEFT", "RIGHT")
    apply(store, [*[rotate] * 200, multi(*[rotate] * 200)])
    applied, reverted = [0], past_values._reverted

    def counted(value, edit):
        applied[-1] += 1
        return reverted(value, edit)

    monkeypatch.setattr(past_values, "_reverted", counted)
    steps = store.sliced(read)
    with pytest.raises(StopIteration) as stop:  # noqa: PT012
        while True:
            next(steps)
            applied.append(0)
            apply(store, [rotate])
    result = stop.value.value
    assert (result[1] if read[0] == GET_AT else result[7][0][1]) == names(LARGE)
    assert sum(applied) >= 400
    assert max(applied) <= past_values.SLICE_EDITS


def test_a_read_that_has_found_its_edits_survives_a_flush():
    store = large()
    apply(store, [command("LPOP", "k")] * 200)
    steps = store.sliced((GET_AT, b"k", 1))
    next(steps)
    apply(store, [command("FLUSHALL")])
    free_all(store)
    assert finish(steps)[1] == names(LARGE)


# ---------------------------------------------------------------- bounds


def test_an_edit_counts_its_bytes_and_the_key():
    store = large()
    size = store.history.byte_count
    apply(store, [command("EXPIRE", "k", 9)])
    assert store.history.byte_count - size == history.EDITED_BYTES + len(b"k") + len(b"\x91\x90")


def test_the_history_takes_about_the_memory_that_it_counts():
    store = large("hash")
    writes = [command("HSET", "k", "name:7", number) for number in range(600)]
    tracemalloc.start()
    try:
        apply(store, writes)
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken < 1.3 * store.history.byte_count


@pytest.mark.parametrize(
    ("between", "at_once", "length"),
    [
        ("STRLEN {}", False, 100_000),
        ("STRLEN {}", True, 20_000),
        ("EXPIRE {} 9", False, 20_000),
        ("RENAME {} {}:new", True, 100_000),
    ],
)
def test_the_history_lets_go_of_a_string_once_it_is_edited(between, at_once, length):
    store, keys = store_at(), [f"k{number}" for number in range(20)]
    tracemalloc.start()
    try:
        if at_once:
            apply(store, [command("MSET", *(one for key in keys for one in (key, b"v" * length)))])
        else:
            apply(store, [command("SET", key, b"v" * length) for key in keys])
        revision = store.revision
        for key in keys:
            name, *words = between.format(key, key).split()
            edited = words[1] if name == "RENAME" else key
            apply(store, [command(name, *words), command("APPEND", edited, "x")])
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken < 1.3 * (store.dataset.used + store.history.byte_count)
    assert bytes(entry_at(store, b"k7", revision)[0]) == b"v" * length
    check_invariants(store)


def test_where_a_run_of_sets_ends_does_not_change_the_trimming(monkeypatch):
    def outcome():
        store = store_at()
        apply(store, [(int(Opcode.COMPACT), 0, 10_000, 1000)])
        sets = [(int(Opcode.SET), b"k", b"v")] * 40
        return apply(store, [*sets, (int(Opcode.HISTORY),), *sets]), snapshot_bytes(store)

    in_runs = outcome()
    assert in_runs[0][40][7] <= 1000
    monkeypatch.setattr("raftkv.kv.store.set_run", lambda _keyspace, _commands, first: first)
    assert outcome() == in_runs


# ---------------------------------------------------------------- versions and snapshots


def test_whole_versions_of_version_3_stay_and_count_until_they_are_compacted():
    store = large(level=cluster_version.VERSION_3)
    pop, switch = command("LPOP", "k"), (int(Opcode.SET_LEVEL), cluster_version.VERSION_4)
    check_edits(store, [pop, command("RENAME", "k", "n"), command("RENAME", "n", "k")], [b"k"])
    assert len(whole_versions(store, 0)) == 3
    old, size = reload(store), store.history.byte_count
    for one in (store, old):
        apply(one, [switch, pop, pop])
        assert len(whole_versions(one, 0)) == 3
        assert size < one.history.byte_count < size + 1000
        assert finish(reload(one).sliced((GET_AT, b"k", 1)))[1] == names(LARGE)
    assert snapshot_bytes(old) == snapshot_bytes(store)


def test_a_snapshot_grows_by_the_edits_alone():
    store = large("zset")
    size = len(snapshot_bytes(store))
    apply(store, [command("ZINCRBY", "k", 1, "name:7")] * 100)
    assert len(snapshot_bytes(store)) < size + 100 * 60


def golden_log():
    """Write edits of every kind; must not change. Return the log and each revision's keys."""
    log, states = Log(cluster_version.VERSION_4), {}
    fields = " ".join(f"f{number} {number}" for number in range(8))
    lines = f"""
        HSET h {fields}; HSET h f1 x new y; HDEL h f2; HINCRBY h f3 1; HPEXPIRE h 20 FIELDS 2 f4 f5
        HPERSIST h FIELDS 1 f5; HSET h f4 z; HPEXPIRE h 1 FIELDS 1 f6; EXPIRE h 900; RENAME h moved
        SADD s a b c d; SADD s e a; SREM s b; SPOP s
        RPUSH l a b c a d e f; LPUSH l g; RPUSH l h; LPOP l; RPOP l 2; LSET l 1 x
        LINSERT l BEFORE c y; LREM l 0 a; LMOVE l l LEFT RIGHT; LTRIM l 1 -2
        ZADD z 1 a 2 b 3 c 4 d 5 e; ZADD z 1.5 a 6 f; ZREM z b; ZPOPMIN z; ZREMRANGEBYRANK z 0 0
        XADD x 1 f v; XADD x 2 f w; XADD x 3 f x; XGROUP CREATE x g 0; XADD x MAXLEN 3 4 f y
        XREADGROUP GROUP g c COUNT 2 STREAMS x >; XCLAIM x g d 0 3; XACK x g 2; XDEL x 4
        XSETID x 9; XGROUP SETID x g 9; XGROUP CREATECONSUMER x g e; XGROUP DELCONSUMER x g d
        XTRIM x MAXLEN 1; XGROUP DESTROY x g
        SETRANGE t 1100 a; APPEND t b; SETBIT t 7 1; SETRANGE t 1099 cdef
    """
    requests = [one for line in lines.strip().splitlines() for one in line.split(";")]
    # Past 256 elements and back, where the order of insertion is lost.
    full = [f"{number * 7 % 256:x}" for number in range(256)]
    requests += [f"SADD full {' '.join(full)}", "SADD full x", "SREM full 7", "SREM full e 0"]
    requests += [f"HSET wide {' v '.join(full)} v", "HSET wide x v", "HDEL wide 7", "HDEL wide e 0"]
    for request in (*requests, transaction("RPUSH l i", "LPOP l")):
        (result,) = log.send(request)
        assert type(result) is not ErrorReply, request
        states[log.store.revision] = {key: content(one) for key, one, _ in log.store.entries()}
    return log, states


def test_the_golden_snapshot_with_edits_gives_every_past_value():
    golden = (GOLDEN_KV / "image-4-edits.bin").read_bytes()
    log, states = golden_log()
    assert released_bytes(log.store) == golden
    store = load_snapshot(golden)
    check_invariants(store)
    assert not whole_versions(store, 0)
    for revision, state in states.items():
        assert {key: content(entry_at(store, key, revision)) for key in state} == state


def with_changes(image, damage):
    """Return a snapshot in which `damage` has changed the list of history records."""
    position = 0
    while True:
        length, kind = PIECE_HEADER.unpack_from(image, position)
        start = position + PIECE_HEADER.size
        if kind == PIECE_HISTORY:
            records = msgspec.msgpack.decode(image[start : start + length])
            damage(records)
            body = msgspec.msgpack.encode(records)
            head = PIECE_HEADER.pack(len(body), kind)
            return image[:position] + head + body + image[start + length :]
        position = start + length


def setting(code, value, new_code=None):
    def damage(records):
        record = next(one for one in records if one[3] == code)
        record[3], record[4][0] = new_code or code, value

    return damage


def moved_and_edited():
    store = large()
    apply(store, [command("RENAME", "k", "n"), command("EXPIRE", "n", 9)])
    return snapshot_bytes(store)


@pytest.mark.parametrize(
    "damage",
    [
        setting(TYPE_EDITS, b"\x92\x90"),
        setting(TYPE_EDITS, b"\x91\x01"),
        setting(TYPE_EDITS, b"\xdc\x00\x00"),
        setting(TYPE_EDITS, b"\x91\x91\x01"),
        setting(TYPE_EDITS, [[]]),
        setting(TYPE_EDITS, b"\x91\x90", TYPE_MOVED),
        setting(TYPE_MOVED, edits.pack(("list", b"o"))),
        setting(TYPE_MOVED, edits.pack(("hash", b"n"))),
        setting(TYPE_MOVED, b"\x91\x91\xc4\x05fives", TYPE_EDITS),
    ],
)
def test_damaged_edits_are_refused(damage):
    image = moved_and_edited()
    assert with_changes(image, lambda _: None) == image
    with pytest.raises(ProtocolError):
        load_snapshot(with_changes(image, damage))


def test_a_snapshot_of_version_3_may_hold_no_edits():
    store = large()
    apply(store, [command("EXPIRE", "k", 9)])
    image = snapshot_bytes(store)
    for name in (b"\xa6format", b"\xa5level"):
        image = image.replace(name + bytes([cluster_version.NEWEST]), name + b"\x03")
    with pytest.raises(ProtocolError, match="edits at cluster version 3"):
        load_snapshot(image)


def test_an_edit_that_does_not_fit_fails_the_read_and_changes_the_snapshot_hash():
    store = large()
    apply(store, [command("RPUSH", "k", "a")])
    image = snapshot_bytes(store)
    (size,) = {len(one[3][0]) for one in store.history.changes_after(1, 1)}
    # As long as the real edit, but it lacks its elements.
    edit = next(one for at in range(9) if len(one := edits.pack([[0, b"x" * at]])) == size)
    damaged = load_snapshot(with_changes(image, setting(TYPE_EDITS, edit)))
    assert snapshot_bytes(damaged) != image
    assert finish(damaged.sliced((GET_AT, b"k", 1))) == INTERNAL_ERROR
    assert damaged.alarms
