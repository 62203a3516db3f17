"""What scripts gained with Redis 7.4, calls with very many arguments, and nodes without Lua."""

from __future__ import annotations

import itertools
import sys

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.lua import runtime
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.scripts.shebang import REDIS_VERSION
from tests.support.kv.commands import command, set_to
from tests.support.kv.driver import apply, scripting, store_at
from tests.support.kv.leader import Leader
from tests.support.server.databases import LineClient, proxying_cluster

CALL = "return redis.call(unpack(ARGV))"


@pytest.fixture(scope="module")
def session():
    return LineClient(proxying_cluster(), "SELECT 3", node="n2")


@pytest.mark.parametrize(
    ("fill", "line", "reply"),
    [
        ("RPUSH k a", "BLPOP k 0", [b"k", b"a"]),
        ("RPUSH k a", "BRPOP k 0", [b"k", b"a"]),
        ("RPUSH k a", "BLMOVE k to LEFT LEFT 0", b"a"),
        ("RPUSH k a", "BRPOPLPUSH k to 0", b"a"),
        ("ZADD k 1 a", "BZPOPMIN k 0", [b"k", b"a", b"1"]),
        ("ZADD k 1 a", "BZPOPMAX k 0", [b"k", b"a", b"1"]),
        ("XADD k 1-1 f v", "XREAD BLOCK 0 STREAMS k 0", [[b"k", [[b"1-1", [b"f", b"v"]]]]]),
    ],
)
def test_a_blocking_command_tries_once(session, fill, line, reply):
    script = f"EVAL '{CALL}' 0 {line}"
    _, empty, _, full = session.all("FLUSHDB", script, fill, script)
    assert (empty, full) == (None, reply)


def test_a_blocking_read_of_a_group_is_replicated():
    leader = Leader()
    leader.take(command("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"))
    read = ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">")
    assert leader.run(CALL, *read) is None
    leader.take(command("XADD", "s", "1-1", "f", "v"))
    assert leader.run(CALL, *read) == [[b"s", [[b"1-1", [b"f", b"v"]]]]]
    assert leader.follower.execute(command("XPENDING", "s", "g"))[0] == 1


def test_os_has_only_a_clock_in_seconds():
    ticks = itertools.count(0, 250)
    leader = Leader(Scripting(Limits(), ScriptClock(lambda: next(ticks), 10**6)))
    assert leader.run("local first = os.clock() return tostring(os.clock() - first)") == b"0.25"
    assert leader.run("local t = {} for k in pairs(os) do t[#t + 1] = k end return t") == [b"clock"]
    assert "readonly table" in leader.run("os.clock = nil").message


def test_scripts_see_the_reported_version(session):
    text, number = session.ask("EVAL 'return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}' 0")
    assert b"redis_version:%b\r\n" % text in session.ask("INFO server")
    assert ".".join(map(str, number.to_bytes(3))) == REDIS_VERSION


def test_a_call_with_very_many_arguments_is_bounded_and_leaves_nothing_behind():
    leader = Leader()
    script = """
        local t = {} for i = 1, 7800 do t[i] = 'x' end
        local long = string.rep('x', 8 * 1024 * 1024)
        local function grow(n, ...)
          if n == 0 then return redis.pcall('RPUSH', 'l', ...) end
          return grow(n - 1, long, ...)
        end
        return grow(tonumber(ARGV[1]), unpack(t))"""
    assert leader.run(script, 0) == 7800
    assert leader.run("\n\nreturn redis.call('NOPE')").message.endswith("user_script:3.")
    assert "in a single step" in leader.run(script, 65).message


@pytest.mark.slow
@pytest.mark.parametrize(("count", "in_tables"), [(400, []), (600, [602, 602])])
def test_many_arguments_reach_the_host_in_a_table(monkeypatch, count, in_tables):
    """As arguments of a function, lupa would take quadratic time for them."""
    counts, spread, leader = [], runtime._spread, Leader()
    monkeypatch.setattr(
        runtime, "_spread", lambda *given: counts.append(given[2]) or spread(*given)
    )
    script = """local t = {} for i = 1, ARGV[1] do t[i] = i end
        redis.call('RPUSH', 'k', unpack(t))
        t[7] = nil
        local failed = redis.pcall('RPUSH', 'k', unpack(t, 1, ARGV[1]))
        return {redis.call('LRANGE', 'k', 0, -1), failed}"""
    pushed, error = leader.run(script, count)
    assert pushed == [b"%d" % number for number in range(1, count + 1)]
    assert ("must be strings or integers" in error.message, counts) == (True, in_tables)


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("KEYS *", [b"k"]),
        ("SCAN 0 COUNT 10000", [b"0", [b"k"]]),
        ("RANDOMKEY", b"k"),
        ("ZMPOP 1 k MIN", [b"k", [[b"a", b"1"]]]),
    ],
)
def test_a_script_in_another_database_sees_no_prefix(line, reply):
    script = "redis.call('SELECT', 3) redis.call('ZADD', 'k', 1, 'a') " + CALL
    assert Leader().run(script, *line.split()) == reply


def test_a_returned_string_counts_towards_the_memory_of_a_script():
    store, scripts = store_at(), scripting(Limits(command_memory_bytes_max=70 << 20))
    store.run_scripts_with(scripts)
    apply(store, [set_to(key * (40 << 20), key) for key in (b"a", b"b")])
    script = "local a = redis.call('GET', 'a') return #redis.call('GET', KEYS[1])"
    assert store.execute(command("EVAL_RO", script, 1, "a")) == 40 << 20
    error = store.execute(command("EVAL_RO", script, 1, "b"))
    assert f"more than {70 << 20} bytes of memory" in error.message


@pytest.mark.pure
def test_without_lupa_scripts_are_refused_with_the_reason(monkeypatch):
    for name in ("runner", "runtime", "calls", "replies"):
        monkeypatch.delitem(sys.modules, f"raftkv.kv.lua.{name}", raising=False)
    monkeypatch.setitem(sys.modules, "lupa.lua51", None)
    client = LineClient(proxying_cluster(), node="n2")
    lines = ("EVAL 'return 1' 0", "EVAL_RO 'return 1' 0", "SCRIPT LOAD x", "FUNCTION LOAD x")
    refusals = client.all(*lines, "FCALL f 0")
    once = f"KV ONCE {client.ask('KV SESSION OPEN')} 1 1 {lines[0]}"
    refusals += client.all(once, once)
    before, inside, after = client.all("MULTI", "INCR a", lines[0], "INCR a", "EXEC")[-1]
    assert (before, after) == (1, 2)
    assert set(refusals) == {inside}
    assert inside.startswith("ERR scripts need the Python package lupa, which this node cannot")
    assert "import of lupa.lua51 halted" in inside


@pytest.mark.parametrize("words", ["3 EVAL 'return 1' 0", "6 KV EVAL 0 EVAL 'return 1' 0"])
def test_kv_txn_refuses_scripts_in_any_database(session, words):
    assert "scripts are not allowed in KV TXN" in str(session.ask(f"KV TXN 0 1 {words} 0"))


@pytest.mark.parametrize("length", [0, 1, 200, 201])
@pytest.mark.parametrize("metatable", ["nil", "{__index = error, __metatable = false}"])
def test_a_returned_list_ends_at_its_first_gap_whatever_its_metatable(length, metatable):
    fill = f"local list = {{[{length + 2}] = 0}} for i = 1, {length} do list[i] = i end"
    reply = Leader().run(f"{fill} return setmetatable(list, {metatable})")
    assert reply == list(range(1, length + 1))
