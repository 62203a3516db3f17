"""What the expressions of APPLY and FILTER compute, and which are refused."""

import re

import pytest

from raftkv.errors import CommandError
from tests.support.kv.searched_store import SearchedStore


@pytest.fixture(scope="module")
def store():
    store = SearchedStore("SCHEMA n NUMERIC t TEXT absent TAG p GEO")
    store.write("HSET k n 2.50 t 'Red fox' p 13.4,52.5 raw 007 long", "x" * 600_000)
    return store


def value_of(store, expression):
    (row,) = store.rows("*", "LOAD 2 raw long PARAMS 2 w fox APPLY", expression, "AS", "x")
    return row["x"]


def cases(table):
    return [tuple(map(str.strip, line.split("→"))) for line in table.strip().splitlines()]


# 1709210096 is Thursday, 2024-02-29 12:34:56 UTC.
VALUES = r"""
@n → 2.5
@raw → 007
@raw + 1 → 8
1 + 2 * 3 - 4 / 8 → 6.5
10 - 2 - 3 → 5
2 ^ 3 ^ 2 → 512
-2 ^ 2 → 4
@n -1 → 1.5
7.5 % 2 → 1.5
1 / 3 → 0.333333333333
1e15 + 1 → 1000000000000001
-1 / 0 → -inf
0 / 0 → nan
1 % 0 → nan
10 ^ 999 → inf
1 < 2 == 1 → 1
@raw == 7 → 1
@raw == '7' → 0
@t < "a" → 1
1 || 0 && 0 → 1
!0 && !'' → 1
exists(@absent) && @absent == 'a' → 0
case(@n > 2, 'big', @absent) → big
null == null → 1
'it\'s' → it's
$w → fox
log(0) → -inf
sqrt(-1) → nan
LOG2(8) + exp(0) + abs(-1) + ceil(@n) + floor(@n) → 10
floor(-inf) → -inf
abs(@t) → nan
upper(@t) → RED FOX
lower('ÉA') → éa
strlen(@t) + startswith(@t, 'Red') + contains('aXaa', 'a') → 11
substr(@t, 4, -1) → fo
substr(@t, -3, 99) → fox
format('%s%% %s', @n, null) → 2.5% (null)
to_number(@raw) → 7
to_str(@n) → 2.5
geodistance(@p, 13.4, 52.5) → 0
floor(geodistance('0,0', '0,1') / 1000) → 111
geodistance(@t, @p) → nan
timefmt(1709210096) → 2024-02-29T12:34:56Z
timefmt(month(1709210096), '%D %R') → 02/01/24 00:00
day(1709210096) % 86400 + hour(1709210096) % 3600 + minute(1709210096) % 60 → 0
year(1709210096) + monthofyear(1709210096) / 10 → 2024.1
format('%s %s', dayofweek(1709210096), dayofmonth(1709210096)) → 4 29
dayofyear(1709210096) → 59
parsetime('2024-02-29 12:34:56', '%F %T') → 1709210096
parsetime('Thu, 29  feb 24 12:34:56 AM -1200', '%a, %d %b %y %I:%M:%S %p %z') → 1709210096
parsetime('2024060Z 5%', '%Y%j%z %H%%') → 1709182800
parsetime('March 1 1970 1pm +01:00', '%B %d %Y %I%p %z') → 5140800
"""


@pytest.mark.parametrize(("expression", "value"), cases(VALUES))
def test_expression_has_its_value(store, expression, value):
    assert value_of(store, expression) == value


@pytest.mark.parametrize(
    "expression",
    [
        "upper(1)",
        "year(1e99)",
        "parsetime('x', '%Y')",
        "parsetime('1x', '%d')",
        "parsetime('2023-02-29', '%F')",
    ],
)
def test_expression_without_a_value_is_null(store, expression):
    assert value_of(store, expression) is None


def test_parsetime_compiles_no_regular_expression_from_its_format(store, monkeypatch):
    value_of(store, "1")
    with monkeypatch.context() as patch:
        patch.setattr(re, "_compile", None)
        value = value_of(store, "parsetime('1971 new', '%Y new')")
    assert value == "31536000"


def test_split_returns_a_list(store):
    assert value_of(store, "split(' a;b, ,c', ',;')") == ["a", "b", "c"]


ERRORS = r"""
1 + → Syntax error at offset 3 near the end
(1 → expected )
1 2 → expected an operator
@n = 1 → Syntax error
'open → Syntax error
__import__('os') → the function __import__()
substr(@t) → takes 3 arguments, not 1
exists(1) → expected property
@nope → Property `nope` not loaded nor in pipeline
@absent → value for `absent`
@t + 1 → Could not convert `Red fox` to a number
$nope → No such parameter `nope`
format('%d', 1) → only %s
format('%s') → Not enough arguments
format('%s%s', @long, @long) → at most 1048576 bytes
timefmt(1, '%999999999Y') → %9 in the format
split(@long, 'x') → at most 100000 values
"""


@pytest.mark.parametrize(("expression", "error"), cases(ERRORS))
def test_error_names_the_cause(store, expression, error):
    with pytest.raises(CommandError, match=re.escape(error)):
        value_of(store, expression)


@pytest.mark.parametrize(
    ("part", "count", "error"),
    [
        ("(", 5000, "nested at most 32"),
        ("!", 5000, "nested at most 32"),
        ("2^", 5000, "nested at most 32"),
        ("abs(", 5000, "nested at most 32"),
        ("1+", 5000, "at most 4096 operands"),
        ("1+", 40_000, "at most 65536 bytes"),
        ("strlen(@long)+", 20, "bytes for one row"),
    ],
)
def test_oversized_expression_is_refused(store, part, count, error):
    with pytest.raises(CommandError, match=error):
        value_of(store, part * count + "1")


def test_a_long_series_of_alternatives_needs_no_depth(store):
    alternatives = [f"(@t == 'route {n}' && @n < 9)" for n in range(700)]
    assert value_of(store, " || ".join([*alternatives, "@n"])) == "1"
