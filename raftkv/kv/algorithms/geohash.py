"""Geohash encoding of coordinates as sorted set scores, and distances, as in Redis 7.

A score is a 52-bit integer that interleaves latitude and longitude, so nearby points usually have
similar scores. Every node must compute the same distances, but the C library's trigonometric
functions differ in the last bit between systems. They are therefore implemented here, using only
operations that IEEE 754 defines exactly.
"""

from __future__ import annotations

from math import inf, isinf, nextafter, sqrt
from typing import Final, NamedTuple

PI: Final = 3.141592653589793
LONGITUDE_MAX: Final = 180.0
# The limit of the Web Mercator projection.
LATITUDE_MAX: Final = 85.05112878
# In metres; the value that Redis uses.
EARTH_RADIUS: Final = 6372797.560856

_BITS: Final = 26  # per coordinate
# Greater than the score of any point, including those on the edges of the map.
_HIGHEST: Final = 1 << 2 * _BITS + 2
_EVEN_BITS: Final = 0x55555555555555
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"

_SINE: Final[tuple[float, ...]] = tuple((-1) ** n / f for n, f in enumerate(
    (6, 120, 5040, 362880, 39916800, 6227020800, 1307674368000, 355687428096000), 1))  # fmt: skip
_COSINE: Final[tuple[float, ...]] = tuple((-1) ** n / f for n, f in enumerate(
    (2, 24, 720, 40320, 3628800, 479001600, 87178291200, 20922789888000), 1))  # fmt: skip
_ARC: Final[tuple[float, ...]] = tuple((-1) ** n / (2 * n + 1) for n in range(1, 12))


class Point(NamedTuple):
    """A point on the earth, in degrees."""

    longitude: float
    latitude: float


# ---------------------------------------------------------- trigonometry


def _series(square: float, terms: tuple[float, ...]) -> float:
    """Return 1 + terms[0] x² + terms[1] x⁴ + ..."""
    total = 0.0
    for term in reversed(terms):
        total = (total + term) * square
    return 1 + total


def sine(angle: float) -> float:
    """Return the sine of an angle of at most 2π radians."""
    quarter = round(angle / (PI / 2))
    rest = angle - quarter * (PI / 2)
    if quarter % 2:
        value = _series(rest * rest, _COSINE)
    else:
        value = rest * _series(rest * rest, _SINE)
    return -value if quarter % 4 >= 2 else value


def cosine(angle: float) -> float:
    """Return the cosine of an angle of at most 2π radians."""
    return sine(PI / 2 - abs(angle))


def _arctangent(opposite: float, adjacent: float) -> float:
    """Return the angle from 0 to π/2 whose tangent is `opposite / adjacent`."""
    if opposite > adjacent:
        return PI / 2 - _arctangent(adjacent, opposite)
    tangent = opposite / adjacent if adjacent else 0.0
    # Halve the angle twice, so that the series converges quickly.
    tangent /= 1 + sqrt(1 + tangent * tangent)
    tangent /= 1 + sqrt(1 + tangent * tangent)
    return 4 * tangent * _series(tangent * tangent, _ARC)


def distance(one: Point, other: Point) -> float:
    """Return the great-circle distance between two points, in metres."""
    across = sine((other.longitude - one.longitude) * (PI / 180) / 2)
    latitudes = one.latitude * (PI / 180), other.latitude * (PI / 180)
    if not across:
        return EARTH_RADIUS * abs(latitudes[1] - latitudes[0])
    along = sine((latitudes[1] - latitudes[0]) / 2)
    share = along * along + cosine(latitudes[0]) * cosine(latitudes[1]) * across * across
    share = min(share, 1.0)
    return 2 * EARTH_RADIUS * _arctangent(sqrt(share), sqrt(1 - share))


# ---------------------------------------------------------------- scores


def _spread(number: int) -> int:
    """Move bit i to bit 2i, leaving zeros in between."""
    number = (number | number << 16) & 0x0000FFFF0000FFFF
    number = (number | number << 8) & 0x00FF00FF00FF00FF
    number = (number | number << 4) & 0x0F0F0F0F0F0F0F0F
    number = (number | number << 2) & 0x3333333333333333
    return (number | number << 1) & 0x5555555555555555


def _even_bits(number: int) -> int:
    """Collect the even bits; the inverse of `_spread`."""
    number &= 0x5555555555555555
    number = (number | number >> 1) & 0x3333333333333333
    number = (number | number >> 2) & 0x0F0F0F0F0F0F0F0F
    number = (number | number >> 4) & 0x00FF00FF00FF00FF
    number = (number | number >> 8) & 0x0000FFFF0000FFFF
    return (number | number >> 16) & 0x00000000FFFFFFFF


def _cell(degrees: float, highest: float, bits: int) -> int:
    """Return the index of the cell that holds a coordinate, out of 2^bits equal cells."""
    return int((degrees + highest) / (2 * highest) * (1 << bits)) & 0xFFFFFFFF


