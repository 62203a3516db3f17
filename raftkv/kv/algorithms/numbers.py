"""Parses, adds and formats numbers as Redis does, with the same result on every machine.

Redis adds floats in the x87's 80-bit format (`long double`), which Python and other processors
lack. INCRBYFLOAT therefore uses exact fractions here, rounded to a 64-bit mantissa wherever the x87
would round. All nodes then agree with each other and with Redis to the last digit.
"""

from __future__ import annotations

import re
from decimal import Decimal
from fractions import Fraction
from typing import Final

INFINITY: Final = float("inf")
INT64_MAX: Final = 2**63 - 1
INT64_MIN: Final = -(2**63)

_ZERO: Final = 0x30
_SHORT_DIGITS_MAX: Final = 18  # Always within 64 bits.
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
# Possessive, because backtracking over the digits would take quadratic time.
_DECIMAL: Final = re.compile(rb"[+-]?(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?")
_HEXADECIMAL: Final = re.compile(
    rb"([+-]?)0[xX](?:([0-9a-fA-F]++)\.?([0-9a-fA-F]*+)|\.([0-9a-fA-F]++))(?:[pP]([+-]?[0-9]++))?"
)
_INFINITE: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)

# Source: the buffer of string2ld() in Redis 7.
_FLOAT_TEXT_BYTES_MAX: Final = 5 * 1024 - 1
# Digits and a point of this length can neither overflow nor underflow a double.
_PLAIN_BYTES_MAX: Final = 300
# Properties of the x87 extended format.
_MANTISSA_BITS: Final = 64
_EXPONENT_MAX: Final = 16384
_EXPONENT_MIN: Final = -16445
# Numbers beyond these exponents are rejected without being constructed.
_DECIMAL_EXPONENT_MAX: Final = 4932
_DECIMAL_EXPONENT_MIN: Final = -4951
_FRACTION_DIGITS: Final = 17


def parse_integer(text: bytes) -> int | None:
    """Parse a 64-bit integer in Redis' strict form, or return None.

    No plus sign, no whitespace, no leading zeros, no `-0`.
    """
    if len(text) <= _SHORT_DIGITS_MAX and text.isdigit() and (text[0] != _ZERO or len(text) == 1):
        return int(text)
    if _INTEGER.fullmatch(text) is None:
        return None
    number = int(text)
    return number if INT64_MIN <= number <= INT64_MAX else None


def is_infinite(text: bytes) -> bool:
    """Whether the text denotes infinity, which is a valid float but not a valid increment."""
    return _INFINITE.fullmatch(text) is not None


def parse_float(text: bytes) -> Fraction | None:
    """Parse a finite decimal or hexadecimal number into the nearest 80-bit float.

    Returns:
        None if `strtold` would not consume the whole text, or would report overflow or underflow.
    """
    if len(text) > _FLOAT_TEXT_BYTES_MAX:
        return None
    if _DECIMAL.fullmatch(text) is not None:
        return _parse_decimal(text)
    match = _HEXADECIMAL.fullmatch(text)
    return None if match is None else _parse_hexadecimal(match)


def parse_double(text: bytes) -> float | None:
    """Parse a number or an infinity into the nearest double.

    Returns:
        None for NaN, and if `strtod` would not consume the whole text or would report overflow or
        underflow.
    """
    is_plain = len(text) <= _PLAIN_BYTES_MAX and text.replace(b".", b"", 1).isdigit()
    if is_plain or is_infinite(text):
        return float(text)
    if _DECIMAL.fullmatch(text) is not None:
        number = float(text)
        digits = re.split(rb"[eE]", text)[0]
    elif _HEXADECIMAL.fullmatch(text) is not None:
        try:
            number = float.fromhex(text.decode())
        except OverflowError:
            return None
        digits = re.split(rb"[pP]", text)[0].lower().partition(b"x")[2]
    else:
        return None
    is_zero = not digits.strip(b"+-.0")
    return None if number in (INFINITY, -INFINITY) or (not number and not is_zero) else number


def parse_c_double(text: bytes) -> float | None:
    """Parse a double like C's `strtod`: stop at NUL, read empty text as 0, overflow to infinity.

    Returns:
        None if the text has trailing characters or is not a number.
    """
    if text.isdigit():
        return float(text)
    text = text.split(b"\0", 1)[0]
    if not text:
        return 0.0
    text = text.lstrip(b" \t\n\v\f\r")
    number = parse_double(text)
    if number is not None:
        return number
    if _DECIMAL.fullmatch(text) is not None:
        return float(text)
    if _HEXADECIMAL.fullmatch(text) is None:
        return None
    try:
        return float.fromhex(text.decode())
    except OverflowError:
        return -INFINITY if text.startswith(b"-") else INFINITY


