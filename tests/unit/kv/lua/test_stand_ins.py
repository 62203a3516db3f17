"""A script cannot tell that most of its nearly equal strings have stayed outside Lua."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.lua import interpreter, stand_ins
from raftkv.kv.lua.stand_ins import only_passes_on
from raftkv.kv.store import KvStore
from tests.support.due_jobs import DELAYED, PROMOTE, READY, promotion, similar_job
from tests.support.kv.commands import command
from tests.support.kv.driver import apply_scripts, scripting

JOBS = [similar_job(number, 2000) for number in range(50)]
READ = f"local jobs = redis.call('ZRANGE', '{DELAYED}', 0, -1) local last = jobs[#jobs] "


@pytest.fixture
def made(monkeypatch):
    """The stand-ins that scripts were given, if ten strings are a crowd."""
    monkeypatch.setattr(stand_ins, "CROWD", 10)
    monkeypatch.setattr(interpreter, "CROWD", 10)
    counts, close = [], interpreter.Interpreter.close
    monkeypatch.setattr(
        interpreter.Interpreter,
        "close",
        lambda lua: (counts.append(len(lua.stand_ins.by_text)), close(lua)),
    )
    return counts


@pytest.fixture
def run():
    store, scripts = KvStore(), scripting()

    def execute(*words):
        args = [one if type(one) is bytes else str(one).encode() for one in words]
        return apply_scripts(store, scripts, (1, 1, 1), [PARSERS[args[0]](args, Limits())])[0]

    execute("ZADD", DELAYED, *(word for pair in enumerate(JOBS) for word in pair))
    execute.read = lambda *words: store.execute(command(*words))
    return execute


def test_a_backlog_is_promoted_through_stand_ins(run, made):
    assert run(*promotion(len(JOBS))) == JOBS
    assert (made, run.read("LRANGE", READY, 0, -1)) == ([40], JOBS)


@pytest.mark.parametrize(
    ("rest", "reply"),
    [
        ("return last", JOBS[-1]),
        ("return {{#last, last}}", [[2000, JOBS[-1]]]),
        ("if last ~= nil and #last > 5 then return redis.pcall('ECHO', last) end", JOBS[-1]),
        ("local t = {} for _, one in ipairs(jobs) do table.insert(t, one) end return t", JOBS),
    ],
    ids=range(4),
)
def test_a_stand_in_is_passed_on_as_its_string(run, made, rest, reply):
    assert (run("EVAL", READ + rest, 0), made) == (reply, [40])


@pytest.mark.parametrize(
    "rest",
    [
        "return last == ARGV[1]",
        "return not (last ~= ARGV[1])",
        "return 1 < 2 == (last >= ARGV[1])",
        "local t = {[last] = 1} return t[ARGV[1]]",
        "local t, x = {} t[last], x = 1, 2 return t[ARGV[1]]",
        "local t = {} t[last], t.x = 1, 2 return t[ARGV[1]]",
        "return #(last .. '') > 0",
        "return last:find('id') > 0",
        "return #type(last) == 6",
        "local r = redis return #r.sha1hex(last) == 40",
        "return #table.concat(jobs) > 0",
        "local x = '--' return last == ARGV[1]",
        "--[==[ ]] ' ]==] return last == ARGV[1] -- '",
        "-- '\rreturn last == ARGV[1] -- '",
        "local x = '\\'' return last == ARGV[1] -- '",
    ],
)
def test_a_script_that_looks_at_its_strings_gets_them(run, made, rest):
    assert (run("EVAL", READ + rest, 0, JOBS[-1]), made) == (1, [])


def test_a_status_gets_its_string(run, made):
    assert run("EVAL", READ + "return {ok = last}", 0) == JOBS[-1].decode()


def test_a_function_gets_its_strings_after_a_script_that_passes_them_on(run, made):
    library = f"#!lua name=l\nredis.register_function('f', function() {READ} return last:len() end)"
    run("FUNCTION", "LOAD", library)
    run("EVAL", "return 1", 0)
    assert (run("FCALL", "f", 0), made) == (2000, [])


def test_a_script_that_fails_for_a_stand_in_is_undone(run, made):
    error = run("EVAL", READ + "redis.call('SET', 'k', 1) return last.len(last)", 0)
    assert "nearly equal strings" in error.message
    assert run.read("EXISTS", "k") == 0


def test_stand_ins_count_as_memory():
    lua = interpreter.Interpreter(lambda: None)
    lua.source = PROMOTE.encode()
    with pytest.raises(interpreter.ScriptStoppedError, match="bytes of memory"):
        lua.table_from([similar_job(number, 20_000) for number in range(4000)])
    assert lua.stand_ins.held_bytes


def test_only_these_globals_are_allowed(run):
    names = run("EVAL", "local t = {} for name in pairs(_G) do t[#t + 1] = name end return t", 0)
    allowed = {name.decode() for name in names if only_passes_on(b"return " + name)}
    assert allowed == {
        "_VERSION",
        "ARGV",
        "KEYS",
        "ipairs",
        "math",
        "next",
        "pairs",
        "select",
        "unpack",
    }
