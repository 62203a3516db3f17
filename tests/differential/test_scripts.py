"""Scripts, compared with Redis: what they return, how errors read, and what is around them."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.differential.redis_process import RedisConnection
from tests.support.differential.store_under_test import StoreUnderTest

# One script a line; those behind a blank line begin with an empty store.
SCRIPTS = r"""
return foo
foo = 1
KEYS = 1
string.foo = 1
return _G.foo
print('x')
return redis.call('GET')
return redis.call('NOPE', 'x')
return redis.call('OBJECT', 'NOPE', 'x')
return redis.call()
return redis.pcall()
return redis.call({})
return redis.call('SET', 'a', true)
return redis.call('MULTI')
return redis.call('EVAL', 'return 1', 0)
return redis.call('BLMPOP', 0, 1, 'none', 'LEFT')
return redis.call('PING')
return redis.call('ECHO', 'x')
return redis.call('PUBLISH', 'x', 'y')

redis.call('LPUSH', 'l', 'a') return redis.call('GET', 'l')
return redis.pcall('GET', 'l')
return redis.pcall('GET', 'l').err
return tostring(redis.call('GET', 'none'))
return type(redis.call('SET', 'a', '1'))
local ok, e = pcall(redis.call, 'INCR', 'l') return {tostring(ok), type(e), e}
local ok, e = pcall(function() error('x') end) return e
local ok, e = pcall(function() return foo end) return e
local ok, e = pcall(error, {err = 'x y'}) return type(e)
local ok, e = pcall(error, {code = 5}) return e.code
local ok, e = xpcall(function() error('x') end, function(e) return 'H:' .. e end) return e
local function f() redis.call('INCR', 'l') end f()
return redis.call('RPUSH', 'l', 0.1, 1e20, 3, 12345678901234567890, -0.5, 1/3)
return redis.call('LRANGE', 'l', 0, -1)

return redis.error_reply('My Err')
return redis.error_reply('-X y')
return redis.error_reply('')
return redis.error_reply('X')
return redis.error_reply('-X')
return redis.error_reply('X \r\ny\r\n')
error(redis.error_reply('X'))
return redis.error_reply(5)
return redis.status_reply('FINE')
return redis.status_reply(5)
return {err = 'FOO'}
return {err = 'a\r\nb'}
return {ok = 'a\r\nb'}
return {err = 'X', ok = 'Y'}
return {ok = 5}
error('boom')
error('boom', 0)
error()
error({err = 'MYERR boom'})
assert(false)
assert(false, 'msg')
local x = nil; x.y = 1
return 1 + {}
return 1 +

return 3.99
return -3.99
return 1e30
return {1, 2, nil, 4}
return {1, {2, 3, 'x'}, true, false, 5}
return true
return false
return nil
return
return {double = 3.5}
return {map = {a = 1}}
return {set = {a = true}}
return function() end
return redis
return 1, 2
return {[1] = 'a', ['x'] = 2}

redis.setresp(3) return true
redis.setresp(3) return false
redis.setresp(3) return {true, false}
redis.setresp(3) redis.call('HSET', 'h', 'a', '1') return redis.call('HGETALL', 'h')
redis.setresp(3) redis.call('ZADD', 'z', '1.5', 'a') return redis.call('ZSCORE', 'z', 'a')
redis.setresp(3) return redis.call('ZRANGE', 'z', 0, -1, 'WITHSCORES')
redis.setresp(3) redis.call('SADD', 's', 'a') return redis.call('SMEMBERS', 's')
redis.setresp(3) return tostring(redis.call('GET', 'none'))
redis.setresp(4)
redis.setresp()

return redis.sha1hex('a')
return redis.sha1hex()
return math.floor(redis.REDIS_VERSION_NUM / 65536)
return redis.log(redis.LOG_WARNING, 'x')
return redis.log('x')
return redis.replicate_commands()
return redis.acl_check_cmd('GET', 'a')
return redis.acl_check_cmd('NOPE')
return loadstring('return 1')()
return coroutine.wrap(function() return 5 end)()
return tostring(2^53) .. 10/3
return tonumber('0x10')
return string.format('%5.2f %d %s %q', 1.234, 5, 'x', 'y')
local t = {3, 1, 2} table.sort(t) return t
return select('#', 1, 2, 3)
return cjson.encode({1, 2, {a = 1}}) .. cjson.encode(cjson.decode('{"x":[1.5,null]}').x)
return cmsgpack.unpack(cmsgpack.pack({1, 'a', {b = 2}}))
return struct.unpack('>I4', struct.pack('>I4', 7))
return bit.bor(1, 2, 4)

