"""Above the ceiling, whatever adds data is undone, and whatever takes data goes on."""

import pytest

from raftkv.kv.catalog.opcodes import OK, OUT_OF_MEMORY, ErrorReply, Opcode
from tests.support.kv.commands import command, grant, multi, parsed
from tests.support.kv.driver import apply, apply_scripts, reload, scripting
from tests.support.kv.forms import CALL, FORMS, ONCE, gateway_session
from tests.support.kv.leader import MIB, leader_at

FULL = ErrorReply(OUT_OF_MEMORY)
LIMIT = int(Opcode.LIMIT_MEMORY)
DATA = (
    *("SET k v", "SET timed v EX 99", "HSET h a 1 b 2", "SADD set a b", "RPUSH q a b c"),
    *("ZADD z 1 a 2 b", "XADD s 1-1 f v", "XADD s 1-2 f v", "XGROUP CREATE s g 0"),
    "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
)


def at_ceiling(*commands, capacity=1, room=0):
    leader = leader_at()
    leader.take(*map(parsed, DATA), *commands)
    assert leader.take((LIMIT, capacity, leader.store.dataset.used + room)) == [OK]
    return leader


GROWING = (
    *("EXPIRE k 99", "GETEX k EX 99", "HEXPIRE h 99 FIELDS 1 a", "RENAME k longer", "MOVE k 3"),
    "SMOVE set other a",
)
NOT_GROWING = (
    *("GETDEL k", "DEL h", "LPOP q", "ZPOPMIN z", "SPOP set", "LTRIM q 0 0", "XTRIM s MAXLEN 0"),
    *("XACK s g 1-1", "EXPIRE timed 500", "EXPIRE k 0", "RENAME k j", "HDEL h a", "FLUSHALL"),
)


@pytest.mark.parametrize("form", FORMS)
def test_growing_write_is_rolled_back_at_the_ceiling(form):
    leader = at_ceiling()
    before = leader.store.dataset.used, leader.store.revision
    requests = [FORMS[form](leader, line) for line in GROWING]
    for line, result in zip(GROWING, leader.take(*requests), strict=True):
        assert "OOM command not allowed" in str(result), line
    assert (leader.store.dataset.used, leader.store.revision) == before


@pytest.mark.parametrize("form", FORMS)
def test_write_that_adds_no_data_succeeds_at_the_ceiling(form):
    leader = at_ceiling()
    # A consumer has gone above the ceiling, and none of these commands gets back below it.
    leader.take(parsed(f"XREADGROUP GROUP g {'c' * 1000} STREAMS s >"))
    stamp = (leader.now_ms, leader.now_ms, 0)
    for request in [FORMS[form](leader, line) for line in NOT_GROWING]:
        dry_run = leader.store.start_dry_run(leader.scripts, stamp, leader.store.cluster_version)
        performed = dry_run.perform(request)
        dry_run.close()
        results = apply(reload(leader.store), [performed.command], at_ms=leader.now_ms)
        assert "Error" not in str([performed.result, results]), request


def test_apply_refuses_without_a_dry_run_and_in_the_middle_of_an_entry():
    store = at_ceiling(room=200).store
    lines = ("EXPIRE k 9", "EXPIRE h 9", "PERSIST k", "EXPIRE h 9")
    assert apply(store, [*map(parsed, lines)]) == [1, FULL, 1, 1]


@pytest.mark.parametrize("key", ["k", "new"])
def test_below_the_capacity_a_value_must_still_fit(key):
    store = at_ceiling(capacity=MIB, room=1000).store
    small, large = command("SET", "k", "w"), command("SET", key, bytes(2000))
    assert apply(store, [small, large, small, small]) == [OK, FULL, OK, OK]
    part = (int(Opcode.PART), 1, 0, *large)
    assert apply(store, [part, (int(Opcode.WHOLE), 1, 1)])[1] == FULL
    assert (store.status.has_incomplete_command, store.execute(parsed("GET k"))) == (False, b"w")


def test_a_transaction_counts_as_a_whole():
    leader = at_ceiling()
    assert leader.take(multi(parsed("EXPIRE h 9"), parsed("DEL k"))) == [[1, 1]]


def test_a_script_that_fails_after_adding_data_is_undone():
    leader = at_ceiling()
    assert leader.run("redis.call('expire', 'k', 9) error('late')") == FULL
    assert leader.take(parsed("TTL k")) == [-1]


def test_a_resent_write_gets_its_saved_result():
    leader = at_ceiling(room=112)
    session = gateway_session(leader)
    first, second = ((ONCE, session, n, 1, *parsed(f"EXPIRE {' kh'[n]} 9")) for n in (1, 2))
    assert leader.take(first, second, first, parsed("DEL q"), second) == [1, FULL, 1, 1, FULL]


