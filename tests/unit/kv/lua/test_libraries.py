"""The libraries of scripts, with what Redis 7.0 answers.

The differential tests compare many more calls, of random values and texts.
"""

from __future__ import annotations

import json
import re
import time
from importlib.resources import files
from typing import Any

import pytest
from lupa.lua51 import LuaRuntime

LOAD = """
function(source, name, null)
  local function check_time() end
  return assert(loadstring(source, "=" .. name))(null, check_time)
end
"""
# Gives the results as one text; an error begins with an exclamation mark.
RUN = """
local function show(...)
  local shown = {}
  for index = 1, select("#", ...) do
    local value = select(index, ...)
    shown[index] = type(value) == "number" and string.format("%.17g", value) or tostring(value)
  end
  return table.concat(shown, " ")
end
return function(text)
  -- Not `return text`, which would leave no line to name in errors.
  local run = assert(loadstring("local all = {" .. text .. "} return unpack(all)", "=user_script"))
  local results = { pcall(run) }
  if results[1] then
    return show(select(2, unpack(results)))
  end
  return "! " .. string.gsub(results[2], "^user_script:1: ", "")
end
"""
LIBRARIES = ["cjson", "cmsgpack", "struct", "bit"]

# A call, and what Redis returns or, behind an exclamation mark, raises in the line of the caller.
CASES = r"""
cjson.encode({}) -> {}
cjson.encode({1, 2, {3}}) -> [1,2,[3]]
cjson.encode({a = {b = 'c'}}) -> {"a":{"b":"c"}}
cjson.encode({1, nil, 3}) -> [1,null,3]
cjson.encode({[2] = 'a', b = 1}) -> {"2":"a","b":1}
cjson.encode({[1.5] = 'a'}) -> {"1.5":"a"}
cjson.encode({[0] = 1}) -> {"0":1}
cjson.encode({[10] = 1}) -> [null,null,null,null,null,null,null,null,null,1]
cjson.encode({[11] = 1}) -> ! Cannot serialise table: excessively sparse array
cjson.encode({[2147483648] = 1}) -> {"2147483648":1}
cjson.encode({cjson.null, true, false}) -> [null,true,false]
cjson.encode('a/b"\\\n\t\1\127\0') -> "a\\/b\\"\\\\\\n\\t\\u0001\\u007f\\u0000"
cjson.encode({12345678901234567, 0.1, -0.5, 1e100, 3}) -> [1.2345678901235e+16,0.1,-0.5,1e+100,3]
cjson.encode(nil) -> null
cjson.encode(5) -> 5
cjson.encode(1/0) -> ! Cannot serialise number: must not be NaN or Inf
cjson.encode({0/0}) -> ! Cannot serialise number: must not be NaN or Inf
cjson.encode({{{error}}}) -> ! Cannot serialise function: type not supported
cjson.encode({[true] = 1}) -> ! Cannot serialise boolean: table key must be a number or string
cjson.encode() -> ! bad argument #1 to 'encode' (expected 1 argument)
cjson.encode(1, 2) -> ! bad argument #1 to 'encode' (expected 1 argument)
cjson.decode('{"a": [1, {"b": "c"}]}').a[2].b -> c
unpack(cjson.decode(' [ 1.5e1 , -2,0.25,true ,"",0] ')) -> 15 -2 0.25 true  0
cjson.decode('[null]')[1] == cjson.null -> true
#cjson.decode('[ ]') -> 0
cjson.decode('"a\\u00e9\\ud83d\\ude00\\n\\/"') -> a\xc3\xa9\xf0\x9f\x98\x80\n/
cjson.decode('0x10') -> 16
cjson.decode('"\\ud83d"') -> ! Expected value but found invalid unicode escape code at character 2
cjson.decode('"ab\\x"') -> ! Expected value but found invalid escape code at character 4
cjson.decode('"abc') -> ! Expected value but found unexpected end of string at character 5
cjson.decode('') -> ! Expected value but found T_END at character 1
cjson.decode('{') -> ! Expected object key string but found T_END at character 2
cjson.decode('[1,]') -> ! Expected value but found T_ARR_END at character 4
cjson.decode('[1 2]') -> ! Expected comma or array end but found T_NUMBER at character 4
cjson.decode('{"a"}') -> ! Expected colon but found T_OBJ_END at character 5
cjson.decode('{"a":1,}') -> ! Expected object key string but found T_OBJ_END at character 8
cjson.decode('{"a":[nope]}') -> ! Expected value but found invalid token at character 7
cjson.decode('1 2') -> ! Expected the end but found T_NUMBER at character 3
cjson.decode('-') -> ! Expected value but found invalid number at character 1
cjson.decode('"\0"') -> ! JSON parser does not support UTF-16 or UTF-32
cjson.decode(5) -> 5
cjson.decode(nil) -> ! bad argument #1 to 'decode' (string expected, got nil)
cjson.decode({}) -> ! bad argument #1 to 'decode' (string expected, got table)
cjson.encode_sparse_array() -> false 2 10
cjson.encode_max_depth(0)
    -> ! bad argument #1 to 'encode_max_depth' (expected integer between 1 and 2147483647)
cjson.encode_invalid_numbers('maybe')
    -> ! bad argument #1 to 'encode_invalid_numbers' (invalid option 'maybe')
cmsgpack.pack(1, -1, 128, -33, 70000, -129, -40000)
    -> \x01\xff\xcc\x80\xd0\xdf\xce\x00\x01\x11p\xd1\xff\x7f\xd2\xff\xffc\xc0
cmsgpack.pack(2^40, -2^40)
    -> \xcf\x00\x00\x01\x00\x00\x00\x00\x00\xd3\xff\xff\xff\x00\x00\x00\x00\x00
cmsgpack.pack(1.5, 0.1) -> \xca?\xc0\x00\x00\xcb?\xb9\x99\x99\x99\x99\x99\x9a
cmsgpack.pack('abc', true, false, nil, 1) -> \xa3abc\xc3\xc2\xc0\x01
cmsgpack.pack({1, 2}, {a = 1}, {}, {[2] = 1}) -> \x92\x01\x02\x81\xa1a\x01\x90\x81\x02\x01
cmsgpack.pack() -> ! bad argument #0 to 'pack' (MessagePack pack needs input.)
cmsgpack.unpack(cmsgpack.pack(1, 'x', 0.1)) -> 1 x 0.10000000000000001
cmsgpack.unpack('\129\161a\146\1\2').a[2] -> 2
cmsgpack.unpack('\207\255\255\255\255\255\255\255\0') -> -256
cmsgpack.unpack('\203\63\248\0\0\0\0\0\0') -> 1.5
cmsgpack.unpack('\202\63\192\0\0') -> 1.5
#{cmsgpack.unpack('')} -> 0
cmsgpack.unpack('\193') -> ! Bad data format in input.
cmsgpack.unpack('\146\1') -> ! Missing bytes in input.
cmsgpack.unpack('\129\192\1') -> ! table index is nil
cmsgpack.unpack('\129\162a') -> ! Missing bytes in input.
cmsgpack.unpack('\129\161a') -> ! Missing bytes in input.
cmsgpack.unpack('\129\202\127\192\0\0\1') -> ! table index is NaN
cmsgpack.unpack('\129\194\194')[false] -> false
cmsgpack.unpack({}) -> ! bad argument #1 to 'unpack' (string expected, got table)
cmsgpack.unpack_one('\1\2\3') -> 1 1
cmsgpack.unpack_one('\1\2\3', 2) -> -1 3
cmsgpack.unpack_one('\1\2\3', 4) -> ! Start offset 4 greater than input length 3.
cmsgpack.unpack_limit('\1\2\3', 2) -> 2 1 2
cmsgpack.unpack_limit('\1\2\3', 2, 1) -> -1 2 3
cmsgpack.unpack_limit('\1\2\3')
    -> ! bad argument #2 to 'unpack_limit' (number expected, got no value)
cmsgpack.unpack_limit('\1\2\3', -1) -> ! Invalid request to unpack with offset of 0 and limit of 3.
struct.pack('>I4', 5) -> \x00\x00\x00\x05
struct.pack('<hB', -2, 255) -> \xfe\xff\xff
struct.pack('>Bc0', 3, 'abc') -> \x03abc
struct.pack('sc2', 'abc', 'xyz') -> abc\x00xy
struct.pack('!4bi', 1, 2) -> \x01\x00\x00\x00\x02\x00\x00\x00
struct.pack('>i8', -5) -> \xff\xff\xff\xff\xff\xff\xff\xfb
struct.pack('>df', 1.5, 0.1) -> ?\xf8\x00\x00\x00\x00\x00\x00=\xcc\xcc\xcd
struct.pack('I33', 1) -> ! integral size 33 is larger than limit of 32
struct.pack('k', 1) -> ! bad argument #1 to 'pack' (invalid format option 'k')
struct.pack('!3b', 1) -> ! alignment 3 is not a power of 2
struct.pack('i', 'x') -> ! bad argument #2 to 'pack' (number expected, got string)
struct.pack('i') -> ! bad argument #2 to 'pack' (number expected, got nil)
struct.pack('c5', 'abc') -> ! bad argument #3 to 'pack' (string too short)
struct.unpack('>Bc0', '\3abcd') -> abc 5
struct.unpack('s>I2', 'abc\0\1\2') -> abc 258 7
struct.unpack('<i2', '\254\255') -> -2 3
struct.unpack('<I2', 'x\254\255', 2) -> 65534 4
struct.unpack('>d', '\63\248\0\0\0\0\0\0') -> 1.5 9
struct.unpack('>I4', 'abc') -> ! bad argument #2 to 'unpack' (data string too short)
struct.unpack('c0', 'a') -> ! format 'c0' needs a previous size
struct.unpack('s', 'a') -> ! unfinished string in data
struct.unpack('b', 'a', 0) -> ! bad argument #3 to 'unpack' (offset must be 1 or greater)
struct.size('>I4h') -> 6
struct.size('!8bi8') -> 16
struct.size('s') -> ! bad argument #1 to 'size' (option 's' has no fixed size)
bit.band(255, 15, 7) -> 7
bit.bor(1, 2, 4) -> 7
bit.bxor(5, 1) -> 4
bit.bnot(0) -> -1
bit.lshift(1, 31) -> -2147483648
bit.lshift(1, 32) -> 1
bit.rshift(-1, 1) -> 2147483647
bit.arshift(-8, 1) -> -4
bit.rol(0x12345678, 8) -> 878082066
bit.ror(0x12345678, 8) -> 2014458966
bit.bswap(0x12345678) -> 2018915346
bit.tobit(2^32 + 5) -> 5
bit.tobit(2^31) -> -2147483648
bit.tobit(2.5) -> 2
bit.tobit(-1.5) -> -2
bit.tohex(255) -> 000000ff
bit.tohex(255, -4) -> 00FF
bit.band('7', 3) -> 3
bit.band('a', 1) -> ! bad argument #1 to 'band' (number expected, got string)
bit.band() -> ! bad argument #1 to 'band' (number expected, got no value)
bit.lshift(1) -> ! bad argument #2 to 'lshift' (number expected, got no value)
"""
PATTERN_CASES = r"""
string.find('a1', 1) -> 2 2
string.find('abc', 'b', -2) -> 2 2
string.find('abc', '', 10) -> 4 3
string.find('a.b', '.', 2, true) -> 2 2
string.find('a\0.c', '\0.') -> 2 3
string.match('abc', '()b()') -> 2 3
string.match('key = value', '^(%w+)%s*=%s*(%w+)$') -> key value
string.match('f(a(b)c)d', '%b()') -> (a(b)c)
string.match('THE (quick) fox', '%f[%a]%a+', 5) -> quick
string.match('"it\'s"', '(["\'])(.-)%1') -> " it's
string.gsub('abc', '%w*', 'x') -> xx 2
string.gsub('abc', '', '-') -> -a-b-c- 4
string.gsub('hello', 'l', '%0%0', 1) -> helllo 1
string.gsub('hello', '(h)(e)', '%2%1%%') -> eh%llo 1
string.gsub('hello', '%w', {h = 'J', e = false, l = 1}) -> Je11o 5
string.gsub('hello', '()(l)', function(at, l) return at .. l end) -> he3l4lo 2
string.gsub('hello', '(l', 'x') -> hexxo 2
string.gmatch('a1b2', '(%a)(%d)')() -> a 1
string.gmatch('^a', '^a')() -> ^a
string.find(nil, 'a') -> ! bad argument #1 to 'find' (string expected, got nil)
string.find('a') -> ! bad argument #2 to 'find' (string expected, got no value)
string.find('a', 'a', 'x') -> ! bad argument #3 to 'find' (number expected, got string)
string.gsub('a', 'b', true) -> ! bad argument #3 to 'gsub' (string/function/table expected)
string.gsub('a', 'a', '%2') -> ! invalid capture index
string.gsub('a', 'a', {a = true}) -> ! invalid replacement value (a boolean)
string.gsub('a', 'a', function() return {} end) -> ! invalid replacement value (a table)
string.gsub('hello', '(l', '%1') -> ! unfinished capture
string.match('abc', '(b') -> ! unfinished capture
string.match('abc', 'b)') -> ! invalid pattern capture
string.match('abc', '%') -> ! malformed pattern (ends with '%')
string.match('abc', '[a') -> ! malformed pattern (missing ']')
string.match('abc', 'x[a') == nil -> true
string.match('abc', '%f') -> ! missing '[' after '%f' in pattern
string.match('abc', '%ba') -> ! unbalanced pattern
string.match('abc', '%1') -> ! invalid capture index
string.match('abc', string.rep('()', 33)) -> ! too many captures
"""


