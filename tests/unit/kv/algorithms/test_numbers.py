"""Numbers as Redis reads and writes them (the differential tests compare many more)."""

from __future__ import annotations

from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.algorithms.numbers import (
    INT64_MAX,
    INT64_MIN,
    add_floats,
    format_float,
    is_infinite,
    parse_c_double,
    parse_double,
    parse_float,
    parse_integer,
)


@given(st.integers(INT64_MIN, INT64_MAX))
def test_every_int64_is_read(number: int) -> None:
    assert parse_integer(b"%d" % number) == number


@pytest.mark.parametrize(
    "text",
    [b"", b"+1", b"-0", b"00", b"01", b" 1", b"1 ", b"1.0", b"0x1", b"1e3", b"-", b"1\n",
     b"9223372036854775808", b"-9223372036854775809", b"9" * 5000, "١".encode()],
)  # fmt: skip
def test_noncanonical_integers_are_rejected(text: bytes) -> None:
    assert parse_integer(text) is None


@pytest.mark.parametrize(
    ("text", "written"),
    [
        (b"0", b"0"),
        (b"-0.0", b"0"),
        (b"3.0e3", b"3000"),
        (b".5", b"0.5"),
        (b"5.", b"5"),
        (b"+7", b"7"),
        (b"0x1.8p1", b"3"),
        (b"-0X10", b"-16"),
        (b"0x.8", b"0.5"),
        (b"0.1", b"0.1"),
        (b"1e0000000000000000002", b"100"),
        (b"1e-0000000000000000002", b"0.01"),
        (b"0e99999999999999999999", b"0"),
        (b"1e-17", b"0.00000000000000001"),
        (b"1e-18", b"0"),
        (b"0" * 5000 + b"1", b"1"),
    ],
)
def test_floats_are_read_and_written(text: bytes, written: bytes) -> None:
    number = parse_float(text)
    assert number is not None
    assert format_float(number) == written


@pytest.mark.parametrize(
    "text",
    [b"", b" 1", b"1 ", b"1e", b"e1", b".", b"0x", b"0xg", b"nan", b"inf", b"1_0", b"1e4933",
     b"1e-5000", b"1e-4951", b"1e99999999999999999999", b"1e-99999999999999999999", b"0x1p16384",
     b"0x1p-99999", b"1" * 5120],
)  # fmt: skip
def test_texts_that_strtold_would_not_take(text: bytes) -> None:
    assert parse_float(text) is None


def test_infinities_are_told_apart() -> None:
    assert is_infinite(b"inf")
    assert is_infinite(b"-INFINITY")
    assert not is_infinite(b"information")


def test_a_number_of_thousands_of_digits_is_written() -> None:
    number = parse_float(b"1e4931")
    assert number is not None
    assert len(format_float(number)) == 4932


def test_sums_are_rounded_to_64_bits_half_to_even() -> None:
    big = Fraction(2**64)
    assert add_floats(big, Fraction(1)) == big
    assert add_floats(big, Fraction(3)) == big + 4
    assert add_floats(big, Fraction(2)) == big + 2
    assert add_floats(-big, Fraction(-1)) == -big
    assert add_floats(big, -big) == 0


def test_a_sum_that_is_too_large_is_none() -> None:
    largest = (Fraction(2) ** 64 - 1) * Fraction(2) ** (16384 - 64)
    assert add_floats(largest, Fraction(0)) == largest
    assert add_floats(largest, largest) is None


@given(st.integers(-(10**15), 10**15), st.integers(-(10**15), 10**15))
def test_integers_below_64_bits_add_up_exactly(first: int, second: int) -> None:
    numbers = parse_float(b"%d" % first), parse_float(b"%d" % second)
    assert None not in numbers
    total = add_floats(*numbers)
    assert total is not None
    assert format_float(total) == b"%d" % (first + second)


def nearest_extended(number: Fraction) -> Fraction | None:
    """Round to an 80-bit float in plain fractions; None on overflow."""
    unit = Fraction(2) ** max(
        abs(number.numerator).bit_length() - number.denominator.bit_length() - 65, -16445
    )
    while abs(number) >= unit * 2**64:
        unit *= 2
    rounded = round(number / unit) * unit
    return rounded if abs(rounded) < 2**16384 else None


# Halfway cases need one or two bits more than the mantissa has.
MANTISSAS = st.integers(-(2**66), 2**66) | st.integers(2**65 - 8, 2**65 + 8)


@given(MANTISSAS, st.sampled_from([-16511, -16447, -16446, -70, -1, 0, 3, 16318, 16319, 16320]))
def test_binary_numbers_are_rounded_half_to_even(mantissa: int, power: int) -> None:
    exact = mantissa * Fraction(2) ** power
    expected = nearest_extended(exact)
    assert add_floats(exact / 3, exact * 2 / 3) == expected
    underflows = exact and not expected
    assert parse_float(b"%#xp%d" % (mantissa, power)) == (None if underflows else expected)


@given(MANTISSAS, st.integers(-30, 30))
def test_decimal_numbers_are_rounded_half_to_even(digits: int, power: int) -> None:
    number = parse_float(b"%d.5e%d" % (digits, power))
    assert number == nearest_extended(Fraction(f"{digits}.5e{power}"))
    assert Fraction(format_float(number).decode()) == round(number, 17)


@pytest.mark.parametrize("prefix", [b"", b"0x"])
def test_a_long_invalid_number_is_refused_without_backtracking(prefix: bytes) -> None:
    """Trying each split of the digits would take hours."""
    text = prefix + b"1" * 1_000_000 + b"x"
    assert parse_double(text) is None
    assert parse_c_double(text) is None
