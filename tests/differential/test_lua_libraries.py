"""The libraries of scripts answer what those of Redis answer, whatever they are given.

Each script runs in Redis and in plain Lua 5.1 with our libraries, once for each
of many random arguments. Results are compared as text, which also shows the
order of the elements of a table and the line that an error names.
"""

from __future__ import annotations

import json
import random
import re
from importlib.resources import files
from typing import Any

import pytest
from lupa.lua51 import LuaRuntime

from tests.support.differential.redis_process import RedisConnection

LIBRARIES = ["cjson", "cmsgpack", "struct", "bit"]
LOAD = """
function(source, name, null)
  local function check_time() end
  return assert(loadstring(source, "=" .. name))(null, check_time)
end
"""
# What the script does with one argument `a` comes between the two, on line 18.
BEFORE = rb"""
local null = cjson.null
local function show(value)
  if type(value) == 'string' then
    return #value .. ':' .. value
  elseif type(value) == 'number' then
    return value ~= value and 'nan' or string.format('%.17g', value)
  elseif type(value) ~= 'table' then
    return value == null and 'null' or tostring(value)
  end
  local parts = {}
  for key, item in next, value do
    parts[#parts + 1] = show(key) .. '=' .. show(item)
  end
  return '{' .. table.concat(parts, ',') .. '}'
end
local function run(a)
"""
AFTER = rb"""
end
local function show_all(...)
  local parts = {}
  for index = 1, select('#', ...) do
    parts[index] = show((select(index, ...)))
  end
  return table.concat(parts, ' ')
end
local shown = {}
for index, a in ipairs(ARGV) do
  shown[index] = show_all(pcall(run, a))
end
return shown
"""


class Sides:
    """Redis, and Lua with our libraries."""

    def __init__(self, redis: RedisConnection) -> None:
        self.redis = redis
        self.lua = LuaRuntime(encoding=None, register_eval=False)
        self.load = self.lua.eval(LOAD)
        for name in LIBRARIES:
            source = files("raftkv.kv.lua").joinpath(f"{name}.lua").read_bytes()
            self.lua.globals()[name.encode()] = self.load(source, name.encode(), object())

    def use_patterns(self, *, has_native: bool) -> None:
        """Give scripts our pattern functions, with the native ones behind them or without."""
        source = files("raftkv.kv.lua").joinpath("patterns.lua").read_bytes()
        if not has_native:
            source, count = re.subn(rb"([A-Z]+_STEPS_MAX) = \w+", rb"\1 = 0.2", source)
            assert count == 2
        for name, function in self.load(source, b"patterns").items():
            self.lua.globals()[b"string"][name] = function

    def check(self, script: bytes, arguments: list[bytes]) -> None:
        """Run a script, whose argument is `a`, for each argument on both sides."""
        source = BEFORE + script + AFTER
        theirs: Any = self.redis.call(b"EVAL", source, b"0", *arguments)
        assert isinstance(theirs, list), theirs
        self.lua.globals()[b"ARGV"] = self.lua.table_from(arguments)
        ours = list(self.load(source, b"user_script").values())
        for argument, one, other in zip(arguments, ours, theirs, strict=True):
            assert one == other, (script, argument)


@pytest.fixture(scope="module")
def sides(redis_connection: RedisConnection) -> Sides:
    return Sides(redis_connection)


@pytest.fixture
def source(request: pytest.FixtureRequest) -> random.Random:
    return random.Random(request.node.name)


NUMBERS = [0, 1, -1, 127, 128, 255, 256, 65535, 65536, -32, -33, -128, -129, -32768, -32769]
NUMBERS += [2**31 - 1, 2**31, 2**32 - 1, 2**32, -(2**31), -(2**31) - 1, 2**53, 2**63, -(2**63)]
TEXTS = ["", "a", "1", "é", "😀", '"\\/\b\f\n\r\t\x7f\x00\x1f', "x" * 31, "x" * 32, "x" * 256]


def value(source: random.Random, depth: int = 0) -> Any:
    chance = source.random()
    if depth < 4 and chance < 0.25:
        return [value(source, depth + 1) for _ in range(source.choice([0, 1, 4, 17]))]
    if depth < 4 and chance < 0.5:
        names = [f"{source.choice(TEXTS[:6])}{source.randrange(30)}" for _ in range(17)]
        return {name: value(source, depth + 1) for name in names[: source.choice([0, 2, 6, 17])]}
    numbers = [source.choice(NUMBERS), source.uniform(-1e20, 1e20), source.random()]
    return source.choice([None, True, False, *numbers, source.choice(TEXTS), source.choice(TEXTS)])


def document(source: random.Random) -> bytes:
    separators = source.choice([(",", ":"), (", ", ": "), (" ,\t", "\r\n:")])
    indent = source.choice([None, None, 2])
    is_ascii = source.random() < 0.5
    return json.dumps(
        value(source), separators=separators, indent=indent, ensure_ascii=is_ascii
    ).encode()