def make_lua(*, has_native_patterns: bool = True) -> Any:
    lua = LuaRuntime(encoding=None, register_eval=False)
    load = lua.eval(LOAD)
    patterns = files("raftkv.kv.lua").joinpath("patterns.lua").read_bytes()
    if not has_native_patterns:
        patterns, count = re.subn(rb"([A-Z]+_STEPS_MAX) = \w+", rb"\1 = 0.2", patterns)
        assert count == 2
    for name, function in load(patterns, b"patterns").items():
        lua.globals()[b"string"][name] = function
    for name in LIBRARIES:
        source = files("raftkv.kv.lua").joinpath(f"{name}.lua").read_bytes()
        lua.globals()[name.encode()] = load(source, name.encode(), object())
    return lua


@pytest.fixture(scope="module")
def lua() -> Any:
    return make_lua()


@pytest.mark.parametrize("case", re.split(r"\n(?! )", CASES.strip()))
def test_calls_return_what_they_do_in_redis(lua: Any, case: str) -> None:
    call, _, expected = re.split(r"(\s+-> )", case, maxsplit=1)
    result = lua.execute(RUN)(call.encode())
    assert result.decode("latin-1").encode("unicode_escape").decode() == expected


@pytest.mark.parametrize("has_native_patterns", [True, False])
def test_patterns_match_what_they_do_in_redis(has_native_patterns: bool) -> None:
    lua = make_lua(has_native_patterns=has_native_patterns)
    for case in PATTERN_CASES.strip().splitlines():
        call, expected = case.rsplit(" -> ", 1)
        assert lua.execute(RUN)(call.encode()).decode() == expected, call


