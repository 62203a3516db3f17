"""One log entry holds a bounded amount of memory, and scripts stay atomic at `maxmemory`."""

from __future__ import annotations

import hashlib
import tracemalloc

import pytest

from raftkv.config.schema import Limits
from raftkv.kv import store as store_module
from raftkv.kv.apply import transactions
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.lua.dry_run import DryRun
from raftkv.kv.state.history import history
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.entry_memory import TOO_MUCH_RETURNED
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, check_invariants, rehearsed, scripting, snapshot_bytes
from tests.support.kv.leader import MIB, Leader, leader_at
from tests.support.planted import assert_catches

BITMAP = command("SETBIT", "b", 8 * MIB - 1, 1)
LONG = "local long = string.rep('x', 1e7) local t = {} "


def setbits(count):
    return [command("SETBIT", "b", position, 1) for position in range(count)]


def peak_mib(action):
    """Return an action's peak memory use and its result."""
    tracemalloc.start()
    try:
        result = action()
        return tracemalloc.get_traced_memory()[1] // MIB, result
    finally:
        tracemalloc.stop()


def run_alone(leader, commands):
    """Dry-run and apply on the leader only."""
    logged, answers = rehearsed(leader.store, leader.scripts, (1000, 1000, 0), commands)
    results = apply(leader.store, logged, at_ms=1000)
    return [answers.get(place, result) for place, result in enumerate(results)]


COPIES = {
    "SETBIT": setbits(250),
    "APPEND": [command("APPEND", "b", "x")] * 250,
    "BITOP and DEL": [command("BITOP", "NOT", "c", "b"), command("DEL", "c")] * 250,
    "SETBIT and FLUSHALL": [BITMAP, command("FLUSHALL")] * 250,
    "transaction": [multi(*setbits(250))],
    "script": [command("EVAL", "for i=1,250 do redis.call('setbit','b',i,1) end", 0)],
    "scripts in a transaction": [
        multi(*[command("EVAL", "redis.call('append','b','x')", 0)] * 250)
    ],
    "results of a script's writes": [
        command(
            "EVAL",
            f"for i=1,250 do redis.call('setbit','b',{8 * MIB},1) redis.call('getdel','b') end",
            0,
        )
    ],
}


@pytest.mark.parametrize(
    ("name", "level"),
    [
        pytest.param(name, level, marks=() if (name, level) == ("SETBIT", 4) else pytest.mark.slow)
        for name in COPIES
        for level in (cluster_version.VERSION_3, cluster_version.NEWEST)
        # Before cluster version 4, they are in the state hash.
        if (name, level) != ("results of a script's writes", cluster_version.VERSION_3)
    ],
)
def test_copies_of_a_long_string_do_not_pile_up(name, level):
    leader = leader_at(level)
    apply(leader.store, [BITMAP], at_ms=1000)
    commands = COPIES[name]
    run = run_alone if "script" in name else lambda one, all_: apply(one.store, all_, at_ms=1000)
    peak, results = peak_mib(lambda: run(leader, commands))
    assert not any(type(result) is ErrorReply for result in results)
    assert peak < 150
    check_invariants(leader.store)


@pytest.mark.slow
def test_a_replay_frees_what_its_entries_drop():
    store = leader_at().store
    apply(store, [BITMAP], at_ms=1000)
    peak, _ = peak_mib(lambda: [apply(store, [one], at_ms=1000) for one in setbits(250)])
    assert peak < 150


@pytest.mark.slow
def test_a_transaction_keeps_only_two_versions_of_a_collection():
    store = leader_at().store
    apply(store, [command("SADD", "s", *range(5000))], at_ms=1000)
    peak, _ = peak_mib(lambda: apply(store, [multi(*[command("SUNIONSTORE", "d", "s", "s")] * 50)]))
    assert len(store._keyspace.lazy_free.nodes) < 45
    assert peak < 20