JSON_PIECES = rb"""[ ] { } , : "a" " \ \u 00e9 \ud83d \ude00 1 - + . e5 0x 0 true false null nan inf
Infinity x "b": "k":1 1.5 "a\n" \" 9 p1""".split()
JSON_PIECES += [b" ", b"\n", b"\f", b"\0", b"\1", b"\xff"]


def broken_document(source: random.Random) -> bytes:
    if source.random() < 0.5:
        return b"".join(source.choices(JSON_PIECES, k=source.randrange(1, 12)))
    whole = document(source)
    cut = source.randrange(len(whole))
    return whole[:cut] + source.choice(JSON_PIECES) + whole[cut + source.randrange(3) :]


@pytest.mark.slow
def test_json_is_read_and_written_alike(sides: Sides, source: random.Random) -> None:
    sides.check(
        b"local value = cjson.decode(a) local text = cjson.encode(value) return value, text",
        [document(source) for _ in range(500)],
    )


@pytest.mark.slow
def test_broken_json_is_refused_alike(sides: Sides, source: random.Random) -> None:
    broken = [broken_document(source) for _ in range(3000)]
    sides.check(b"local value = cjson.decode(a) return value", broken)
    sides.check(
        b"""
        cjson.decode_invalid_numbers(false)
        local is_good, value = pcall(cjson.decode, a)
        cjson.decode_invalid_numbers(true)
        return is_good, value
        """,
        broken,
    )


# Makes a table of words such as 1=x, whose keys may be numbers.
TABLE = b"""
local made = {}
for key, item in string.gmatch(a, '(%S+)=(%S+)') do
  made[tonumber(key) or key] = tonumber(item) or item
end
"""
KEYS = [1, 2, 3, 4, 5, 9, 11, 12, 0, -1, 1.5, "x", "inf", "1e15", 2**31 - 1, 2**31, 2**32 + 1]


@pytest.mark.slow
def test_tables_with_any_keys_are_written_alike(sides: Sides, source: random.Random) -> None:
    tables = [
        " ".join(f"{key}=v" for key in source.choices(KEYS, k=source.randrange(12))).encode()
        for _ in range(3000)
    ]
    sides.check(TABLE + b"local text = cjson.encode(made) return text", tables)
    sides.check(TABLE + b"local text = cmsgpack.pack(made) return text", tables)


def number(source: random.Random) -> bytes:
    power = source.choice([1, -1]) * 2.0 ** source.randrange(-1074, 1023)
    factor = source.choice([1, 1.5, 1.1, 1 + 2**-23, 2 - 2**-23, 2 - 2**-24, 1 + 2**-24])
    near = source.choice(NUMBERS) + source.choice([-1, 0, 1, 0.5])
    return repr(source.choice([power * factor, near, float(f"{power:.3g}"), -0.0])).encode()


@pytest.mark.slow
def test_numbers_are_packed_alike(sides: Sides, source: random.Random) -> None:
    numbers = [number(source) for _ in range(10_000)] + [b"inf", b"-inf", b"nan", b"-nan"]
    sides.check(
        b"local text = cmsgpack.pack(tonumber(a)) return text, (cmsgpack.unpack(text))", numbers
    )


@pytest.mark.slow
def test_cmsgpack_round_trips_match_redis(sides: Sides, source: random.Random) -> None:
    sides.check(
        b"local text = cmsgpack.pack(cjson.decode(a), a) return text, cmsgpack.unpack(text)",
        [document(source) for _ in range(300)],
    )


def message(source: random.Random) -> bytes:
    """Return anything from nearly right to rubbish, without tables as keys, whose order varies."""
    parts = []
    for _ in range(source.randrange(1, 7)):
        code = source.choice(
            [source.randrange(256), source.randrange(0x90, 0xA4), source.randrange(0xC0, 0xE0)]
        )
        parts.append(bytes([code]))
        if 0xC4 <= code < 0xE0 and source.random() < 0.7:
            parts.append(source.randbytes(source.choice([1, 2, 4, 8])))
        parts.append(bytes(source.choice([0, 0, 1, 3])))
    return b"".join(parts)


@pytest.mark.slow
def test_any_bytes_are_unpacked_alike(sides: Sides, source: random.Random) -> None:
    # Tables as keys come in the order of their addresses.
    for script in (
        b"local x, y, z = cmsgpack.unpack(a)",
        b"local x, y, z = cmsgpack.unpack_one(a, #a % 4)",
        b"local x, y, z = cmsgpack.unpack_limit(a, 2, #a % 2)",
    ):
        messages = [message(source) for _ in range(3000)]
        sides.check(
            script + b" if show({x, y, z}):find('{[^=]*}=') then return end return x, y, z",
            messages,
        )