# Texts and patterns that keep the native functions busy for up to many years.
ENDLESS = [
    "string.find(string.rep('a', 100000), 'a*a*a*a*b')",
    "string.match(string.rep('a', 100), string.rep('a*', 20) .. 'b')",
    "string.gsub(string.rep('a', 40), string.rep('a?', 40) .. string.rep('a', 41), '')",
    "string.find(string.rep('(', 1000000), '%b()')",
    "string.gmatch(string.rep('a', 100000), '(.-)(.-)(.-)b')()",
]


@pytest.mark.parametrize("call", ENDLESS)
def test_a_hook_can_stop_every_search(lua: Any, call: str) -> None:
    run = lua.eval("""function(run, call)
        debug.sethook(function() error("stopped") end, "", 1000000)
        local result = run(call)
        debug.sethook()
        return result
    end""")
    started = time.process_time()
    assert run(lua.execute(RUN), call.encode()).endswith(b"stopped")
    assert time.process_time() - started < 5


@pytest.mark.slow
def test_long_texts_are_matched_as_short_ones(lua: Any) -> None:
    lua.execute("""
        words = "  " .. string.rep("word ", 20000)
        fields = string.rep("key=value;", 5000)
        many = string.rep("a", 200000)
    """)
    run = lua.execute(RUN)
    assert run(b"#string.match(words, '^%s*(.-)%s*$')") == b"99999"
    assert run(b"#string.gsub(fields, '(%w+)=(%w+);', '%2%1')") == b"40000"
    assert run(b"#string.gsub(fields, '(%w+)=(%w+);', {key = 'k'})") == b"5000"
    assert run(b"string.find(many .. 'b', string.rep('a', 20000) .. 'b')") == b"180001 200001"
    assert run(b"string.find(many, string.rep('a', 20000) .. 'b') == nil") == b"true"