@pytest.mark.parametrize("tail", [[], [(int(Opcode.HISTORY),)], [command("FLUSHALL"), BITMAP]])
def test_an_old_entry_ends_as_if_nothing_had_been_trimmed_early(tail, monkeypatch):
    def outcome():
        store = leader_at(cluster_version.VERSION_3).store
        results = apply(store, [BITMAP, *setbits(27), *tail], at_ms=1000)
        # A digest, because pytest takes hours to explain a difference between megabytes.
        return results, store.state_hash, hashlib.sha256(snapshot_bytes(store)).hexdigest()

    trimmed = outcome()
    monkeypatch.setattr(history.History, "enforce_early", lambda _self: None)
    assert trimmed == outcome()


def test_a_key_made_and_removed_by_a_transaction_leaves_no_event():
    store = leader_at().store
    before = store.revision
    long_copies = [command("SETBIT", "b", 8 * 9 * MIB, 1), command("DEL", "b")] * 2
    apply(store, [multi(*long_copies)], at_ms=1000)
    assert store.history.events(before, 10) == []
    keyspace = store._keyspace
    keyspace.undo.records.append((b"gone", None, 0, None))
    keyspace.record()
    assert store.history.events(before, 10) == []


@pytest.mark.slow
def test_long_results_are_refused_once_an_entry_has_copied_too_much():
    leader = leader_at()
    pairs = [one for _ in range(250) for one in (BITMAP, command("GETDEL", "b"))]
    peak, results = peak_mib(lambda: apply(leader.store, [*pairs, command("INCR", "n")]))
    assert peak < 230
    assert results[1] == bytes(MIB - 1) + b"\x01"
    assert results[-2:] == [ErrorReply(TOO_MUCH_RETURNED), 1]
    # The refused GETDEL deleted nothing.
    assert leader.store.execute(command("STRLEN", "b")) == MIB


@pytest.mark.slow
def test_a_transaction_with_too_many_long_results_is_undone():
    leader = leader_at()
    leader.take(BITMAP)
    pairs = [one for write in setbits(140) for one in (write, command("GET", "b"))]
    (error,) = leader.take(multi(*pairs))
    assert error.message.startswith("EXECABORT")
    assert leader.follower.execute(command("BITCOUNT", "b")) == 1


@pytest.mark.slow
def test_before_level_4_long_results_are_returned():
    store = leader_at(cluster_version.VERSION_3).store
    results = apply(store, [BITMAP, command("GETDEL", "b")] * 140, at_ms=1000)
    assert type(results[-1]) is bytes


def test_reading_many_long_values_beside_writes_is_no_copy():
    store = leader_at().store
    apply(store, [BITMAP], at_ms=1000)
    results = apply(store, [command("SET", "k", "v"), command("GET", "b")] * 500, at_ms=1000)
    assert len(results[-1]) == MIB


@pytest.mark.slow
def test_many_results_are_hashed_in_pieces():
    store = leader_at().store
    apply(store, [command("SET", "k", "x" * 500)], at_ms=1000)
    peak, _ = peak_mib(lambda: apply(store, [multi(command("MGET", *["k"] * 50_000))]))
    assert peak < 15


FAR = [command("SETBIT", f"far{number}", 8 * 16 * MIB, 1) for number in range(40)]
FAR_SCRIPT = f"for i=1,40 do redis.call('setbit','far'..i,{8 * 16 * MIB},1) end"


@pytest.mark.slow
@pytest.mark.parametrize(
    "request_",
    [
        multi(*FAR),
        multi(*(one for far in FAR for one in (far, command("FLUSHALL")))),
        command("EVAL", FAR_SCRIPT, 0),
        command("EVAL", f"pcall(function() {FAR_SCRIPT} end)", 0),
        multi(*[command("EVAL", f"redis.call('setbit',ARGV[1],{8 * 16 * MIB},1)", 0, n)
                for n in range(40)], *FAR),
    ],
    ids=["transaction", "with flushes", "script", "script that catches", "both"],
)  # fmt: skip
def test_nothing_atomic_overshoots_maxmemory_without_limit(request_):
    leader = leader_at(maxmemory=MIB)
    leader.take(command("SET", "k", "v"))
    peak, (error,) = peak_mib(lambda: run_alone(leader, [request_]))
    assert "OOM" in error.message
    assert peak < 150
    assert leader.store.execute(command("KEYS", "*")) == [b"k"]
    check_invariants(leader.store)