PATTERN_PIECES = rb"""a b . %a [ab] [^a] [a-b] %w x $ ^ ( ) () %1 %b() %bab %f[a] %f[^%w] % [ ] %2
%f %b %z %. - [%a] []] [^] (a) (.-) (%w*) + %D [a%]""".split()
PATTERN_PIECES += [b"\0", b"\x80"]


def pattern(source: random.Random) -> bytes:
    pieces = PATTERN_PIECES[: source.choice([10, len(PATTERN_PIECES)])]
    parts = [
        source.choice(pieces) + source.choice([b"", b"", b"", b"*", b"+", b"-", b"?"])
        for _ in range(source.randrange(7))
    ]
    return source.choice([b"", b"", b"^"]) + b"".join(parts) + source.choice([b"", b"", b"$"])


def subject(source: random.Random) -> bytes:
    letters = source.choice([b"ab", b"ab", b"aabb()x. \0\x80"])
    return bytes(source.choices(letters, k=source.randrange(14)))


@pytest.mark.slow
@pytest.mark.parametrize("has_native", [True, False])
def test_patterns_match_alike(sides: Sides, source: random.Random, has_native: bool) -> None:
    sides.use_patterns(has_native=has_native)
    searches = [subject(source) + b"\1" + pattern(source) for _ in range(3000)]
    for call in (
        b"string.find(s, p)",
        b"string.find(s, p, -2)",
        b"string.match(s, p, #s % 4)",
        b"string.gsub(s, p, '<%1>')",
        b"string.gsub(s, p, '<%2%0%%%', 2)",
        b"string.gsub(s, p, {a = 'q', b = false, ab = 5, [2] = 'z'})",
        b"(function() local t = {} for x in s:gmatch(p) do t[#t + 1] = x end return t end)()",
        b"string.gsub(s, p, function(x, y) if x ~= 'a' then return (y or 'n') .. x end end)",
    ):
        split = b"local at = string.find(a, '\\1') local s, p = a:sub(1, at - 1), a:sub(at + 1) "
        sides.check(split + b"local found = {" + call + b"} return found", searches)


# Runs a call that is written in the argument.
CALL = (
    b"local all = {assert(loadstring('local all = {' .. a .. '} return unpack(all)'))()} return all"
)
FORMATS = """
b B h H i I l L T f d x i3 i8 I8 i7 I5 i16 >i16 >I9 i9 i10 i17 i32 > < ! !2 !8 !16 s c0 c1 c2 c bc0
!3 i0 i33 z = \\0
"""
EDGES = """
0 1 -1 255 256 -129 1.5 2.5 -1.5 0.5 -0.5 0.1 2^31 -2^31 2^32+5 2^51+5 -2^52-5 2^53+2 2^60+2^20
2^63 -2^63 2^64 1e30 -1e30 1e300 1e-300 1e-45 2^-149*1.5 2^-126 2^-1074 1/0 -1/0 0/0 -(0/0)
16777217 16777219 3.4028235677973366e38 0xdeadbeef
"""
OPERATIONS = "tobit bnot band bor bxor lshift rshift arshift rol ror bswap tohex"
OTHERS = ["'7'", "'abc'", "'a\\0b'", "''", "nil", "{}", "true"]


def edge(source: random.Random) -> str:
    if source.random() < 0.1:
        return source.choice(OTHERS)
    any_number = repr(source.uniform(-1, 1) * 2.0 ** source.randrange(-160, 160))
    return source.choice([source.choice(EDGES.split()), any_number])


def format_of(source: random.Random) -> str:
    return "'" + "".join(source.choices([*FORMATS.split(), " "], k=source.randrange(6))) + "'"


@pytest.mark.slow
def test_structures_are_packed_and_unpacked_alike(sides: Sides, source: random.Random) -> None:
    calls = []
    for _ in range(5000):
        values = [format_of(source), *(edge(source) for _ in range(source.randrange(6)))]
        calls.append(f"struct.pack({','.join(values)})")
        calls.append(f"struct.size({format_of(source)})")
        codes = source.choices([0, 0, 1, 2, 49, 63, 127, 128, 240, 255], k=source.randrange(40))
        text = "".join(f"\\{code:03}" for code in codes)
        offset = source.choice(["", "", "", ", 2", ", 5", ", 0", ", -1", ", 40", ", nil", ", {}"])
        calls.append(f"struct.unpack({format_of(source)}, '{text}'{offset})")
    sides.check(CALL, [call.encode() for call in calls])


@pytest.mark.slow
def test_bits_are_changed_alike(sides: Sides, source: random.Random) -> None:
    calls = []
    for _ in range(20_000):
        values = ",".join(edge(source) for _ in range(source.choice([0, 1, 2, 2, 2, 3])))
        calls.append(f"bit.{source.choice(OPERATIONS.split())}({values})")
    sides.check(CALL, [call.encode() for call in calls])
