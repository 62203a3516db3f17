"""Libraries of functions: what the log gets of them, and what is left when one fails."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.state import collection
from raftkv.kv.state.system import script_cache
from raftkv.kv.state.system.script_cache import digest_of
from tests.support.kv.commands import LIMITS, command
from tests.support.kv.driver import rehearsed, reload, scripting
from tests.support.kv.leader import Leader

COUNTER = """#!lua name=counter
local function add(keys, arguments) return redis.call('INCRBY', keys[1], arguments[1]) end
redis.register_function('add', add)
redis.register_function{function_name='Read', flags={'no-writes'}, description='of a counter',
  callback=function(keys) return redis.call('GET', keys[1]) end}"""


def other(name: str, function: str = "f") -> str:
    return f"#!lua name={name}\nredis.register_function('{function}', function() return 1 end)"


@pytest.fixture
def leader() -> Leader:
    leader = Leader()
    assert leader.take(command("FUNCTION", "LOAD", COUNTER)) == [b"counter"]
    return leader


def names(leader: Leader) -> list[bytes]:
    return [library[1] for library in leader.follower.execute(command("FUNCTION", "LIST"))]


def test_the_log_gets_the_library_once_and_then_what_its_functions_change(leader: Leader) -> None:
    stamp = (1000, 1000, 2)
    asked = command("FCALL", "add", 1, "k", 5)
    [logged], answers = rehearsed(leader.store, leader.scripts, stamp, [asked])
    assert answers == {0: 5}
    assert logged == (Opcode.SCRIPTED, b"\xc0", 1, 3, Opcode.INCRBY, b"k", 5)
    assert leader.take(asked, asked) == [5, 10]
    assert leader.get("k") == b"10"


def test_another_leader_knows_every_function(leader: Leader) -> None:
    successor = Leader()
    successor.store, successor.follower = reload(leader.follower), reload(leader.follower)
    successor.store.run_scripts_with(successor.scripts)
    assert successor.take(command("FCALL", "ADD", 1, "k", 5)) == [5]
    assert successor.store.execute(command("FCALL_RO", "read", 1, "k")) == b"5"
    assert successor.take(command("FUNCTION", "LOAD", COUNTER)) == [
        ErrorReply("ERR Library 'counter' already exists")
    ]


def test_a_payload_is_restored_whole_or_not_at_all(leader: Leader) -> None:
    giver = Leader()
    giver.take(*(command("FUNCTION", "LOAD", other(name, name)) for name in ("a", "b", "add")))
    payload: Any = giver.store.execute(command("FUNCTION", "DUMP"))
    for policy in ("APPEND", "REPLACE"):
        [error] = leader.take(command("FUNCTION", "RESTORE", payload, policy))
        assert error == ErrorReply("ERR Function add already exists")
        assert names(leader) == [b"counter"]
    assert leader.take(command("FUNCTION", "RESTORE", payload, "FLUSH")) == ["OK"]
    assert names(leader) == [b"a", b"b", b"add"]


def test_libraries_and_scripts_are_forgotten_apart(leader: Leader) -> None:
    digest = digest_of(b"return 1")
    leader.take(command("SCRIPT", "LOAD", "return 1"))
    leader.take(command("SCRIPT", "FLUSH"))
    assert names(leader) == [b"counter"]
    leader.take(command("SCRIPT", "LOAD", "return 1"), command("FUNCTION", "FLUSH"))
    assert names(leader) == []
    assert leader.take(command("EVALSHA", digest, 0)) == [1]
    assert leader.store._keyspace.system.scripts.size == len("return 1")


def test_library_that_times_out_is_not_loaded() -> None:
    now_ms = iter(range(10**9))
    leader = Leader(Scripting(LIMITS, ScriptClock(lambda: next(now_ms), 100)))
    leader.take(command("FUNCTION", "LOAD", COUNTER))
    [error] = leader.take(command("FUNCTION", "LOAD", "#!lua name=a\nwhile true do end"))
    assert (
        error.message
        == "ERR script took longer than 100 ms (timing.script_timeout_ms): nothing of it was done"
    )
    assert names(leader) == [b"counter"]
    assert leader.take(command("FCALL", "add", 1, "k", 1)) == [1]


def test_total_size_of_libraries_is_limited(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script_cache, "TEXT_BYTES_MAX", (len(COUNTER) + 100) * 10 // 9)
    assert leader.take(command("FUNCTION", "LOAD", other("a"))) == [b"a"]
    [error] = leader.take(command("FUNCTION", "LOAD", other("b", "g")))
    assert error.message.startswith("ERR too many scripts")
    assert names(leader) == [b"counter", b"a"]


def test_total_size_of_function_dump_and_list_results_is_limited(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collection, "RESULT_BYTES_MAX", 3 * len(COUNTER))
    for words in ("DUMP",), ("LIST", "WITHCODE"):
        results = leader.take(*[command("FUNCTION", *words)] * 4)
        assert results[-1] == ErrorReply(collection.TOO_MUCH_ASKED)
        assert not isinstance(results[0], ErrorReply)


def test_a_function_that_writes_cannot_be_called_as_a_read(leader: Leader) -> None:
    error: Any = leader.store.execute(command("FCALL_RO", "add", 1, "k", 5))
    assert error.message == "ERR Can not execute a script with write flag using *_ro command."


def test_library_locals_persist_between_calls() -> None:
    """Its variables live as long as Lua does; what it writes, for ever."""
    leader = Leader(scripting())
    text = "#!lua name=a\nlocal n = 0\nredis.register_function('f', function(keys) n = n + 1 "
    leader.take(command("FUNCTION", "LOAD", text + "redis.call('SET', keys[1], n) return n end)"))
    assert leader.take(command("FCALL", "f", 1, "k"), command("FCALL", "f", 1, "k")) == [1, 2]
    assert leader.get("k") == b"2"


@pytest.mark.parametrize("words", [("FLUSH", "ASYNC", "x"), ("RESTORE", "payload", "FLUSH", "x")])
def test_a_surplus_argument_is_refused(words: tuple[str, ...]) -> None:
    with pytest.raises(CommandError, match="wrong number of arguments"):
        command("FUNCTION", *words)
