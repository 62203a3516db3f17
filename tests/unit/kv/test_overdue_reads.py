"""A read reports every key that has expired by the leader's clock, and never hides it."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.key_specs import key_positions
from raftkv.kv.catalog.opcodes import Opcode, is_sliced, is_write
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.guard import GUARD, STOPPED
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.store import ReadProgress
from raftkv.types import LeaderTime
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.kv.commands import command, grant, leased_set, parsed
from tests.support.kv.driver import apply, scripting, store_at
from tests.support.sweep.cases import cases_of

START_MS, DEADLINE_MS = 1000, 2000
DUE, EARLY = LeaderTime(DEADLINE_MS, DEADLINE_MS), LeaderTime(DEADLINE_MS - 1, DEADLINE_MS - 1)


def meets_overdue(store, read, time):
    if is_sliced(read):
        return store.sliced_meets_overdue(read, time)
    progress = ReadProgress([], time)
    assert len(store.execute_all([read], progress)) == (not progress.met_overdue)
    return progress.met_overdue


@pytest.fixture
def store():
    """Has a key, a field and a lease that expire at `DEADLINE_MS`, and a key that stays."""
    store = store_at()
    store.run_scripts_with(scripting())
    lines = ["SET key v PX 1000", "HSET hash f v g w", "HPEXPIRE hash 1000 FIELDS 1 f"]
    lines += ["SET stays v", "RPUSH names ey"]
    writes = [*map(parsed, lines), grant(7, 1000), leased_set(7, b"leased", b"v")]
    apply(store, writes, at_ms=START_MS)
    return store


def test_every_read_command_reports_an_overdue_key_that_it_names():
    checked = 0
    for row in ROWS:
        if "readonly" not in row.flags:
            continue
        case = next(iter(cases_of(row, varied=False)))
        node, keys = StoreUnderTest(), [key for key, kind in case.keys if kind]
        read = node._understand(list(case.words)) if keys and key_positions(case.words) else None
        if read is None or is_write(read) or read[0] == Opcode.EVAL_RO:
            continue
        node.pipeline_at(START_MS, [*case.fixtures(), (b"PEXPIRE", keys[0], b"1000")])
        assert not meets_overdue(node.store, read, EARLY), case.words
        assert meets_overdue(node.store, read, DUE), case.words
        checked += 1
    assert checked > 80


@pytest.mark.parametrize(
    "line",
    [
        *(
            "GET leased",
            "MGET stays leased",
            "HGET hash f",
            "HLEN hash",
            "SORT_RO names GET k* BY x",
        ),
        *("SCAN 0 COUNT 100", "KEYS *", "DBSIZE", "RANDOMKEY"),
        "EVAL_RO \"return redis.pcall('GET', 'key')\" 0",
        "EVAL_RO \"return redis.call('KEYS', '*')\" 0",
        "EVAL_RO \"return redis.call('DBSIZE')\" 0",
    ],
)
def test_fields_leases_listings_and_scripts_report_it_too(store, line):
    assert not meets_overdue(store, parsed(line), EARLY)
    assert meets_overdue(store, parsed(line), DUE)
    apply(store, [], at_ms=DEADLINE_MS)
    assert not meets_overdue(store, parsed(line), DUE)


@pytest.mark.parametrize("key", [b"key", b"hash", b"leased", b"stays"])
def test_incremental_reads_of_the_present_report_only_their_own_keys(store, key):
    now, since = (Opcode.KV_RANGE, key, key + b"z", 10, None, 0), (Opcode.KV_GET_AT, key, 0, 1)
    past = [(*now[:4], store.revision, 0), (Opcode.KV_GET_AT, key, store.revision)]
    assert [meets_overdue(store, read, DUE) for read in (now, since)] == [key != b"stays"] * 2
    assert not any(meets_overdue(store, read, DUE) for read in past)


@pytest.mark.parametrize(
    "line", ["GET stays", "MGET stays missing", "EVAL_RO \"return redis.call('GET', 'stays')\" 0"]
)
def test_a_read_of_other_keys_goes_on(store, line):
    assert not meets_overdue(store, parsed(line), DUE)


@pytest.mark.parametrize("key", ["key", "leased"])
def test_a_pipeline_stops_before_the_overdue_key_and_counts_each_lookup_once(store, key):
    reads = [command("GET", "stays"), command("GET", key), command("GET", "stays")]
    progress = ReadProgress([], DUE)
    assert store.execute_all(reads, progress) == [b"v"]
    assert store.execute(reads[1]) == b"v", "a read without the time sees the log's state"
    apply(store, [], at_ms=DEADLINE_MS)
    assert store.execute_all(reads, progress) == [b"v", None, b"v"]
    assert (store.status.counts.hits, store.status.counts.misses) == (3, 1)


def test_time_to_live_is_counted_from_the_leaders_clock(store):
    reads = [parsed("PTTL key"), parsed("TTL key"), parsed("HPTTL hash FIELDS 1 f")]
    reads += [(Opcode.LEASED, b"leased"), parsed("EVAL_RO \"return redis.call('TIME')\" 0")]
    assert store.execute_all(reads, ReadProgress([], LeaderTime(1700, 1600))) == [
        *(300, 0, [300]),
        *([b"ttl_ms", 1000, b"remaining_ms", 400], [b"1", b"700000"]),
    ]
    assert store.execute(reads[0]) == 1000


def test_a_read_that_is_stopped_after_an_overdue_key_is_not_repeated(store):
    def now_ms():
        if store._keyspace.local.met_overdue:
            GUARD.verdict = STOPPED
        return 0

    store.run_scripts_with(Scripting(Limits(), ScriptClock(now_ms, 1000)))
    read = command("EVAL_RO", "redis.call('get', 'key') for i = 1, 1e8 do end", 0)
    assert [one.message for one in store.execute_all([read], ReadProgress([], DUE))] == [STOPPED]
