"""No command, snapshot or watcher can tell a string in pieces from the same plain string."""

from __future__ import annotations

import random
import tracemalloc
from itertools import chain
from operator import ne

import pytest

from raftkv.errors import CommandError
from raftkv.kv.algorithms import long_string
from raftkv.kv.algorithms.long_string import SHORT_BYTES_MAX, LongString
from raftkv.kv.catalog.cluster_version import NEWEST, VERSION_3
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, ErrorReply, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.snapshot.writer import PIECE_BYTES_MAX
from raftkv.server.commands.registry import standard_commands
from tests.support.cases import first_short
from tests.support.kv.commands import LIMITS, command, multi
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    check_invariants,
    reload,
    scripting,
    snapshot_bytes,
    store_at,
    take_events,
    words,
)
from tests.support.kv.edits import check_edits, entry_at, whole_versions
from tests.support.kv.events import record_events
from tests.support.sweep.cases import cases_of

MIB = 1 << 20
TABLE = standard_commands()
TEXT = random.Random(1).randbytes(SHORT_BYTES_MAX + 5000)
BITMAP_ROWS = [row for row in ROWS if row.group == "bitmap"]
CALL = b"return redis.pcall(unpack(ARGV))"

# What the catalogue's examples lack: the whole value as an argument, and keys found indirectly.
EXTRA = (
    "SET k:1 <text>",
    "SET k:1 new IFEQ <text>",
    "SET k:1 new IFNE <text> GET",
    "DELEX k:1 IFEQ <text>",
    "KV TXN 1 k:1 VALUE = <text> 0 0",
    "GETRANGE k:1 0 -1",
    "GETRANGE k:1 4000 9000",
    "MGET k:1 list k:1",
    "SORT list BY nosort GET k:*",
    "SORT list BY k:* ALPHA GET k:* STORE sorted",
    "SORT list BY k:*",
    "SORT list GET k:*->field",
    "SCAN 0 COUNT 10000 TYPE string",
    "KV RANGE k: l",
    "MEMORY USAGE k:1",
    "OBJECT ENCODING k:1",
    "BITPOS k:1 0 40001 500003 BIT",
    "BITCOUNT k:1 40001 500003 BIT",
    "SETBIT k:1 9 0",
    "SETBIT k:1 9 1",
    "PEXPIRE k:1 1",
)


def parsed(request):
    """Return a request's command, or None if the store never sees it."""
    try:
        parse = getattr(TABLE.resolve(list(request)), "parse", None)
        return parse and parse(list(request), LIMITS)
    except CommandError:
        return None


def scenes(rows):
    """Yield (requests that prepare, keys that hold the long string, request)."""
    for case in chain.from_iterable(cases_of(row, varied=False) for row in rows):
        keys = [key for key, _ in case.keys]
        if keys and parsed(case.words):
            for chosen in dict.fromkeys((tuple(keys), *zip(keys))):
                yield case.fixtures(), chosen, case.words
    for line in EXTRA:
        request = [word.replace(b"<text>", TEXT) for word in words(line)]
        assert parsed(request), line
        yield [words("RPUSH list 1 2")], (b"k:1",), request


def observe(store, scripts, scene, one, *, in_pieces):
    """Run a scene, and return everything that a client or another node could see of it."""
    fixtures, keys, request = scene
    now_ms = store.log_time_ms + 10
    apply(store, [command("DEL", "k:1", *chain(*store._keyspace.buckets))], at_ms=now_ms)
    apply(store, list(map(parsed, fixtures)), at_ms=now_ms)
    store.history.compact(store.revision)
    store.free_slice()
    # Only a key without a deadline takes the fast path.
    options = () if len(request) == 3 and request[0] == b"SET" else ("EX", 99)
    for key in keys:
        apply(store, [command("SET", key, TEXT[:-1], *options), command("APPEND", key, TEXT[-1:])])
        assert (type(store.find(key)[0]) is LongString) == in_pieces
    revision = store.revision
    store.run_scripts_with(scripts)
    seen = [] if one[0] in WRITE_OPCODES else [store.execute(one)]
    # A second command lets a SET take the fast path, which counts written bytes differently.
    seen += apply_scripts(store, scripts, (now_ms, now_ms, 7), [one, command("SET", "last", "v")])
    batch = store._keyspace.batch
    seen += (batch.copied_bytes, batch.usage.save(), store.dataset.used, store.status.counts)
    seen += apply(store, [], at_ms=now_ms + 5)
    for key in keys:
        seen += store.execute_all([command("GET", key), (int(Opcode.KV_GET_AT), key, revision)])
    assert not store.alarms, request
    return [*seen, store.history.byte_count, store.state_hash, take_events(store)]


