"""The memory of each database, and the limit at which only that database refuses data."""

import random

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.returned_pops import return_command
from raftkv.kv.catalog.databases import MARK, prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, ErrorReply, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.commands.database_limits import parse_raft_dblimit
from raftkv.kv.state import flushing
from raftkv.kv.state.memory.memory_accounting import DatabaseLimit
from raftkv.types import DatabaseStatus
from tests.support.kv.commands import command, counted, multi
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    check_invariants,
    load_snapshot,
    reload,
    scripting,
    snapshot_bytes,
    store_at,
)
from tests.support.kv.forms import FORMS
from tests.support.kv.leader import MIB, leader_at
from tests.support.repo import GOLDEN

LIMIT = int(Opcode.LIMIT_DATABASE)
IN_DATABASE = "redis.call('select', ARGV[1]) return redis.call(unpack(ARGV, 2))"
DATA = (
    *("SET k v", "HSET h a 1 b 2", "SADD set a b", "RPUSH q a b c", "ZADD z 1 a 2 b"),
    *("XADD s 1-1 f v", "XGROUP CREATE s g 0"),
)


def in_db(db, line):
    words = line.encode().split()
    return command(*(qualify(words, db) if db else words))


def script_in(db, line):
    return command("EVAL", IN_DATABASE, 0, db, *line.split())


def size_of(store, db):
    return store._keyspace.database_sizes()[db]


def at_limit(db=0, room=0):
    """Return a leader with data in two databases, of which `db` is full, and its error."""
    leader = leader_at()
    leader.take(*(in_db(one, line) for one in (db, 5) for line in DATA))
    leader.take(in_db(5, "SET other v"), in_db(5, "RPUSH others a"))
    limit = size_of(leader.store, db) + room
    assert leader.take((LIMIT, db, limit)) == [OK]
    text = f"OOM command not allowed: database {db} would exceed its limit of {limit} bytes"
    return leader, ErrorReply(text)


@pytest.mark.parametrize("form", FORMS)
def test_a_write_that_adds_data_is_refused_in_every_form(form):
    leader, full = at_limit()
    lines = ("SET new v", "SET k longer", "HSET h c 3", "RPUSH q d", "COPY k j", "XADD s * f v")
    requests = [FORMS[form](leader, line) for line in lines]
    before = leader.store.status.databases, leader.store.revision
    for line, result in zip(lines, leader.take(*requests), strict=True):
        assert full.message in str(result), line
    assert (leader.store.status.databases, leader.store.revision) == before


@pytest.mark.parametrize("form", FORMS)
def test_a_full_database_can_be_changed_drained_and_given_deadlines(form):
    leader, _ = at_limit()
    lines = (
        *("EXPIRE h 99", "XREADGROUP GROUP g c STREAMS s >", "LMOVE q busy LEFT LEFT", "SET k w"),
        *("XACK s g 1-1", "LPOP q", "MOVE k 5", "MOVE z 6", "DEL h", "FLUSHDB"),
    )
    assert "Error" not in str(leader.take(*(FORMS[form](leader, line) for line in lines)))


@pytest.mark.parametrize("db", [0, 3])
@pytest.mark.parametrize("wrap", [in_db, script_in, lambda db, line: multi(in_db(db, line))])
def test_no_data_enters_from_another_database(db, wrap):
    leader, full = at_limit(db)
    for line in (f"MOVE others {db}", f"COPY other j DB {db}", f"SWAPDB 5 {db}"):
        assert full.message in str(leader.take(wrap(5, line))), line
    (payload,) = leader.take(in_db(5, "DUMP others"))
    assert leader.take(command("RESTORE", prefix_of(db) + b"j", 0, payload)) == [full]
    assert "Error" not in str(leader.take(wrap(5, "SET more v"), wrap(db, "COPY k j DB 5")))


def test_the_limit_stays_with_the_number_when_databases_are_swapped():
    leader, _ = at_limit(3)
    size = size_of(leader.store, 3)
    assert leader.take(command("SWAPDB", 3, 4)) == [OK]
    assert leader.store.status.databases[:2] == (
        DatabaseStatus(db=3, used_bytes=0, bytes_max=size),
        DatabaseStatus(db=4, used_bytes=size),
    )


@pytest.mark.parametrize("db", [0, 3])
def test_a_run_of_sets_stops_at_the_limit_alone(db):
    store = store_at(9)
    lines = ("SET a 12", "SET b 12", "SET c 12", "SET a 123", "SET a 1", "SET b 123", "SET a 1")
    limit = 2 * (293 + len(prefix_of(db)))
    results = apply(store, [(LIMIT, db, limit), *(in_db(db, line) for line in lines)])
    assert [one == OK for one in results[1:]] == [True, True, False, False, True, True, True]
    assert apply(store, [in_db(5, "SET a 1")] * 3) == [OK] * 3
    assert size_of(store, db) == limit
    check_invariants(store)


