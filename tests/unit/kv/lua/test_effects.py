"""Scripts: what they may do, what the log gets of them, and how they are ended."""

from __future__ import annotations

import itertools
import time

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.state.system.script_cache import EVAL_SCRIPTS_MAX, digest_of
from raftkv.kv.store import KvStore
from raftkv.types import Members, Pairs
from tests.support.kv.commands import LIMITS, command
from tests.support.kv.driver import (
    apply_scripts,
    rehearsed,
    reload,
    scripting,
    snapshot_bytes,
    store_at,
)
from tests.support.kv.leader import Leader


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_the_log_gets_what_a_script_changed_and_nothing_else(leader: Leader) -> None:
    script = """
        redis.call('GET', KEYS[1])
        redis.call('DEL', 'nothing')
        redis.pcall('HSET', KEYS[1], 'f', 'v')
        redis.call('SET', KEYS[1], ARGV[1])
        redis.pcall('HSET', KEYS[1], 'f', 'v')
        return redis.call('INCR', KEYS[1])"""
    leader.take(command("SCRIPT", "LOAD", script), command("SET", "k", "1"))
    stamp = (1000, 1000, 1)
    asked = command("EVALSHA", digest_of(script.encode()), 1, "k", "7")
    [logged], answers = rehearsed(leader.store, leader.scripts, stamp, [asked])
    assert answers == {0: 8}
    effects = (2, 3, Opcode.SET, b"k", b"7", 3, Opcode.INCRBY, b"k", 1)
    assert logged == (Opcode.SCRIPTED, b"\xc0", *effects)
    assert leader.take(asked) == [8]
    assert leader.get("k") == b"8"


def test_all_that_a_script_changes_has_one_revision(leader: Leader) -> None:
    leader.take(command("SET", "a", "1"))
    leader.run("redis.call('SET','a','2') redis.call('SET','b','2') redis.call('DEL','a')")
    assert leader.store.revision == 2
    leader.run("return redis.call('GET','a')")
    assert leader.store.revision == 2


def test_script_sees_earlier_commands_of_its_entry(leader: Leader) -> None:
    results = leader.take(
        command("SET", "k", "1"),
        command("EVAL", "return redis.call('INCR', 'k')", 0),
        command("APPEND", "k", "0"),
        command("EVAL", "redis.call('INCR', 'k') return redis.call('GET', 'k')", 0),
        command("GET", "k"),
    )
    assert results == ["OK", 2, 2, b"21", b"21"]


def test_a_failed_script_keeps_what_it_did_before_as_in_redis(leader: Leader) -> None:
    error = leader.run("redis.call('SET','k','1') redis.call('LPUSH','k','x')")
    assert error.message.startswith("WRONGTYPE Operation against a key")
    assert error.message.endswith(", on @user_script:1.")
    assert leader.get("k") == b"1"


ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "while true do redis.pcall('GET', 'k') end",
    "while true do pcall(redis.call, 'GET', 'k') end",
    "coroutine.wrap(function() while true do end end)()",
    "local t = coroutine.create(function() while true do end end) "
    "while true do coroutine.resume(t) end",
    "return string.find(string.rep('a', 3000), string.rep('a*', 20) .. 'b')",
    "return (string.rep('a', 3000):gsub('.-.-.-.-.-b', 'x'))",
    "for i = 1, 1e9 do string.rep('x', 1000) end",
    "local t = {} for i = 1, 20000 do t[i] = i % 7 end while true do table.sort(t) end",
    "local f = loadstring('while true do end') f()",
    "string.gsub('x', 'x', function() while true do end end)",
]
GREEDY = [
    "local s = 'x' while true do s = s .. s end",
    "local s = 'x' while true do pcall(function() s = s .. s end) end",
    "local t = {} for i = 1, 1e9 do t[i] = {i} end",
    "return string.rep('x', 1e9)",
    "pcall(string.rep, 'x', 1e9) return 1",
]