def test_values_are_nested_as_deeply_as_in_redis(lua: Any) -> None:
    run = lua.execute(RUN)
    deep = "string.rep('[', %d) .. string.rep(']', %d)"
    assert run(f"#cjson.decode({deep % (1000, 1000)})".encode()) == b"1"
    assert run(f"cjson.decode({deep % (1001, 1001)})".encode()) == (
        b"! Found too many nested data structures (1001) at character 1001"
    )
    lua.execute("loop = {} loop[1] = loop")
    assert run(b"cjson.encode(loop)") == b"! Cannot serialise, excessive nesting (1001)"
    assert run(b"cmsgpack.pack(loop)") == b"\x91" * 16 + b"\xc0"
    assert run(b"#cmsgpack.unpack(string.rep('\\145', 3999) .. '\\1')") == b"1"
    assert run(b"cmsgpack.unpack(string.rep('\\145', 4000) .. '\\1')") == (
        b"! stack overflow (in function mp_decode_to_lua_array)"
    )


def test_settings_of_json() -> None:
    lua = make_lua()
    run = lua.execute(RUN)
    lua.execute("other = cjson.new()")
    assert run(b"cjson.encode_sparse_array(true, 1, 2), cjson.encode({[5] = 1})") == b'true {"5":1}'
    assert run(b"cjson.encode_number_precision(3), cjson.encode({0.12345})") == b"3 [0.123]"
    assert run(b"cjson.encode_invalid_numbers('null'), cjson.encode({1/0})") == b"null [null]"
    assert run(b"cjson.encode_invalid_numbers(true), cjson.encode({-1/0})") == b"true [-inf]"
    assert run(b"cjson.decode_max_depth(1), cjson.decode('[[]]')").startswith(b"! Found too many")
    assert run(b"cjson.decode_invalid_numbers(false), cjson.decode('[01]')").startswith(b"! Expec")
    # Those of another library are its own.
    assert run(b"#other.decode('[[01]]'), other.encode({[5] = 0.12345})") == (
        b"1 [null,null,null,null,0.12345]"
    )