@pytest.mark.parametrize("wrap", [lambda one: one, multi])
def test_a_worker_may_note_the_job_that_it_takes(wrap):
    take = "redis.call('sadd', 'active', redis.call('lpop', 'q')) return 7"
    leader = at_ceiling()
    assert leader.take(wrap(command("EVAL", take, 0))) in ([7], [[7]])
    assert leader.store.dataset.used > leader.store.dataset.stored_ceiling
    greedy = "redis.call('lpop', 'q') redis.call('setrange', 'big', 3000000, 'x')"
    assert "OOM" in str(leader.take(wrap(command("EVAL", greedy, 0))))
    assert leader.take(parsed("LLEN q")) == [2]


def test_only_a_consumer_that_acknowledges_goes_on():
    entries = [parsed(f"XADD jobs 1-{n} f v") for n in range(1, 301)]
    store = at_ceiling(*entries, *(parsed(f"XGROUP CREATE jobs {g} 0") for g in "ab")).store
    lazy, eager = (parsed(f"XREADGROUP GROUP {g} c COUNT 50 STREAMS jobs >") for g in "ab")
    assert [one == FULL for one in apply(store, [lazy] * 5)] == [False] * 3 + [True] * 2
    # The leader finds less and less room.
    apply(store, [(LIMIT, 1, 1)])
    for _ in range(6):
        ((_, read),) = apply(store, [eager])
        assert apply(store, [command("XACK", "jobs", "b", *(one[0] for one in read))]) == [50]


def with_backlog(count):
    store = at_ceiling(parsed("XGROUP CREATE jobs g 0 MKSTREAM")).store
    apply(store, [(LIMIT, 0), *[command("XADD", "jobs", "1-*", "f", "v")] * count, (LIMIT, 1, 1)])
    return store


@pytest.mark.slow
@pytest.mark.parametrize("form", ["plain", "multi", "script", "script in multi"])
@pytest.mark.parametrize("options", ["COUNT 1200", "COUNT 1200 CLAIM 99999", ""])
def test_a_consumer_gets_any_batch_that_fits_but_no_second_one(form, options):
    store = with_backlog(1300)
    read = FORMS[form](None, f"XREADGROUP GROUP g c {options} STREAMS jobs >")
    ack = command("XACK", "jobs", "g", *(f"1-{n}" for n in range(1200)))

    def is_served():
        return "OOM" not in str(apply_scripts(store, scripting(), (1000, 1000, 0), [read]))

    assert is_served()
    assert not options or not is_served()
    assert apply(store, [ack]) == [1200]
    assert is_served()


@pytest.mark.slow
def test_a_batch_beyond_the_allowance_needs_a_lower_count():
    store = with_backlog(10_000)
    whole, part = (parsed(f"XREADGROUP GROUP g c COUNT {n} STREAMS jobs >") for n in (0, 9000))
    refused, (_, read) = apply(store, [whole, part])
    assert (refused, len(read)) == (FULL, 9000)


def test_a_transaction_does_not_hide_reads_without_acknowledgements():
    store = with_backlog(300)
    read = parsed("XREADGROUP GROUP g c COUNT 100 STREAMS jobs >")
    results = apply(store, [multi(read, read, read), multi(read, read)])
    assert ["OOM" in str(one) for one in results] == [True, False]


def test_a_falling_ceiling_stops_at_the_data_and_never_follows_it_up():
    leader = at_ceiling(room=MIB)
    used = leader.store.dataset.used
    leader.take((LIMIT, 1, 1), parsed("XREADGROUP GROUP g c STREAMS s >"), (LIMIT, 1, 1))
    assert leader.store.dataset.used > leader.store.dataset.stored_ceiling == used


def test_no_script_follows_a_command_that_only_an_expired_key_has_made_room_for():
    store = at_ceiling(*(parsed(f"SET old:{n:03} v PX 1") for n in range(600))).store
    dry_run = store.start_dry_run(scripting(), (5000, 5000, 0), store.cluster_version)
    store._keyspace.dataset.set_capacity(1, 1)
    performed = dry_run.perform(parsed("RENAME k old:599"))
    dry_run.close()
    assert (performed.command[0], performed.size > 1 << 30) == (Opcode.RENAME, True)


def test_scripts_fill_no_memory_beside_the_dataset():
    leader = at_ceiling()
    long = "--" + "x" * MIB + "\nreturn redis.call('del', 'k')"
    assert leader.take(command("SCRIPT", "LOAD", long)) == [FULL]
    assert (leader.run(long), leader.store.scripts.size) == (1, 0)
    assert leader.take(command("SCRIPT", "LOAD", CALL)) != [FULL]
    leader.take((LIMIT, MIB, MIB))
    library = f"#!lua name=a\n--{'x' * MIB}\nredis.register_function('f', function() end)"
    assert leader.take(command("FUNCTION", "LOAD", library)) == [FULL]
    assert not leader.store.scripts.libraries


def test_leases_fill_no_memory_beside_the_dataset():
    store = at_ceiling().store
    results = apply(store, [(*grant(n)[:3], 9999) for n in range(1, 2100)])
    assert results[2096:] == [2097, FULL, FULL]
    others = [(int(Opcode.LEASE_ATTACH), 1, 9, b"k"), (int(Opcode.LEASE_KEEPALIVE), 1)]
    assert apply(store, others) == [FULL, 1000]