@pytest.mark.parametrize("script", ENDLESS + GREEDY)
def test_script_over_the_time_or_memory_limit_is_rolled_back(script: str) -> None:
    leader = Leader(Scripting(LIMITS, ScriptClock(lambda: time.thread_time_ns() // 10**6, 50)))
    leader.take(command("SET", "k", "1"))
    begun = time.thread_time()
    error = leader.run(f"redis.call('SET','k','2') redis.call('PUBLISH','c','m') {script}")
    assert time.thread_time() - begun < 5
    assert isinstance(error, ErrorReply)
    assert error.message.endswith("nothing of it was done")
    assert leader.get("k") == b"1"
    assert leader.scripts.messages == []
    # The next one finds nothing of it.
    assert leader.run("return redis.call('INCR', 'k')") == 2


def test_the_time_limit_may_be_reached_at_any_instruction() -> None:
    # The first check of the clock, after 1,000 instructions, finds that the time is up.
    leader = Leader(Scripting(LIMITS, ScriptClock(itertools.count(step=100).__next__, 50)))
    script = "for i = 1, tonumber(ARGV[1]) do end return 1"
    results = [leader.take(command("EVAL", script, 0, loops))[0] for loops in range(950, 1000)]
    assert {result if result == 1 else result.message for result in results} == {
        1,
        "ERR script took longer than 50 ms (timing.script_timeout_ms): nothing of it was done",
    }


def test_a_script_inside_of_a_transaction(leader: Leader) -> None:
    inner = [
        command("SET", "k", "5"),
        command("EVAL", "return redis.call('INCR','k')", 0),
        command("EVAL_RO", "return redis.call('GET','k')", 0),
        command("GET", "k"),
    ]
    counted = [part for one in inner for part in (len(one), *one)]
    revision = leader.store.revision
    assert leader.take((int(Opcode.EXEC), 0, len(inner), *counted)) == [["OK", 6, b"6", b"6"]]
    assert leader.store.revision == revision + 1
    # The watched key has changed: no script runs.
    aborted = (int(Opcode.EXEC), 1, b"k", 99, len(inner), *counted)
    assert leader.take(aborted) == [[]]
    assert leader.get("k") == b"6"


def test_a_numbered_script_is_executed_once(leader: Leader) -> None:
    incr = command("EVAL", "return {redis.call('INCR','k'), 'x'}", 0)
    leader.take((int(Opcode.SESSION_OPEN), 60_000))
    once = (int(Opcode.ONCE), 1, 1, 1, *incr)
    assert leader.take(once, once) == [[1, b"x"], [1, b"x"]]
    assert leader.take(once) == [[1, b"x"]]
    assert leader.take((int(Opcode.OUTCOME), 1, 2)) == [["fenced"]]
    fenced = leader.take((int(Opcode.ONCE), 1, 2, 1, *incr))
    assert fenced == [ErrorReply("NOTAPPLIED fenced")]
    # Closed and used in one entry: the session decides there as it does here.
    closing = leader.take((int(Opcode.SESSION_CLOSE), 1), (int(Opcode.ONCE), 1, 3, 1, *incr))
    assert closing[1] == ErrorReply("UNKNOWN session expired")
    assert leader.get("k") == b"1"


def test_a_result_that_a_session_cannot_keep_undoes_its_script(leader: Leader) -> None:
    large = command("EVAL", "redis.call('SET','k','1') return string.rep('x', 2^21)", 0)
    leader.take((int(Opcode.SESSION_OPEN), 60_000))
    [error] = leader.take((int(Opcode.ONCE), 1, 1, 1, *large))
    assert error.message.startswith("NOTAPPLIED result exceeds")
    assert leader.get("k") is None
    assert leader.run("redis.call('SET','k','1') return #string.rep('x', 2^21)") == 2**21


@pytest.mark.slow
def test_script_cache_survives_a_snapshot_and_evicts_the_oldest_eval(leader: Leader) -> None:
    loaded = b"return 'loaded'"
    leader.take(command("SCRIPT", "LOAD", loaded))
    for number in range(EVAL_SCRIPTS_MAX + 1):
        leader.take(command("EVAL", f"return {number}", 0))
    digests = [digest_of(one) for one in (loaded, b"return 0", b"return 1", b"return 500")]
    for store in (leader.store, leader.follower, reload(leader.store)):
        assert store.execute(command("SCRIPT", "EXISTS", *digests)) == [1, 0, 1, 1]
    restored = reload(leader.store)
    assert snapshot_bytes(restored) == snapshot_bytes(leader.store)
    leader.take(command("SCRIPT", "FLUSH"))
    assert leader.store.execute(command("SCRIPT", "EXISTS", *digests)) == [0] * 4


def test_time_and_random_seed_come_from_the_log_entry(leader: Leader) -> None:
    leader.now_ms = 1_700_000_000_123
    assert leader.run("return redis.call('TIME')") == [b"1700000000", b"123000"]
    chance = "return {math.random(1000), math.random(1000), math.random(1000)}"
    asked, stamp = [command("EVAL", chance, 0)], (1, 1, 5)
    _, first = rehearsed(leader.store, leader.scripts, stamp, asked)
    _, again = rehearsed(leader.store, leader.scripts, stamp, asked)
    _, other = rehearsed(leader.store, leader.scripts, (1, 1, 6), asked)
    assert first == again != other
    # A random choice that the log repeats is the one that the script saw.
    leader.run("for i = 1, 100 do redis.call('SADD', 's', i) end")
    popped = leader.run("return {redis.call('SPOP','s'), redis.call('SPOP','s')}")
    members = leader.follower.execute(command("SMEMBERS", "s"))
    assert len(members) == 98
    assert not set(popped) & set(members)


def test_a_read_only_script_runs_on_any_store_and_changes_nothing(leader: Leader) -> None:
    leader.take(command("SET", "k", "1"))
    before = snapshot_bytes(leader.store)
    assert leader.store.execute(command("EVAL_RO", "return redis.call('GET','k')", 0)) == b"1"
    refused = leader.store.execute(command("EVAL_RO", "return redis.call('SET','k','2')", 0))
    assert refused.message.startswith("ERR Write commands are not allowed from read-only scripts.")
    assert snapshot_bytes(leader.store) == before
    assert leader.run("#!lua flags=no-writes\nreturn redis.call('SET','k','2')").message.endswith(
        "on @user_script:2."
    )


@pytest.mark.parametrize(
    ("script", "left"),
    [
        ("string.format = nil", None),
        ("rawset(string, 'format', nil)", None),
        ("getmetatable('').__index.format = nil", None),
        ("setmetatable(_G, {__index = function() return 1 end})", None),
        ("table.insert(math, 1)", None),
        ("KEYS = 1", None),
        ("collectgarbage('stop')", None),
    ],
)
def test_nothing_of_a_script_is_left_for_the_next(script: str, left: None, leader: Leader) -> None:
    leader.run(script)
    assert leader.run("return string.format('%d', 7) .. #KEYS .. ('x'):rep(2)") == b"70xx"
    assert "nonexistent global variable 'foo'" in leader.run("return foo").message


@pytest.mark.parametrize(
    "script",
    [
        "return redis.call.__globals__",
        "return redis.call.__class__.__mro__",
        "redis.call.x = 1",
        "return python",
        "return os.execute('true')",
        "return os.getenv('HOME')",
        "return io",
        "return require",
        "return debug",
        "return getmetatable(redis.call).__index",
        "return loadstring('\\27Lua')()",
        "return string.format('%s', redis.call)",
        "local ok, e = pcall(redis.call, 'NOPE') return e.__traceback__.tb_frame",
        "return getfenv",
        "return newproxy",
    ],
)
def test_a_script_that_tries_to_leave_the_sandbox_fails(script: str, leader: Leader) -> None:
    assert isinstance(leader.run(script), ErrorReply)


def test_replies_are_bounded_and_may_hold_themselves(leader: Leader) -> None:
    assert leader.run("local t = {} t[1] = t return t") == ErrorReply("ERR reached lua stack limit")
    many = leader.run("local t = {} for i = 1, 200 do t = {t, t} end return t")
    assert isinstance(many, ErrorReply)
    assert leader.run("local t = {} for i = 1, 1000 do t[i] = i end return t") == [*range(1, 1001)]


def test_kinds_of_replies(leader: Leader) -> None:
    assert leader.run("return {map = {a = 1}}") == Pairs([b"a", 1])
    assert leader.run("return {set = {a = true}}") == Members([b"a"])
    assert leader.run("return {double = 1.5}") == 1.5
    assert leader.run("redis.setresp(3) return {true, false}") == [True, False]
    assert leader.run("return {1, {ok = 'FINE'}, {err = 'X y'}, false, 5.9}") == [
        1, "FINE", ErrorReply("X y"), None, 5
    ]  # fmt: skip


def test_a_script_that_is_in_the_log_runs_on_no_node() -> None:
    store = KvStore()
    store.run_scripts_with(scripting())
    payload = encode_batch(1, 1, 1, [command("EVAL", "return 1", 0)])
    assert store.apply(1, payload) == [ErrorReply("ERR internal error")]


@pytest.mark.parametrize(
    ("version", "limit"),
    [(8, "100000 bytes (limits.request_"), (9, f"{65 << 20} bytes (limits.command_memory_")],
)
def test_a_script_that_changes_too_much_is_undone(version: int, limit: str) -> None:
    limits = Limits(request_bytes_max=100_000, command_memory_bytes_max=65 << 20)
    script = "local s = string.rep('x', 1e6) for i = 1, 1000 do redis.call('SET', i, s) end"
    commands = [command("EVAL", script, 0)]
    logged, answers = rehearsed(store_at(version), scripting(limits), (1, 1, 1), commands, version)
    assert f"changes more than {limit}" in answers[0].message
    assert commands_inside(logged[0]) == []


def test_a_full_store_refuses_what_makes_it_larger(leader: Leader) -> None:
    leader.take(command("SET", "k", "x" * 1000), (int(Opcode.LIMIT_DATASET), 500))
    grows = leader.run("redis.call('GET', 'k') return redis.call('SET', 'a', '1')")
    assert grows.message.startswith("OOM command not allowed")
    assert leader.run("return redis.call('DEL', 'k')") == 1


def test_script_can_follow_an_internal_command_in_its_entry(leader: Leader) -> None:
    for own in ((Opcode.COMPACT, 1, 1, 1), (Opcode.CHECKPOINT,), (Opcode.SET_LEVEL, 3)):
        results = leader.take((int(own[0]), *own[1:]), command("EVAL", "return 1", 0))
        assert results[1] == 1


def test_apply_scripts_returns_the_same_results_as_the_leader(leader: Leader) -> None:
    asked = [command("EVAL", "return redis.call('INCR', 'k')", 0)]
    assert apply_scripts(KvStore(), scripting(), (1, 1, 1), asked) == leader.take(*asked)


@pytest.mark.parametrize("words", ["SCRIPT HELP", "FUNCTION HELP", "ACL HELP", "MEMORY STATS"])
def test_a_subcommand_that_the_node_answers_is_refused(leader: Leader, words: str) -> None:
    [digest] = leader.take(command("SCRIPT", "LOAD", "return 1"))
    reply = leader.run("return redis.pcall(unpack(ARGV))", *words.split())
    assert reply == ErrorReply("ERR This Redis command is not allowed from script")
    assert leader.take(command("EVALSHA", digest, 0)) == [1]


def test_ping_takes_at_most_one_argument(leader: Leader) -> None:
    reply = leader.run("return redis.pcall('PING', 'a', 'b')")
    assert reply == ErrorReply("ERR wrong number of arguments for 'ping' command")


@pytest.mark.slow
@pytest.mark.parametrize(("version", "count", "fits"), [(8, 3, True), (9, 2, True), (9, 3, False)])
def test_a_value_that_chunks_would_split_counts_with_its_copies(version, count, fits) -> None:
    script = f"local s = ('x'):rep(1e7) for i = 1, {count} do redis.call('SET', i, s) end return 1"
    scripts = scripting(Limits(command_memory_bytes_max=70_000_000))
    commands = [command("EVAL", script, 0)]
    _, answers = rehearsed(store_at(version), scripts, (1, 1, 1), commands, version)
    assert (answers[0] == 1) is fits