@pytest.mark.parametrize(
    ("rows", "version", "wrapper"),
    [
        pytest.param(BITMAP_ROWS, NEWEST, (), id="bitmaps"),
        pytest.param(ROWS, NEWEST, (), id="all", marks=pytest.mark.slow),
        pytest.param(ROWS, VERSION_3, (), id="version 3", marks=pytest.mark.slow),
        pytest.param(ROWS, NEWEST, (b"EVAL", CALL, b"0"), id="scripts", marks=pytest.mark.slow),
    ],
)
def test_every_command_treats_pieces_like_a_plain_string(rows, version, wrapper, monkeypatch):
    stores, scripts = (store_at(version), store_at(version)), scripting()
    for store in stores:
        record_events(store, "EAn")
    count = 0
    for count, scene in enumerate(scenes(rows), 1):
        one = parsed((*wrapper, *scene[2]))
        pieces = observe(stores[0], scripts, scene, one, in_pieces=True)
        with monkeypatch.context() as patch:
            patch.setattr(long_string, "SHORT_BYTES_MAX", 1 << 40)
            plain = observe(stores[1], scripts, scene, one, in_pieces=False)
        assert not any(map(ne, pieces, plain, strict=True)), scene[2]
        if count % 100 == 0:
            assert snapshot_bytes(stores[0]) == snapshot_bytes(stores[1])
    assert count > len(rows)
    check_invariants(stores[0])


@pytest.mark.parametrize("version", [NEWEST, VERSION_3])
@pytest.mark.parametrize("length", [SHORT_BYTES_MAX + 1, PIECE_BYTES_MAX + 300_000])
def test_a_snapshot_stores_the_plain_string(version, length):
    store = store_at(version)
    edits = [command("SETRANGE", "k", length - 1, "x"), command("SETBIT", "k", 9, 1)]
    apply(store, [*edits, command("COPY", "k", "gone"), command("DEL", "gone")])
    loaded = reload(store)
    assert (type(store.find(b"k")[0]), type(loaded.find(b"k")[0])) == (LongString, bytes)
    for _ in range(2):
        assert list(store.start_snapshot().slices()) == list(loaded.start_snapshot().slices())
        for one in (store, loaded):
            apply(one, [command("APPEND", "k", "y"), command("SETBIT", "k", 9, 0)])


@pytest.mark.parametrize("bit", [0, 1])
def test_bit_ranges_across_pieces_match_a_text_of_digits(bit):
    dice, store = random.Random(bit), store_at()
    edges = [edge + step for edge in (9, 1 << 15, 1 << 18, 1 << 19) for step in range(-9, 10)]
    digits = [str(1 - bit)] * 8 * len(TEXT)
    apply(store, [command("SET", "k", (b"\xff", b"\0")[bit] * len(TEXT))])
    for position in dice.sample(edges, 5):
        apply(store, [command("SETBIT", "k", position, bit)])
        digits[position] = str(bit)
    text = "".join(digits)
    for _ in range(60):
        first, last = sorted(dice.sample(edges, 2))
        reads = [("BITCOUNT", "k"), ("BITPOS", "k", bit)]
        results = store.execute_all([command(*one, first, last, "BIT") for one in reads])
        assert results == [text.count("1", first, last + 1), text.find(str(bit), first, last + 1)]