def test_a_run_of_sets_in_several_databases_does_what_single_commands_do():
    dice, together, singly = random.Random(0), store_at(9), store_at(9)
    commands = [(LIMIT, 0, 1500), (LIMIT, 15, 1200)] + [
        in_db(dice.choice(DBS), f"SET k{dice.randrange(5)} {'x' * dice.choice([1, 1, 200])}")
        for _ in range(300)
    ]
    results = apply(together, commands)
    assert results == [apply(singly, [one])[0] for one in commands]
    assert len(set(map(str, results))) == 3
    assert together.status.databases == singly.status.databases
    check_invariants(together)


def test_a_chunked_command_is_refused():
    leader, full = at_limit()
    part = (int(Opcode.PART), 1, 0, *in_db(0, "SET new v"))
    assert apply(leader.store, [part, (int(Opcode.WHOLE), 1, 1)])[1] == full


def test_a_transaction_counts_as_a_whole_and_is_undone_in_all_databases():
    leader, full = at_limit(3)
    (refused,) = leader.take(multi(in_db(5, "DEL other"), in_db(3, "SET new v")))
    assert refused.message.endswith(full.message)
    assert leader.take(in_db(5, "GET other")) == [b"v"]
    assert leader.take(multi(in_db(3, "SET j v"), in_db(3, "DEL k"))) == [[OK, 1]]


def test_consumers_drain_a_database_that_is_far_above_a_new_limit_but_cannot_fill_it():
    store, take = store_at(9), in_db(0, "LMOVE q busy LEFT LEFT")
    apply(store, [command("SET", "big", bytes(3 * MIB)), in_db(0, "RPUSH q a b c")])
    assert apply(store, [(LIMIT, 0, 1024), take]) == [OK, b"a"]

    def hoard(key):
        return multi(in_db(0, "SREM none x"), command("SET", key, bytes(3 * MIB // 2)))

    # Setting the limit again grants no second allowance.
    results = apply(reload(store), [hoard("a"), (LIMIT, 0, 1024), hoard("b")])
    assert ["OOM" in str(one) for one in results] == [False, False, True]


def test_a_returned_element_needs_no_room():
    store = store_at(9)
    apply(store, [command("RPUSH", "q", bytes(3 * MIB))])
    ((popped, origin),) = apply(store, [(int(Opcode.POP_TRACED), *in_db(0, "BLPOP q 0"))])
    results = apply(store, [(LIMIT, 0, 1024), return_command(origin, popped), in_db(0, "LLEN q")])
    assert results == [OK, 1, 1]


def test_the_keys_of_a_cache_count_and_only_their_rule_evicts_them():
    leader, full = at_limit(3)
    leader.take((int(Opcode.CACHE_ADD), 3, b"k", MIB))
    assert leader.take(in_db(3, "SET k2 v")) == [full]
    key = prefix_of(3) + b"k"
    eviction = (int(Opcode.EVICT), key, leader.store.held(key)[3])
    assert leader.take(eviction, in_db(3, "SET j v")) == [1, OK]


def test_a_refusal_of_the_dry_run_holds_although_apply_has_expired_more():
    leader = leader_at()
    apply(leader.store, [in_db(0, f"SET old:{n} v PX 1") for n in range(514)], at_ms=1000)
    store, stamp = leader.store, (5000, 5000, 0)
    apply(store, [(LIMIT, 0, 600)])
    write, read = in_db(0, "SET new v"), script_in(0, "EXISTS new")
    refused, seen = apply_scripts(store, leader.scripts, stamp, [write, read])
    assert ("OOM" in str(refused), seen, store.held(b"new")) == (True, 0, None)


def test_no_script_follows_a_write_that_only_an_expired_key_has_made_room_for():
    store = store_at(9)
    apply(store, [*(in_db(0, f"SET old:{n:03} v PX 1") for n in range(600)), (LIMIT, 0, 1)])
    dry_run = store.start_dry_run(scripting(), (5000, 5000, 0), store.cluster_version)
    performed = dry_run.perform(in_db(0, "SET old:599 v"))
    dry_run.close()
    assert (performed.command[0], performed.size > 1 << 30) == (Opcode.SET, True)


def test_a_limit_is_shown_and_removed():
    leader, full = at_limit(3)
    size, write = size_of(leader.store, 3), in_db(3, "SET new v")
    assert leader.take((LIMIT, 3), (LIMIT, 4), write) == [size, 0, full]
    assert leader.take((LIMIT, 3, 0), (LIMIT, 3), write) == [OK, 0, OK]
    assert b"database_limits" not in snapshot_bytes(leader.store)


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    store, commands = store_at(9), [in_db(3, "SET k v"), (LIMIT, 3, 100), (LIMIT, 0, 1 << 40)]
    entry = encode_batch(0, 0, 0, [*commands, (LIMIT, 3)])
    assert entry == (GOLDEN / "kv/batch-2-database-limits.bin").read_bytes()
    assert store.apply(store.applied_index + 1, entry) == [OK, OK, OK, 100]
    image = (GOLDEN / "kv/image-5-database-limits.bin").read_bytes()
    assert snapshot_bytes(store) == image
    assert load_snapshot(image).dataset.database_limits == {0: (1 << 40, 1 << 40), 3: (100, 301)}


@pytest.mark.parametrize(("level", "db", "size"), [(8, 3, 1), (9, 16, 1), (9, 3, 0)])
def test_a_snapshot_with_an_impossible_limit_is_refused(level, db, size):
    store = store_at(level)
    store.dataset.set_database_limits({db: DatabaseLimit(size, size)})
    with pytest.raises(ProtocolError, match="limit"):
        reload(store)


@pytest.mark.parametrize(
    "logged",
    [(LIMIT,), (LIMIT, 16, 1), (LIMIT, 0, -1), (LIMIT, 0, b"1"), multi((LIMIT, 0, 1))],
)
def test_an_invalid_entry_changes_nothing(logged):
    store = store_at(9)
    assert (apply(store, [logged]), store.dataset.database_limits) == ([INTERNAL_ERROR], {})


@pytest.mark.parametrize("words", ["16 1mb", "x", "1 -1", "1 5", "1 2000tb", "1 lots", "1 1mb 2"])
def test_an_invalid_request_is_refused(words):
    with pytest.raises(CommandError, match=r"^ERR"):
        parse_raft_dblimit(f"RAFT DBLIMIT {words}".encode().split(), Limits())


def test_reserved_names_of_old_releases_count_in_database_0():
    store = store_at(9)
    apply(store, [(int(Opcode.SET), MARK + end, b"") for end in (b"", b"\x00", b"\x80", b"\xff")])
    assert store.status.databases == (DatabaseStatus(db=0, used_bytes=store.dataset.used),)


RANDOM_LINES = (
    *("SET _ #", "SET _ #", "SET _ # PX 30", "APPEND _ #", "MSET _ # a #", "SETBIT _ 9000 1"),
    *("HSET _ # #", "HPEXPIRE _ 20 FIELDS 1 x", "HDEL _ x", "SADD _ #", "SPOP _", "RPUSH _ # #"),
    *("LPOP _", "ZADD _ 1 #", "XADD _ MAXLEN 3 * f #", "JSON.SET _ $ [1,2]", "PFADD _ #"),
    *("PEXPIRE _ 40", "PERSIST _", "RENAME _ renamed", "DEL _", "UNLINK _", "MOVE _ @"),
    "COPY _ copy DB @ REPLACE",
)
RARE_LINES = ("SWAPDB 1 @", "SWAPDB 0 @", "FLUSHDB", "FLUSHDB", "FLUSHALL")
DBS = (0, 1, 15)
SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))]