LONG_DOCUMENTS = {
    "quotes": b'["' + b'\\"' * 50_000 + b'"]',
    "characters": b'["' + b"\\u00e9" * 25_000,
    "digits": b"[" + b"1" * 100_000 + b"e5]",
    "blanks": b"[" + b" " * 100_000,
    "strings": b"[" + b'"",' * 25_000 + b"0]",
    "keys": b"{" + b'"a" :1,' * 25_000 + b'"a":0}',
    "broken strings": b'["a' * 50_000,
}


@pytest.mark.parametrize("name", LONG_DOCUMENTS)
def test_reading_json_takes_time_in_proportion_to_its_length(lua: Any, name: str) -> None:
    lua.globals()[b"text"] = LONG_DOCUMENTS[name]
    started = time.process_time()
    lua.execute("pcall(cjson.decode, text)")
    # Going through the text again for each of its bytes would take a minute.
    assert time.process_time() - started < 5


def test_document_round_trips_through_cjson_and_cmsgpack(lua: Any) -> None:
    document = {"id": "7", "data": {"to": ["a@b.example"], "n": 1.5}, "done": False, "more": None}
    lua.globals()[b"text"] = json.dumps(document).encode()
    assert json.loads(lua.execute("return (cjson.encode(cjson.decode(text)))")) == document
    lua.execute("packed = cmsgpack.pack(cjson.decode(text))")
    # A null becomes a nil, and a field that is nil is none.
    del document["more"]
    assert json.loads(lua.execute("return (cjson.encode(cmsgpack.unpack(packed)))")) == document


def test_json_escapes_only_control_bytes_quotes_and_slashes(lua: Any) -> None:
    encode = lua.eval("function(code) return cjson.encode({'a' .. string.char(code)}) end")
    escaped = {code for code in range(256) if encode(code) != b'["a%c"]' % code}
    assert escaped == {*range(32), *b'"/\\\x7f'}
