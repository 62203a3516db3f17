"""Libraries of functions, compared with Redis: what they may hold, and how they answer."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.differential.redis_process import RedisConnection
from tests.support.differential.store_under_test import StoreUnderTest

F = "redis.register_function('f', function(keys, args) return {keys, args} end)\n"
SOURCES = [
    *("return 1", "#!lua name=a", "#!\n" + F, "#!lua\n" + F, "#!foo name=a\n" + F),
    *(f"#!lua {words}\n{F}" for words in ("name=a-b", "name=", "name=a x=y", "name=a name=b")),
    *(f"#!{words}\n{F}" for words in ("LUA name=a", "lua NAME=a", "lua  name=a ")),
    *(f"#!lua {words}\n{F}" for words in ('name="q"', "'name=q'", 'name="q', 'name="a b"')),
]
CODES = [
    *("return 1", "foo", "local x = nil; x.y = 1", "foo = 1", "return foo", "return KEYS[1]"),
    *("redis.call('GET', 'a')", "return redis.pcall", "redis.log(1, 'x') " + F, F + F),
    "redis.register_function()",
    "redis.register_function('f')",
    "redis.register_function(1, 2, 3)",
    "redis.register_function(1, 2)",
    "redis.register_function('f', 2)",
    "redis.register_function('f-g', function() end)",
    "redis.register_function('', function() end)",
    "redis.register_function({1})",
    "redis.register_function({function_name = 1})",
    "redis.register_function({function_name = 'f'})",
    "redis.register_function({callback = function() end})",
    "redis.register_function({function_name = 'f', callback = 1})",
    "redis.register_function({function_name = 'f', callback = function() end, flags = 1})",
    "redis.register_function({function_name = 'f', callback = function() end, flags = {'x'}})",
    "redis.register_function({function_name = 'f', callback = function() end, description = 1})",
    "redis.register_function({function_name = 'f', callback = function() end, foo = 1})",
]
LIBRARY = """#!lua name=lib
redis.register_function('f', function(keys, args) return {keys, args} end)
redis.register_function{function_name='get', flags={'no-writes', 'allow-stale'},
  description='reads', callback=function(k) return redis.call('GET', k[1]) end}
redis.register_function('set', function(k) return redis.call('SET', k[1], 1) end)
redis.register_function('wrong', function(k)
  return redis.call('NOPE') end)
redis.register_function('late', function(k) redis.register_function('x', function() end) end)
redis.register_function('keys', function(k) return KEYS end)
redis.register_function('boom', function(k) error('boom') end)
redis.register_function('two', function(k) return 1, 2 end)
redis.register_function{function_name='only', flags={'no-writes'},
  callback=function(k) return redis.call('DEL', k[1]) end}"""
CALLS = """
FCALL f 1 a b c
FCALL F 0
FCALL none 0
FCALL f
FCALL f x
FCALL f -1
FCALL f 2 a
FCALL get 1 a
FCALL set 1 a
FCALL get 1 a
FCALL_RO get 1 a
FCALL_RO set 1 a
FCALL_RO f 0
FCALL wrong 0
FCALL late 0
FCALL keys 0
FCALL boom 0
FCALL two 0
FCALL only 1 a
FUNCTION LIST LIBRARYNAME b*
FUNCTION LIST LIBRARYNAME
FUNCTION LIST X
FUNCTION LIST WITHCODE WITHCODE
FUNCTION STATS
FUNCTION DELETE none
FUNCTION FLUSH x
FUNCTION LOAD X y
FUNCTION LOAD REPLACE
FUNCTION RESTORE x
FUNCTION DELETE lib
FUNCTION LIST
FUNCTION DUMP
""".strip().split("\n")


class Both:
    """Redis and the store, asked the same."""

    def __init__(self, redis: RedisConnection) -> None:
        self.redis = redis
        self.ours = StoreUnderTest()
        redis.call(b"FUNCTION", b"FLUSH")
        redis.call(b"FLUSHALL")

    def ask(self, *words: str | bytes) -> Any:
        """Return the answer of both."""
        request = [word.encode() if isinstance(word, str) else word for word in words]
        theirs, ours = self.redis.call(*request), self.ours.call(*request)
        assert theirs == ours, words
        return ours


@pytest.fixture
def both(redis: RedisConnection) -> Both:
    return Both(redis)


@pytest.mark.parametrize("text", [*SOURCES, *(f"#!lua name=a\n{code}" for code in CODES)])
def test_function_load_validates_libraries_as_redis_does(text: str, both: Both) -> None:
    both.ask("FUNCTION", "LOAD", text)


def test_function_replies_and_errors_match_redis(both: Both) -> None:
    assert both.ask("FUNCTION", "LOAD", LIBRARY) == b"lib"
    for line in CALLS:
        both.ask(*line.split())


def test_duplicate_library_and_function_names_are_handled_as_in_redis(both: Both) -> None:
    both.ask("FUNCTION", "LOAD", "#!lua name=a\n" + F)
    both.ask("FUNCTION", "LOAD", "#!lua name=a\n" + F)
    both.ask("FUNCTION", "LOAD", "#!lua name=b\n" + F)
    both.ask("FUNCTION", "LOAD", "REPLACE", "#!lua name=a\n" + F)
    both.ask("FUNCTION", "LIST", "WITHCODE")


def test_function_dumps_are_interchangeable_with_redis(both: Both) -> None:
    both.ask("FUNCTION", "LOAD", "#!lua name=a\n" + F)
    theirs, ours = both.redis.call(b"FUNCTION", b"DUMP"), both.ours.call(b"FUNCTION", b"DUMP")
    for payload in (theirs, ours):
        both.ask("FUNCTION", "RESTORE", payload)
        both.ask("FUNCTION", "RESTORE", payload, "X")
        both.ask("FUNCTION", "RESTORE", payload, "REPLACE")
        both.ask("FUNCTION", "RESTORE", payload, "FLUSH")
        both.ask("FUNCTION", "FLUSH")
        both.ask("FUNCTION", "RESTORE", payload)
        both.ask("FCALL", "f", "0")