def partial_write(dice, length):
    """Return a command that changes a small part of `k`, or extends it."""
    at = dice.choice((dice.randrange(length), length - 1, length + dice.randrange(9000)))
    near = at * 8 + dice.randrange(8)
    fields = ("INCRBY", "i13", near, 5000, "SET", "u40", near + 3, at, "SET", "u3", at, 5)
    return command(
        *dice.choice(
            (
                ("SETBIT", "k", near, dice.randrange(2)),
                ("SETRANGE", "k", at, dice.randbytes(dice.randrange(500))),
                ("APPEND", "k", dice.randbytes(dice.randrange(9000))),
                ("BITFIELD", "k", "OVERFLOW", dice.choice(("WRAP", "FAIL")), *fields),
                ("GETEX", "k", "EX", 1 + at),
                ("PFADD", "h", *dice.sample(range(1 << 30), dice.choice((1, 40)))),
            )
        )
    )


@pytest.mark.parametrize("length", first_short([SHORT_BYTES_MAX - 9000, 2000, 130_000]))
def test_the_history_keeps_edits_from_which_every_version_is_rebuilt(length):
    dice, store = random.Random(length), store_at()
    apply(store, [command("SET", "k", dice.randbytes(length)), command("PFADD", "h", *range(1500))])
    first = store.revision
    writes = [
        multi(*(partial_write(dice, length) for _ in range(3)))
        if step % 5 == 0
        else partial_write(dice, length)
        for step in range(60)
    ]
    check_edits(store, writes, [b"k", b"h"])
    assert not whole_versions(store, first)
    loaded = reload(store)
    for revision in range(first, store.revision, 7):
        ours, theirs = (entry_at(one, b"k", revision) for one in (store, loaded))
        assert (bytes(ours[0]), *ours[1:]) == (bytes(theirs[0]), *theirs[1:])


def test_a_write_over_most_of_a_string_keeps_the_old_one():
    store = store_at()
    apply(store, [command("SETRANGE", "k", 0, TEXT)])
    check_edits(store, [command("SETRANGE", "k", 9, TEXT), command("APPEND", "k", "x")], [b"k"])
    assert [bytes(one[3][0]) for one in whole_versions(store, 1)] == [TEXT]


@pytest.mark.slow
def test_a_busy_bitmap_leaves_the_history_its_revisions():
    store = store_at()
    apply(store, [command("SETBIT", "k", 8 * MIB - 1, 1)])
    writes = [command("SETBIT", "k", step * 997, 1) for step in range(3000)]
    assert peak_bytes(lambda: apply(store, writes)) < 4 * MIB
    assert store.history.target(10_000, 2 * MIB) == 0
    assert int.from_bytes(bytes(entry_at(store, b"k", 101)[0])).bit_count() == 101


def peak_bytes(action):
    tracemalloc.start()
    try:
        results = action()
        assert not any(type(one) is ErrorReply for one in results)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "line",
    [
        "SETBIT k 4000000 1",
        "SETRANGE k 4090 abcdefghijkl",
        "APPEND k x",
        "BITFIELD k INCRBY u16 32760 9 GET i64 7 SET u8 #1048576 1",
        "BITFIELD_RO k GET u16 32760",
        "GETBIT k 4000000",
        "GETRANGE k 500000 510000",
        "STRLEN k",
        "BITCOUNT k 100 20000",
        "BITPOS k 0 100",
        "EXPIRE k 100",
    ],
)
def test_a_command_on_a_part_does_not_copy_the_whole(line):
    store = store_at()
    apply(store, [command("SETBIT", "k", 8 * MIB - 1, 1)])
    assert peak_bytes(lambda: apply(store, [command(*words(line))])) < MIB // 4


def test_results_share_one_copy_which_is_then_freed():
    store = store_at()
    apply(store, [command("SETBIT", "k", 8 * 5 * MIB - 1, 1)])
    reads = [command("GET", "k"), command("MGET", "k", "k"), command("GETRANGE", "k", 0, -1)] * 9
    assert peak_bytes(lambda: apply(store, [*reads, multi(*reads)])) < 6 * MIB
    for _ in range(10):
        store.free_slice()
    assert store.find(b"k")[0].joined is None