@pytest.mark.parametrize(
    "script",
    [
        LONG + "for i=1,100 do t[i]=long end return t",
        LONG + "for i=1,100 do t[i]={ok=long} end return t",
        LONG + "for i=1,50 do t={t,long,long,long} end return t",
        LONG + "for i=1,100 do t[i]=long end return redis.call('exists',unpack(t))",
    ],
    ids=["list", "status", "nested", "arguments"],
)
def test_a_string_that_lua_holds_once_is_not_copied_without_limit(script):
    store = leader_at().store
    peak, error = peak_mib(lambda: store.execute(command("EVAL_RO", script, 0)))
    assert error.message.endswith("nothing of it was done")
    assert peak < 100


@pytest.mark.slow
def test_the_replies_of_pipelined_scripts_count_together():
    leader = leader_at()
    script = LONG + "redis.call('exists','k') return long"
    for results in (
        leader.store.execute_all([command("EVAL_RO", script, 0)] * 8),
        leader.take(*[command("EVAL", script, 0)] * 8),
    ):
        assert [type(result) for result in results] == [bytes] * 6 + [ErrorReply] * 2
        assert "limits.output_buffer_bytes_max" in results[-1].message


def test_a_script_whose_reply_is_too_large_changes_nothing():
    leader = Leader(scripting(Limits(command_memory_bytes_max=80_000_000)))
    error = leader.run(LONG + "redis.call('set','k',1) for i=1,9 do t[i]=long end return t")
    assert "limits.command_memory_bytes_max" in error.message
    assert leader.get("k") is None


@pytest.mark.slow
def test_only_the_first_script_of_a_pipeline_that_writes_may_exceed_the_output_buffer():
    reply = "for i=1,9 do t[i]=long end return t"
    reads, writes = (
        command("EVAL", LONG + one + reply, 0) for one in ("", "redis.call('incr','n') ")
    )
    leader = leader_at()
    refused, answered, late = leader.take(reads, writes, writes)
    assert list(map(len, answered)) == [10**7] * 9
    assert all("limits.output_buffer_bytes_max" in one.message for one in (refused, late))
    assert leader.get("n") == b"1"


def test_bytes_published_by_a_script_are_limited():
    error = leader_at().run(LONG + "for i=1,100 do redis.call('publish','c',long) end")
    assert "publishes more than" in error.message


@pytest.mark.parametrize(
    ("version", "limit"), [(8, "limits.request_bytes_max"), (9, "limits.command_memory_bytes_max")]
)
def test_the_scripts_of_a_transaction_share_one_limit(version, limit):
    leader = Leader(scripting(Limits(command_memory_bytes_max=64 * MIB)), version)
    script = command("EVAL", "redis.call('incr','n') return string.rep('x', 1e6)", 0)
    commands = [multi(*[script] * 70)]
    logged, _ = rehearsed(leader.store, leader.scripts, (1000, 1000, 0), commands, version)
    assert len(encode_batch(0, 0, 0, logged)) < 1000
    (error,) = apply(leader.store, logged, at_ms=1000)
    assert error.message.startswith("EXECABORT")
    assert limit in error.message
    assert leader.store.execute(command("GET", "n")) is None


# ------------------------------------------------------------ scripts at maxmemory

MOVE = "local j = redis.call('lpop','wait') redis.call('rpush','active',j) return j"


def full():
    leader = leader_at(maxmemory=1000)
    leader.take(command("RPUSH", "wait", "job", "x" * 2000))
    assert leader.store.dataset_is_full
    return leader


def lists(leader):
    return [leader.follower.execute(command("LLEN", key)) for key in ("wait", "active")]


@pytest.mark.parametrize("wrap", [lambda one: one, multi], ids=["alone", "in a transaction"])
@pytest.mark.parametrize("first_line", ["", "#!lua flags=allow-oom\n"])
def test_a_script_that_has_written_goes_on(wrap, first_line):
    leader = full()
    (result,) = leader.take(wrap(command("EVAL", first_line + MOVE, 0)))
    assert result in (b"job", [b"job"])
    assert lists(leader) == [1, 1]