def add_floats(first: Fraction, second: Fraction) -> Fraction | None:
    """Return the sum, rounded to x87 80-bit precision, or None on overflow."""
    top, bottom = first.as_integer_ratio()
    other_top, other_bottom = second.as_integer_ratio()
    return _round_to_extended(top * other_bottom + other_top * bottom, bottom * other_bottom)


def format_float(number: Fraction) -> bytes:
    """Format like `%.17Lf`, without trailing zeros."""
    top, bottom = number.as_integer_ratio()
    sign = b"-" if top < 0 else b""
    # printf rounds the exact value half to even.
    scaled = _nearest(abs(top) * 10**_FRACTION_DIGITS, bottom)
    # Why not str(): Python limits the digits of an int, not those of a Decimal.
    digits = format(Decimal(scaled), "f").encode().rjust(_FRACTION_DIGITS + 1, b"0")
    whole, fraction = digits[:-_FRACTION_DIGITS], digits[-_FRACTION_DIGITS:].rstrip(b"0")
    if not fraction:
        return b"0" if whole == b"0" else sign + whole
    return sign + whole + b"." + fraction


def _parse_decimal(text: bytes) -> Fraction | None:
    mantissa, _, exponent = text.lower().partition(b"e")
    significant = Decimal(mantissa.decode())
    if not significant:
        return Fraction(0)
    power = _parse_exponent(exponent)
    magnitude = significant.adjusted() + power
    if not _DECIMAL_EXPONENT_MIN - 1 <= magnitude <= _DECIMAL_EXPONENT_MAX:
        return None
    top, bottom = significant.as_integer_ratio()
    if power < 0:
        return _round_to_extended(top, bottom * 10**-power, zero=False)
    return _round_to_extended(top * 10**power, bottom, zero=False)


def _parse_hexadecimal(match: re.Match[bytes]) -> Fraction | None:
    sign, whole, fraction, bare_fraction, exponent = match.groups()
    fraction = fraction or bare_fraction or b""
    significant = int((whole or b"") + fraction, 16)
    if not significant:
        return Fraction(0)
    power = _parse_exponent(exponent or b"") - 4 * len(fraction)
    if not _EXPONENT_MIN - 1 <= significant.bit_length() + power <= _EXPONENT_MAX + 1:
        return None
    top, bottom = _shifted(-significant if sign == b"-" else significant, 1, power)
    return _round_to_extended(top, bottom, zero=False)


def _parse_exponent(text: bytes) -> int:
    """Parse an exponent, truncated to 12 digits.

    Such an exponent is out of range anyway, and int() rejects very long input.
    """
    digits = text.lstrip(b"+-").lstrip(b"0")[:12]
    return int(digits or b"0") * (-1 if text.startswith(b"-") else 1)


def _round_to_extended(top: int, bottom: int, *, zero: bool = True) -> Fraction | None:
    """Round `top / bottom` half to even to a 64-bit mantissa; `bottom` is positive.

    This takes integers because arithmetic on fractions is several times slower.

    Returns:
        None on overflow. Unless `zero` is set, also None if a non-zero number rounds to zero.
    """
    if not top:
        return Fraction(0)
    # 2**(exponent - 1) <= |number| < 2**exponent
    exponent = top.bit_length() - bottom.bit_length()
    scaled_top, scaled_bottom = _shifted(abs(top), bottom, -exponent)
    if scaled_top >= scaled_bottom:
        exponent += 1
    power = max(exponent - _MANTISSA_BITS, _EXPONENT_MIN)
    mantissa = _nearest(*_shifted(top, bottom, -power))
    if mantissa.bit_length() + power > _EXPONENT_MAX or not (mantissa or zero):
        return None
    return Fraction(*_shifted(mantissa, 1, power))


def _shifted(top: int, bottom: int, power: int) -> tuple[int, int]:
    """Multiply the ratio `top / bottom` by `2**power`."""
    return (top << power, bottom) if power >= 0 else (top, bottom << -power)


def _nearest(top: int, bottom: int) -> int:
    """Round `top / bottom` half to even; `bottom` is positive."""
    quotient, remainder = divmod(top, bottom)
    return quotient + (2 * remainder + (quotient & 1) > bottom)
