"""No call of a Lua library outlasts the time limit of a script, or ends the process.

The clock of these tests advances whenever a script looks at it, so a call that nothing can
interrupt takes no time at all, and its script is not ended.
"""

from __future__ import annotations

from itertools import count

import pytest
from lupa.lua51 import LuaError, LuaRuntime

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply_scripts, scripting

LOOKS_MAX = 12
LONG = "local s = string.rep('1', 1.1e6) "
# Few elements, of which Lua takes the last for the length.
HOLES = "local t = {" + ",".join(f"[{2**power}] = 1" for power in range(27)) + "} "


def run(script, scripts):
    command = PARSERS[b"EVAL"]([b"EVAL", script.encode(), b"0"], Limits())
    assert command[0] == Opcode.EVAL
    (result,) = apply_scripts(KvStore(), scripts, (1, 1, 1), [command])
    return result.message if isinstance(result, ErrorReply) else result


@pytest.fixture(scope="module")
def unlimited():
    return scripting()


@pytest.mark.parametrize(
    "script",
    [
        "table.insert({}, -5e7, 1)",
        "table.insert({}, '-5e7', 1)",
        HOLES + "table.insert(t, 1, 1)",
        HOLES + "table.remove(t, 1)",
        HOLES + "table.foreachi(t, coroutine.running)",
        "string.find(string.rep('a', 6e5), string.rep('a', 3e5) .. 'b', 1, true)",
        "string.find(string.rep('a', 3e6), '[' .. string.rep('b', 100) .. ']')",
        "string.find(string.rep('a', 3e6), '^[' .. string.rep('b', 100) .. 'a]*')",
        "string.gsub(string.rep('a', 1e4), '(b?)', string.rep('%1', 1e4))",
        "loadstring('return ' .. string.rep('a and ', 2e4) .. 'a') for i = 1, 1000 do end",
        "local a return " + "a and " * 20_000 + "a",
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end "
        "end f(12)",
        "local s = string.rep('a', 1000) for i = 1, 20 do s:find('a*b') end",
        LONG + "cjson.encode(s)",
        LONG + "local t = {} for i = 1, 600 do t[i] = s end table.sort(t)",
        *(
            LONG + f"for i = 1, 20 do {call} end"
            for call in (
                "s:upper()",
                "s:format()",
                "math.max(s)",
                "redis.sha1hex(s)",
                "cjson.decode(s)",
                "collectgarbage()",
            )
        ),
    ],
    ids=lambda script: script[-60:],
)
def test_long_library_calls_end_with_the_time_limit(script):
    looks = count()
    scripts = Scripting(Limits(), ScriptClock(lambda: next(looks), LOOKS_MAX))
    assert "script took longer" in str(run(script, scripts))


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("for i = 1, 1000 do string.rep('', 2e9) end return 'done'", "done"),
        ("return string.rep('x', '1e9')", "in a single step"),
        ("return string.rep(1, 1e9)", "in a single step"),
        (LONG + "return math.min(" + ",".join("s" * 100) + ")", "in a single step"),
        # These made Lua write behind its stack.
        ("return unpack({}, 0, 2^31 - 1)", "too many results to unpack"),
        ("return unpack({}, -2^31, '2147483647')", "too many results to unpack"),
        ("return unpack({}, 2^32, 2^32 + 2^31 - 1)", "too many results to unpack"),
    ],
    ids=lambda text: text[:50],
)
def test_huge_arguments_are_answered_without_the_work(unlimited, script, expected):
    assert expected in str(run(script, unlimited))


SHOW = """
local function show(...)
  local shown = {}
  for index = 1, select('#', ...) do shown[index] = tostring((select(index, ...))) end
  return table.concat(shown, ' ')
end
local function numbers(count)
  local t = {}
  for index = 1, count do t[index] = index * 7919 % 10007 end
  return t
end
"""


@pytest.mark.parametrize(
    "body",
    [
        "r = show(('ab'):rep(3), ('ab'):rep(-1), string.rep(12, '2.7'), ('ab'):rep(20001))",
        "r = string.rep('a', {})",
        "r = string.upper()",
        "r = string.format('%y', 1)",
        "r = show(('%d %s'):format(1, 'a'), ('aB'):lower(), ('ab'):reverse(), string.char(65))",
        "r = show(math.max(1, '7', 3, 4, 5), math.min(2, 1))",
        "local t = {1, 2} table.insert(t, 1, 0) table.insert(t, 3) r = show(unpack(t))",
        "table.insert({}, 1, 2, 3)",
        "table.insert({}, 'first', 2)",
        "r = show(table.remove({})) .. show(table.remove({1, 2}, 1), table.remove({1}, 5))",
        "r = table.concat(numbers(25000), ',', 2)",
        "r = table.concat(numbers(20000), 1, 1, 20001)",
        "local t = numbers(3000) table.sort(t) r = table.concat(t, ' ')",
        "local t = numbers(30) table.sort(t, function(a, b) return a > b end) r = show(unpack(t))",
        "table.sort({{}, {}})",
        "table.sort({1}, 1)",
        "r = show(table.foreachi({5, 6}, function(i, v) if v == 6 then return i end end))",
        "r = show(unpack({1, 2, 3}, -1, '2.5'))",
        "local s = ('a'):rep(3e5) .. 'bc' r = show(s:find('abc', 7, true)) .. show(s:find('ac'))",
        "r = show(loadstring('return 0' .. (' + 1'):rep(2000))())",
        "local f = coroutine.wrap(function(...) return show(coroutine.yield(...)) end) "
        "r = show(f(1, nil, 3, nil)) .. f(nil, 5, nil)",
        "local c = coroutine.create(show) "
        "r = show(coroutine.resume(c)) .. show(coroutine.resume(c))",
        "r = show(coroutine.wrap(function() return coroutine.resume(coroutine.running()) end)())",
        "r = coroutine.wrap(show)(unpack(numbers(500)))",
        "r = show(xpcall(function() return 1, nil end, show)) .. show(xpcall(error, show))",
        "r = show(xpcall(function() error('a') end, function(text) return text .. 'b', 2 end))",
        "r = show(xpcall(error, function(text) return text or error('again') end))",
        "r = show(xpcall(error, function() error('always') end))",
        pytest.param(
            "local t = {1, [-3] = 2} table.insert(t, -1e6, 3) r = show(t[2], t[-2], t[-1e6])",
            marks=pytest.mark.slow,
        ),
        pytest.param(
            "local t = {" + ",".join(f"[{2**power}] = {power}" for power in range(21)) + "} "
            "r = show(#t, table.remove(t, 2), t[3], t[4], t[2^20 - 1], t[2^20])",
            marks=pytest.mark.slow,
        ),
    ],
    ids=lambda body: body[:60],
)
def test_bounded_functions_do_what_those_of_lua_do(unlimited, body):
    script = f"{SHOW} local r {body} return r"
    try:
        expected = LuaRuntime(encoding=None).execute(script, name="@user_script")
    except LuaError as error:
        text = str(error).splitlines()[0]
        assert run(script, unlimited).startswith(f"ERR {text} script: ")
    else:
        assert run(script, unlimited) == expected
