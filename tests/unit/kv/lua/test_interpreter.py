"""Values enter Lua within the time limit, and failed scripts leave no memory behind.

The cases that can end the process are in tests/integration/faults/test_script_memory.py.
"""

import gc
import time
import tracemalloc
from itertools import count

import pytest
from lupa.lua51 import LuaRuntime

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.lua.interpreter import Interpreter
from raftkv.kv.store import KvStore
from raftkv.system import safe_point
from tests.support.kv.driver import apply_scripts, scripting


def execute(store, scripts, *words):
    args = [str(word).encode() for word in words]
    return apply_scripts(store, scripts, (1, 1, 1), [PARSERS[args[0]](args, Limits())])[0]


@pytest.fixture
def without_collector():
    """As on a node, where old reference cycles stay."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("protocol", [2, 3])
def test_converting_a_large_result_stops_at_the_time_limit(protocol):
    store, ticks = KvStore(), count()
    scripts = Scripting(Limits(), ScriptClock(lambda: next(ticks), 10))
    execute(store, scripts, "SADD", "jobs", *(f"{number:500}" for number in range(2000)))
    script = f"redis.setresp({protocol}) redis.call('smembers', 'jobs')"
    assert "script took longer" in str(execute(store, scripts, "EVAL", script, 0))


@pytest.mark.usefixtures("without_collector")
def test_a_stopped_script_frees_its_interpreter():
    def interpreters():
        return sum(type(one) is LuaRuntime for one in gc.get_objects())

    store, ticks = KvStore(), count()
    scripts = Scripting(Limits(), ScriptClock(lambda: next(ticks), 10))
    before = interpreters()
    for script in ("while true do redis.call('ping') end", "pcall(redis.call) ;('x'):rep(1e9)"):
        assert "nothing of it was done" in str(execute(store, scripts, "EVAL", script, 0))
        assert interpreters() == before


@pytest.mark.usefixtures("without_collector")
def test_failed_calls_do_not_keep_their_arguments():
    store, scripts = KvStore(), scripting()
    execute(store, scripts, "EVAL", "return 1", 0)
    script = "local s = ('x'):rep(1e6) for i = 1, 50 do pcall(redis.call, 'get', s, s) end"
    tracemalloc.start()
    try:
        assert execute(store, scripts, "EVAL", script, 0) is None
        kept, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 100_000
    assert peak < 5_000_000


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize(
    "script", ["redis.call({})", "error({})", "local t = {} t[1] = t return t"]
)
def test_a_failed_script_releases_its_tables(script):
    def tables():
        return sum(type(one).__name__ == "_LuaTable" for one in gc.get_objects())

    store, scripts = KvStore(), scripting()
    before = tables()
    assert execute(store, scripts, "EVAL", script, 0).message.startswith("ERR")
    assert tables() == before


def holding(megabytes):
    return (
        f"local b, t = ('x'):rep(1e6), {{}} for i = 1, {megabytes} do t[i] = b .. i end "
        "collectgarbage() "
    )


@pytest.mark.parametrize(
    "words",
    [
        ("EVAL", "for i = 1, 10000 do getmetatable('') end", 0),
        (
            "FUNCTION",
            "LOAD",
            f"#!lua name=l\n{holding(3)} redis.register_function('f', function() return t end) x()",
        ),
    ],
    ids=["getmetatable", "failed library"],
)
def test_a_request_leaves_nothing_in_lua(words):
    store, scripts = KvStore(), scripting()
    measure = ("EVAL", "for i = 1, 9 do collectgarbage() end return gcinfo()", 0)
    before_kb = execute(store, scripts, *measure)
    execute(store, scripts, *words)
    assert execute(store, scripts, *measure) < before_kb + 100


def test_a_large_library_stays_loaded():
    store, scripts = KvStore(), scripting()
    register = "redis.register_function('f', function() t[#t + 1] = 1 return #t end)"
    execute(store, scripts, "FUNCTION", "LOAD", f"#!lua name=l\n{holding(35)}{register}")
    assert [execute(store, scripts, "FCALL", "f", 0) for _ in range(2)] == [36, 37]


def test_resuming_a_coroutine_makes_no_garbage():
    script = (
        "local resume = coroutine.wrap(function() while true do coroutine.yield() end end) "
        "collectgarbage() local kb = gcinfo() for i = 1, 1000 do resume(i) end return gcinfo() - kb"
    )
    assert execute(KvStore(), scripting(), "EVAL", script, 0) < 10


def test_a_garbage_collection_ends_with_a_safe_point():
    lua, events = Interpreter(lambda: None), []

    def finalize(_proxy):
        time.sleep(0.02)  # Compiled code skips a safe point until its clock has advanced.
        events.append("collected")

    lua.load(b"collectgarbage('stop') getmetatable(newproxy(true)).__gc = ...", b"=test")(finalize)
    safe_point.DEFERRED.add(note := lambda: events.append("safe point"))
    try:
        lua.collect()
    finally:
        safe_point.DEFERRED.remove(note)
    assert events[-2:] == ["collected", "safe point"]