def score_of(point: Point, latitude_max: float = LATITUDE_MAX) -> int:
    """Encode a point's coordinates as a 52-bit geohash, which is its sorted set score."""
    latitude = _cell(point.latitude, latitude_max, _BITS)
    longitude = _cell(point.longitude, LONGITUDE_MAX, _BITS)
    return _spread(latitude) | _spread(longitude) << 1


def point_of(score: float) -> Point:
    """Decode a sorted set score into the center point of its geohash cell."""
    number = 1 << 63 if isinf(score) else int(score) & (1 << 64) - 1
    return Point(_center(number >> 1, LONGITUDE_MAX), _center(number, LATITUDE_MAX))


def _center(bits: int, highest: float) -> float:
    """Return the coordinate at the center of the cell whose index is in the even bits."""
    cell = _even_bits(bits)
    low = -highest + cell / (1 << _BITS) * (2 * highest)
    high = -highest + (cell + 1) / (1 << _BITS) * (2 * highest)
    return max(-highest, min(highest, (low + high) / 2))


def geohash_of(score: float) -> bytes:
    """Return the standard 11-character geohash of a score."""
    number = score_of(point_of(score), 90.0)
    # 52 bits give ten characters of five bits.
    letters = [_ALPHABET[number >> 52 - 5 * end & 31] for end in range(1, 11)]
    return bytes([*letters, _ALPHABET[0]])


def _degrees_around(center: Point, height: float, width: float) -> tuple[float, float]:
    """Return how far a rectangle reaches in latitude and in longitude; the latter may be `inf`."""
    # Add a margin, so that rounding cannot exclude a point.
    up = height / EARTH_RADIUS * (180 / PI) * 1.000001 + 1e-9
    south, north = center.latitude - up, center.latitude + up
    narrowest = cosine(min(max(abs(south), abs(north)), 90.0) * (PI / 180))
    reach = sine(min(width / EARTH_RADIUS, PI / 2) / 2)
    aside = inf
    if abs(south) < 90 and abs(north) < 90 and reach < narrowest:
        share = reach / narrowest
        aside = 2 * _arctangent(share, sqrt(1 - share * share)) * (180 / PI) * 1.000001 + 1e-9
    return up, aside


class Window:
    """Tells from its score alone that a point of `ranges_around` lies outside the rectangle."""

    def __init__(self, center: Point, height: float, width: float) -> None:
        up, aside = _degrees_around(center, height, width)
        self._south, self._north = _spread_bounds(center.latitude, up, LATITUDE_MAX)
        self._west, self._east = _spread_bounds(center.longitude, aside, LONGITUDE_MAX)

    def may_hold(self, score: float) -> bool:
        number = int(score)
        return (
            self._south <= number & _EVEN_BITS <= self._north
            and self._west <= number >> 1 & _EVEN_BITS <= self._east
        )


def _spread_bounds(middle: float, reach: float, highest: float) -> tuple[int, int]:
    """Return the first and last cell within reach, with spread bits, which keep their order."""
    if reach >= 90 or abs(middle) + reach >= highest:
        return 0, _EVEN_BITS
    first, last = _cell(middle - reach, highest, _BITS), _cell(middle + reach, highest, _BITS)
    return _spread(first), _spread(last)


def score_from(bound: int) -> float:
    """Return the lowest score that is not below a bound. On the map's edges, not all are exact."""
    score = float(bound)
    return nextafter(score, inf) if int(score) < bound else score


def ranges_around(center: Point, height: float, width: float) -> list[tuple[int, int]]:
    """Return geohash score ranges that cover a rectangle, plus a small area around it.

    Args:
        center: The center of the rectangle.
        height: Metres from the center to the northern and southern edges.
        width: Metres from the center to the western and eastern edges.

    Returns:
        Ascending, disjoint ranges, each with an inclusive start and an exclusive end.
    """
    up, aside = _degrees_around(center, height, width)
    south, north = center.latitude - up, center.latitude + up
    bits = _BITS
    while bits and (
        up * 2 > 2 * LATITUDE_MAX / (1 << bits) or aside * 2 > 2 * LONGITUDE_MAX / (1 << bits)
    ):
        bits -= 1
    if not bits:
        return [(0, _HIGHEST)]
    # The northern and eastern edges of the map are cells of their own.
    edge = 1 << bits
    rows = range(
        _cell(max(south, -LATITUDE_MAX), LATITUDE_MAX, bits),
        _cell(min(north, LATITUDE_MAX), LATITUDE_MAX, bits) + 1,
    )
    first = int((center.longitude - aside + LONGITUDE_MAX) // (2 * LONGITUDE_MAX / (1 << bits)))
    last = int((center.longitude + aside + LONGITUDE_MAX) // (2 * LONGITUDE_MAX / (1 << bits)))
    # Longitudes wrap around at 180 degrees.
    columns = {column % edge for column in range(first, last + 1)}
    if 0 in columns:
        columns.add(edge)
    shift = 2 * (_BITS - bits)
    cells = sorted(_spread(row) | _spread(column) << 1 for row in rows for column in columns)
    return [(cell << shift, (cell + 1) << shift) for cell in cells]