def test_the_single_effect_of_a_script_is_not_refused_when_it_is_applied():
    leader = full()
    assert leader.run("redis.call('del','none') return redis.call('rpush','active','j')") == 1
    assert lists(leader) == [2, 1]


def test_the_first_write_of_a_script_is_refused():
    leader = full()
    assert leader.run("redis.call('rpush','active','j')").message.startswith(OUT_OF_MEMORY)
    assert lists(leader) == [2, 0]


def test_a_script_with_flags_is_refused_before_it_starts():
    leader = full()
    assert leader.run("#!lua\n" + MOVE) == ErrorReply(OUT_OF_MEMORY)
    assert leader.run("#!lua flags=no-writes\nreturn redis.call('llen','wait')") == 2
    assert len(leader.take(command("SCRIPT", "LOAD", "#!lua\nreturn 1"))[0]) == 40


def test_a_function_needs_allow_oom():
    leader = leader_at()
    body = f"callback=function() {MOVE} end"
    library = (
        f"#!lua name=jobs\nredis.register_function{{function_name='plain',{body}}}\n"
        f"redis.register_function{{function_name='allowed',flags={{'allow-oom'}},{body}}}"
    )
    leader.take(command("FUNCTION", "LOAD", library), command("RPUSH", "wait", "job", "next"))
    leader.take((int(Opcode.LIMIT_DATASET), 1))
    results = leader.take(command("FCALL", "plain", 0), command("FCALL", "allowed", 0))
    assert results == [ErrorReply(OUT_OF_MEMORY), b"job"]
    assert lists(leader) == [1, 1]


def test_oom_in_the_dry_run_stands_although_apply_expires_more_keys():
    leader = leader_at()
    leader.take(*(command("SET", f"k{number}", "v", "PX", 10) for number in range(514)))
    leader.take((int(Opcode.LIMIT_DATASET), 500))
    leader.now_ms += 100
    refused, seen = leader.take(
        command("SET", "x", "1"), command("EVAL", "return redis.call('exists','x')", 0)
    )
    assert (refused, seen) == (ErrorReply(OUT_OF_MEMORY), 0)
    assert leader.get("x") is None


def test_an_error_that_a_script_makes_up_does_not_drop_its_changes():
    leader = leader_at()
    (session,) = leader.take((int(Opcode.SESSION_OPEN), 60_000))
    script = f"redis.call('set','k','v') return redis.error_reply([[{OUT_OF_MEMORY}]])"
    leader.take((int(Opcode.ONCE), session, 1, 1, *command("EVAL", script, 0)))
    assert leader.get("k") == b"v"


def _record_every_key(self, record=Keyspace.record):
    key, before, _, _ = self.undo.records[0]
    if len(self.undo.records) == 1 and before is None and self.held(key) is None:
        self.history.add(self.revision, history.DELETE, key, None, None)
    record(self)


def _refusable(keyspace, words):
    transactions._check_room(keyspace, transactions.commands_inside(words))
    return transactions.apply_script_effects(keyspace, words)


def _old_entry():
    with pytest.MonkeyPatch.context() as patch:
        test_an_old_entry_ends_as_if_nothing_had_been_trimmed_early([(int(Opcode.HISTORY),)], patch)


PLANTED = {
    "trims before a look": (_old_entry, store_module, "after_last_history_read", lambda _: 0),
    "event of nothing": (
        test_a_key_made_and_removed_by_a_transaction_leaves_no_event,
        Keyspace,
        "record",
        _record_every_key,
    ),
    "effects refused": (
        test_the_single_effect_of_a_script_is_not_refused_when_it_is_applied,
        store_module,
        "_HANDLERS",
        store_module._HANDLERS | {int(Opcode.SCRIPTED): _refusable},
    ),
    "refusal forgotten": (
        test_oom_in_the_dry_run_stands_although_apply_expires_more_keys,
        DryRun,
        "_must_pin",
        lambda *_: False,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(name):
    assert_catches(*PLANTED[name])
