"""A script cannot tell that most of its nearly equal strings have stayed outside Lua."""

from itertools import count

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.lua import interpreter, stand_ins
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.lua.stand_ins import may_get_stand_ins
from raftkv.kv.store import KvStore
from tests.support.due_jobs import DELAYED, PROMOTE, READY, promotion, similar_job
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, apply_scripts, scripting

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
    store.run_scripts_with(scripts)

    def execute(*words):
        args = [one if type(one) is bytes else str(one).encode() for one in words]
        if args[0] == b"EVAL_RO":
            return store.execute(PARSERS[args[0]](args, Limits()))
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
        ("local t = {} for _, one in ipairs(jobs) do t[#t + 1] = one end return t", JOBS),
        ("local i, n = 0, #jobs while i < n do i = i + 1 end return jobs[i]", JOBS[-1]),
        ("return redis.call('SET', ('k%d'):format(1) .. 'x', last) ~= 'x' and last", JOBS[-1]),
        ("return tonumber(last) or last", JOBS[-1]),
    ],
    ids=range(8),
)
def test_a_stand_in_is_passed_on_as_its_string(run, made, rest, reply):
    assert (run("EVAL", READ + rest, 0), made) == (reply, [40])


@pytest.mark.parametrize(
    "rest",
    [
        "local t = {[last] = 1} return t[ARGV[1]]",
        "local t, x = {} t[last], x = 1, 2 return t[ARGV[1]]",
        "local t = {} t[last], t.x = 1, 2 return t[ARGV[1]]",
        "local t = {} t[last], t[#t + 1] = 1, 2 return t[ARGV[1]]",
        "return #type(last) == 6",
        "local r = redis return #r.sha1hex(last) == 40",
        "local x = ... pcall(function() x = last:len() end) return x == 2000",
        "return last == ARGV[1]",
        "return not (last ~= ARGV[1])",
        "return last == ARGV[1].sub(ARGV[1], 1)",
        "return last == table['concat'](ARGV)",
        "return last == redis.call('ECHO', last)",
        "return last == ARGV[1] .. ''",
        "return last == '' .. ARGV[1]",
        "return last == ARGV[1]:sub(1)",
        "return last == table.concat(ARGV)",
        "return ARGV[1] .. 1 ~= last",
        f"return last == '{JOBS[-1].decode()}'",
        "local x = '--' return type(last) == 'string'",
        "--[==[ ]] ' ]==] return type(last) == 'string' -- '",
        "-- '\rreturn type(last) == 'string' -- '",
        "local x = '\\'' return type(last) == 'string' -- '",
    ],
    ids=range(22),
)
def test_a_script_that_might_notice_a_stand_in_gets_none(run, made, rest):
    assert (run("EVAL", READ + rest, 0, JOBS[-1]), made) == (1, [])


@pytest.mark.parametrize(
    "rest",
    [
        "return last >= ARGV[1]",
        "return #(last .. '') == 2000",
        "return last:find('id') == 3",
        "return #table.concat(jobs) == 100000",
        "table.sort(jobs) return #jobs == 50",
    ],
)
@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
def test_a_script_that_looks_at_a_stand_in_runs_again_with_strings(run, made, name, rest):
    assert (run(name, READ + rest, 0, b"{"), made) == (1, [40])


def test_a_long_name_in_a_constructor_finds_its_string(run):
    names = [f"job{number}" + "a" * 200 for number in range(100, 150)]
    run("RPUSH", "names", *names)
    keep = f"local keep = {{{names[-1]} = true}} "
    assert run("EVAL", keep + "return keep[redis.call('LRANGE', 'names', 0, -1)[50]]", 0) == 1


def test_a_number_gets_no_stand_in(run, made):
    numbers = [b" %d." % number + b"0" * 200 for number in range(10, 60)]
    run("RPUSH", "numbers", *numbers)
    assert run("EVAL", "return tonumber(redis.call('LRANGE', 'numbers', 0, -1)[50])", 0) == 59


def test_a_status_gets_its_string(run, made):
    assert run("EVAL", READ + "return {ok = last}", 0) == JOBS[-1].decode()


def test_a_function_gets_its_strings_after_a_script_that_passes_them_on(run, made):
    library = f"#!lua name=l\nredis.register_function('f', function() {READ} return last:len() end)"
    run("FUNCTION", "LOAD", library)
    run("EVAL", "return 1", 0)
    assert (run("FCALL", "f", 0), made) == (2000, [])


def test_a_script_that_runs_again_takes_effect_once(run, made):
    script = READ + "redis.call('INCR', 'k') return last.len(last)"
    assert (run("EVAL", script, 0), made, run.read("GET", "k")) == (2000, [40], b"1")


def test_a_script_that_runs_again_gets_no_more_time(made):
    store, ticks = KvStore(), count()
    scripts = Scripting(Limits(), ScriptClock(lambda: next(ticks), 1500))
    apply(store, [command("ZADD", DELAYED, *(word for pair in enumerate(JOBS) for word in pair))])
    slow = READ + "for _ = 1, 1000 do redis.call('PING') end "
    requests = [command("EVAL", slow + rest, 0) for rest in ("return #last", "return last:len()")]
    first, second = apply_scripts(store, scripts, (1, 1, 1), requests)
    assert (first, "longer than 1500 ms" in second.message) == (2000, True)


def test_stand_ins_count_as_memory():
    lua = interpreter.Interpreter(lambda: None)
    lua.stand_ins.begin(PROMOTE.encode())
    with pytest.raises(interpreter.ScriptStoppedError, match="bytes of memory"):
        lua.table_from([similar_job(number, 20_000) for number in range(4000)])
    assert lua.stand_ins.held_bytes


def test_only_these_globals_are_allowed(run):
    names = run("EVAL", "local t = {} for name in pairs(_G) do t[#t + 1] = name end return t", 0)
    allowed = {name.decode() for name in names if may_get_stand_ins(b"return " + name)}
    assert allowed == {
        "_VERSION",
        "ARGV",
        "KEYS",
        "assert",
        "error",
        "ipairs",
        "math",
        "next",
        "pairs",
        "select",
        "string",
        "table",
        "tonumber",
        "unpack",
    }
