"""A script at Lua's memory limit gets an answer or an error, and its node keeps running.

These run on real nodes, because the failures that they look for abort or hang the process.
"""

import bisect

import pytest

from raftkv.kv.lua.interpreter import no_memory
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.wire import Wire

# CI runs this file in its steps `slow` and `compiled`.
pytestmark = [pytest.mark.slow, pytest.mark.long]

MB = 1_000_000
NO_MEMORY = no_memory(64 << 20)
SETTINGS = (
    *PATIENT,
    "timing.script_timeout_ms=8000",
    f"limits.command_memory_bytes_max={64 << 20}",
)
KEYS = [f"key:{number}" for number in range(70)]
# Executes a statement when Lua holds exactly ARGV[1] bytes.
WHEN_FULL = """
local ballast, held, tables = redis.call('get', 'ballast'), {}, {}
for i = 1, 7000 do tables[i] = held end
local function count(...) return select('#', ...) end
local fresh = coroutine.create(count)
local waiting, dead = coroutine.create(function() coroutine.yield() end), coroutine.create(count)
coroutine.resume(waiting) coroutine.resume(dead)
for i = 1, 15 do held[i] = ballast:sub(i + 1) end
local function last(...)
  collectgarbage()
  count(count(...), pcall(count, ...))
  held[16] = ballast:sub(1, ARGV[1] - collectgarbage('count') * 1024)
  %s
end
return (last(unpack(tables)))
"""
STATEMENTS = [
    "redis.call('get', 'string')",
    "redis.call('lrange', 'list', 0, -1)",
    "redis.call('ping')",
    "redis.setresp(3) redis.call('hgetall', 'hash')",
    "redis.call('incr', 'list')",
    "redis.pcall('incr', 'list')",
    "pcall(redis.call, 'unknown')",
    "redis.call(...)",
    "redis.sha1hex('a')",
    "redis.acl_check_cmd('get', held)",
    "return redis.call.name",
    "cjson.null.name = 1",
    "cjson.null()",
    "coroutine.resume(fresh, 1, 2, 3, 4, 5, 6, 7, 8)",
    "coroutine.resume(waiting, 1, 2, 3, 4, 5, 6, 7, 8)",
    "return type(loadstring('return 1'))",
    "return {map = tables}",
    "return {{{}}, {}}",
    "coroutine.resume(fresh, ...)",
    "coroutine.resume(waiting, ...)",
    "coroutine.resume(dead, ...)",
]
DISTANCES = [0, 20, 60, 150, 1000, 50_000, 200_000, 500_000]


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with RealCluster(tmp_path_factory.mktemp("scripts"), overrides=SETTINGS) as cluster:
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_lua_limit"
        cluster.start_upgraded()
        with Wire(cluster.wait_for_leader().client, timeout_s=30) as wire:
            for key in KEYS:
                assert wire.call("SET", key, key.rjust(MB)) == b"OK"
            wire.call("SETRANGE", "ballast", 4 * MB, "x")
            wire.call("SET", "string", "x" * 500)
            wire.call("RPUSH", "list", *range(3000))
            wire.call("HSET", "hash", *range(3000))
        yield cluster


@pytest.fixture
def wire(cluster):
    leader = cluster.wait_for_leader()
    with Wire(leader.client, timeout_s=30) as wire:
        yield wire
        try:
            assert wire.call("EVAL", "return redis.call('llen', 'list')", 0) == 3000
        except OSError:
            # A node that hangs ignores SIGTERM.
            leader.kill()
            raise


@pytest.mark.parametrize(
    "read",
    [
        "return #redis.call('mget', unpack(KEYS))",
        "return #redis.pcall('mget', unpack(KEYS))",
        "pcall(redis.call, 'mget', unpack(KEYS))",
        "coroutine.resume(coroutine.create(function() redis.call('mget', unpack(KEYS)) end))",
        "local t = {} for i, key in ipairs(KEYS) do t[i] = redis.call('get', key) end",
    ],
)
def test_a_script_that_reads_too_much_fails_without_effect(cluster, wire, read):
    request = ("EVAL", "redis.call('set', 'written', 1) " + read, len(KEYS), *KEYS)
    assert str(wire.call(*request)) == NO_MEMORY
    assert str(wire.pipeline([("MULTI",), request, ("EXEC",)])[-1][0]) == NO_MEMORY
    assert str(wire.call("EVAL_RO", read, len(KEYS), *KEYS)) == NO_MEMORY
    assert wire.call("EXISTS", "written") == 0
    cluster.wait_until_converged()


@pytest.mark.parametrize("keys", [KEYS[:65], KEYS[:1] * 70], ids=["65 MB", "1 MB repeated"])
def test_a_script_may_read_what_fits(wire, keys):
    script = "return #redis.call('mget', unpack(KEYS))"
    assert wire.pipeline([("EVAL", script, len(keys), *keys)] * 3) == [len(keys)] * 3


def test_arguments_of_earlier_scripts_take_no_memory(wire):
    for letter in "abcd":
        assert wire.call("EVAL", "return #ARGV[1]", 0, letter * 30 * MB) == 30 * MB


def test_a_million_arguments_are_refused(wire):
    arguments = (b"%30d" % number for number in range(1_000_000))
    assert str(wire.call("EVAL", "return #ARGV", 0, *arguments)) == NO_MEMORY


def test_cached_scripts_leave_memory_for_new_ones(wire):
    for number in range(150):
        assert wire.call("EVAL_RO", f"return #'{number:500000}'", 0) == 500_000


def test_an_error_handler_cannot_outlast_the_time_limit(wire):
    # The stack overflows inside the hook that checks the time, where Lua runs no hooks.
    script = (
        "local function f() for i = 1, 1100 do end f() end "
        "xpcall(f, function() while true do end end)"
    )
    assert "script took longer" in str(wire.call("EVAL", script, 0))


def execute_when_holding(wire, size, statement=""):
    # A stopped script restarts Lua, whose internal tables are then at their smallest.
    assert str(wire.call("EVAL_RO", "string.rep('x', 1e9)", 0)) == NO_MEMORY
    return str(wire.call("EVAL", WHEN_FULL % statement, 0, size))


@pytest.fixture(scope="module")
def full_bytes(running):
    """The most that a script can hold, as Lua counts it."""
    running.heal()
    sizes = range(64 << 20, (64 << 20) + 500_000)
    with Wire(running.wait_for_leader().client) as wire:
        first_refused = bisect.bisect(
            sizes, False, key=lambda size: execute_when_holding(wire, size) == NO_MEMORY
        )
    assert 0 < first_refused < len(sizes)
    return sizes[first_refused - 1]


@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_statement_near_the_limit_gives_its_result_or_the_error(wire, full_bytes, statement):
    expected = execute_when_holding(wire, full_bytes - 2 * MB, statement)
    assert expected != NO_MEMORY
    for distance in DISTANCES:
        reply = execute_when_holding(wire, full_bytes - distance, statement)
        assert reply in (expected, NO_MEMORY), distance
    assert "internal" not in expected