math.randomseed('7') return {math.random('1000000'), math.random('5', 9.5), math.random(1.9)}
math.randomseed(-7.5) return math.random(1000000)
math.randomseed(1/0) return math.random(1000000)
math.randomseed('x')
math.randomseed()
return math.random(ARGV[1])
local n = math.random(1, {})
return math.random(0)
return math.random(3, 1)
redis.call('SADD', 's', 'c', 'a', 'b', 'aa', '10') return redis.call('SORT', 's', 'BY', '_')
return redis.call('SORT_RO', 's', 'BY', '_', 'DESC', 'LIMIT', 1, 2, 'GET', '#')
return unpack(5)
return unpack({}, 'x')
return #{unpack({}, 1, 7997)}
return #{unpack({}, 1, 7998)}
local t = {} for i = 1, 7997 do t[i] = i end return redis.call('RPUSH', 'l', unpack(t))
local t = {} for i = 1, 7999 do t[i] = i end return redis.pcall('RPUSH', 's', unpack(t))
local t = {} for i = 1, 8000 do t[i] = i end return redis.call('RPUSH', 'l', unpack(t))
return redis.call('LRANGE', 'l', -2, -1)
"""
LINES = [block.split("\n") for block in SCRIPTS.strip().split("\n\n")]
REQUESTS = [
    "EVAL", "EVAL a", "EVAL a x", "EVAL a -1", "EVAL a 2 k", "EVALSHA x 0", "EVALSHA x y",
    f"EVALSHA {'f' * 40} 0", "SCRIPT LOAD =", "SCRIPT FLUSH x", "SCRIPT FLUSH SYNC",
    "SCRIPT EXISTS a b",
]  # fmt: skip
SHEBANGS = [
    "#!lua\nreturn 1", "#!lua flags=no-writes\nreturn redis.call('SET','a','b')", "#!foo\nreturn 1",
    "#!lua flags=x\nreturn 1", "#!lua flags=allow-oom,allow-stale\n\nreturn foo",
    "#!\nreturn 1", '#!lua flags="no-writes"\nreturn 1', '#!lua flags="x\nreturn 1',
    "#!foo flags=no-writes\nreturn 1",
]  # fmt: skip


def told(redis: RedisConnection, ours: StoreUnderTest, *words: str) -> tuple[Any, Any]:
    request = [word.encode() for word in words]
    return redis.call(*request), ours.call(*request)


@pytest.mark.parametrize("lines", LINES, ids=lambda lines: lines[0])
@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts_answer_as_in_redis(
    lines: list[str], protocol: int, redis: RedisConnection
) -> None:
    ours = StoreUnderTest()
    ours.protocol = protocol
    redis.call(b"FLUSHALL")
    redis.call(b"HELLO", b"%d" % protocol)
    for line in lines:
        theirs, our = told(redis, ours, "EVAL", line, "2", "k1", "k2", "a1")
        assert theirs == our, line


@pytest.mark.parametrize("line", REQUESTS)
def test_requests_about_scripts_answer_as_in_redis(line: str, redis: RedisConnection) -> None:
    theirs, our = told(redis, StoreUnderTest(), *line.split())
    assert theirs == our


@pytest.mark.parametrize("text", SHEBANGS)
def test_script_shebangs_are_handled_as_in_redis(text: str, redis: RedisConnection) -> None:
    theirs, our = told(redis, StoreUnderTest(), "EVAL", text, "0")
    assert theirs == our


@pytest.mark.parametrize("name", [b"ACL", b"object", b"XGROUP", b"Client", b"SCRIPT"])
def test_a_missing_subcommand_is_an_arity_error_in_a_script(pair, name):
    reply = pair.check(b"EVAL", b"return redis.pcall(ARGV[1]).err", b"0", name)
    assert b"Wrong number of args" in reply