def random_line(dice, db):
    line = dice.choice(RARE_LINES if dice.random() < 0.03 else RANDOM_LINES)
    other = dice.choice([one for one in DBS if one != db])
    line = line.replace("_", f"k{dice.randrange(8)}").replace("@", str(other))
    return line.replace("#", "x" * dice.choice([1, 1, 7, 300]))


def random_command(dice):
    db, kind = dice.choice(DBS), dice.random()
    if kind < 0.03:
        return (LIMIT, db, dice.choice([0, 1, 2000, 4000]))
    if kind < 0.7:
        return plain(db, random_line(dice, db))
    if kind < 0.8:
        return script_in(db, random_line(dice, db))
    inner = [plain(db, random_line(dice, db)) for _ in range(4)]
    if kind < 0.85:
        # This fails unexpectedly after the others, which are rolled back.
        inner.append((int(Opcode.SET), b"k", None))
    return multi(*inner) if kind < 0.95 else (int(Opcode.TXN), 0, *counted(inner), 0)


def plain(db, line):
    return (*command(line), db) if line == "FLUSHDB" else in_db(db, line)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_sizes_add_up_after_random_commands(monkeypatch, seed):
    if seed % 2:
        # Flush small databases in the ways that are meant for large ones.
        monkeypatch.setattr(flushing, "NAMED_MAX", 3)
    dice, leader, errors = random.Random(seed), leader_at(), ""
    for _ in range(60):
        leader.now_ms += dice.choice([1, 10, 50])
        # `take` compares each database's size with its keys.
        errors += str(leader.take(*(random_command(dice) for _ in range(12))))
        if dice.random() < 0.3:
            leader.store.free_slice()
            leader.follower = reload(leader.store)
        shown = leader.store.status.databases
        assert shown == leader.follower.status.databases
        assert sum(one.used_bytes for one in shown) == leader.store.dataset.used
    assert "would exceed its limit" in errors
