"""Geospatial commands (GEOADD, GEOSEARCH, ...) on sorted sets, with the semantics of Redis 7.

Batches contain no floats, so coordinates and distances are logged as the client wrote them. GEOADD
is logged as a ZADD whose scores come from `algorithms.geohash`.
"""

from __future__ import annotations

from math import isfinite
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.geohash import (
    EARTH_RADIUS,
    LATITUDE_MAX,
    LONGITUDE_MAX,
    PI,
    Point,
    Window,
    distance,
    geohash_of,
    point_of,
    ranges_around,
    score_from,
    score_of,
)
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
    parse_key_and_elements,
)
from raftkv.kv.catalog.opcodes import Command, GeoFlag, Opcode, ZaddFlag
from raftkv.kv.commands.events import emits_for_target
from raftkv.kv.commands.operation import ONE_KEY, TWO_KEYS, Operation
from raftkv.kv.commands.sorted_set_value import SortedSet, sorted_set_of
from raftkv.kv.commands.strings import NOT_A_FLOAT
from raftkv.kv.state.collection import charge, store_result
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import Decimals, NullArray

BAD_UNIT: Final = "ERR unsupported unit provided. please use M, KM, FT, MI"
NO_MEMBER: Final = "ERR could not decode requested zset member"
NOT_A_RADIUS: Final = "ERR need numeric radius"
NOT_A_WIDTH: Final = "ERR need numeric width"
NOT_A_HEIGHT: Final = "ERR need numeric height"
NEGATIVE_RADIUS: Final = "ERR radius cannot be negative"
NEGATIVE_SIDE: Final = "ERR height or width cannot be negative"
COUNT_TOO_SMALL: Final = "ERR COUNT must be > 0"
ANY_WITHOUT_COUNT: Final = "ERR the ANY argument requires COUNT argument"
ONE_CENTER: Final = "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}"
ONE_SHAPE: Final = "ERR exactly one of BYRADIUS and BYBOX can be specified for {}"
STORES_ONLY_MEMBERS: Final = (
    "ERR {} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
)

# Metres per unit.
_UNITS: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_FLAG_OPTIONS: Final = {
    b"WITHDIST": GeoFlag.WITH_DISTANCE,
    b"WITHHASH": GeoFlag.WITH_SCORE,
    b"WITHCOORD": GeoFlag.WITH_COORDINATES,
    b"ANY": GeoFlag.ANY,
}
_WITH_FLAGS: Final = GeoFlag.WITH_DISTANCE | GeoFlag.WITH_SCORE | GeoFlag.WITH_COORDINATES
_STORING: Final = ("georadius", "georadiusbymember")


def _parse_point(longitude: bytes, latitude: bytes) -> Point:
    """Parse a longitude and a latitude.

    Raises:
        CommandError: A coordinate is not a number or is out of range.
    """
    degrees = [parse_double(text) for text in (longitude, latitude)]
    if degrees[0] is None or degrees[1] is None:
        raise CommandError(NOT_A_FLOAT)
    point = Point(degrees[0], degrees[1])
    if abs(point.longitude) > LONGITUDE_MAX or abs(point.latitude) > LATITUDE_MAX:
        shown = f"{point.longitude:f},{point.latitude:f}"
        raise CommandError(f"ERR invalid longitude,latitude pair {shown}")
    return point


def _unit(text: bytes) -> float:
    unit = _UNITS.get(text.upper())
    if unit is None:
        raise CommandError(BAD_UNIT)
    return unit


def parse_geoadd(arguments: list[bytes], limits: Limits) -> Command:
    """GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]"""
    check_key(arguments[1], limits)
    flags = ZaddFlag(0)
    position = 2
    while position < len(arguments) and arguments[position].upper() in (b"NX", b"XX", b"CH"):
        flags |= ZaddFlag[arguments[position].upper().decode()]
        position += 1
    args = arguments[position:]
    if not args or len(args) % 3 or {ZaddFlag.NX, ZaddFlag.XX} <= set(flags):
        raise CommandError(SYNTAX_ERROR)
    pairs: list[bytes] = []
    for start in range(0, len(args), 3):
        longitude, latitude, member = args[start : start + 3]
        check_value(member, limits)
        pairs += (b"%d" % score_of(_parse_point(longitude, latitude)), member)
    return (int(Opcode.ZADD), arguments[1], int(flags), *pairs)


def geopos(keyspace: Keyspace, command: Command) -> object:
    """Execute GEOPOS. Operands: key, member, ..."""
    value = sorted_set_of(keyspace.find(command[1]))
    scores = map(value.get, command[2:])
    return [NullArray() if score is None else _format_point(point_of(score)) for score in scores]


def _format_point(point: Point) -> Decimals:
    """Format longitude and latitude as Redis does."""
    texts = [(b"%.17f" % degrees).rstrip(b"0").rstrip(b".") for degrees in point]
    return Decimals([b"0" if text == b"-0" else text for text in texts])


def geohash(keyspace: Keyspace, command: Command) -> object:
    """Execute GEOHASH. Operands: key, member, ..."""
    value = sorted_set_of(keyspace.find(command[1]))
    scores = map(value.get, command[2:])
    return [None if score is None else geohash_of(score) for score in scores]


def parse_geodist(arguments: list[bytes], limits: Limits) -> Command:
    """GEODIST key member member [M | KM | FT | MI]"""
    _, key, *members = arguments
    check_key(key, limits)
    if len(members) > 3:
        raise CommandError(SYNTAX_ERROR)
    unit = members[2].upper() if len(members) == 3 else b"M"
    _unit(unit)
    return (int(Opcode.GEODIST), key, *members[:2], unit)


def geodist(keyspace: Keyspace, command: Command) -> object:
    """Execute GEODIST. Operands: key, member, member, unit."""
    _, key, one, other, unit = command
    value = sorted_set_of(keyspace.find(key))
    scores = value.get(one), value.get(other)
    if scores[0] is None or scores[1] is None:
        return None
    return b"%.4f" % (distance(point_of(scores[0]), point_of(scores[1])) / _UNITS[unit])


# ---------------------------------------------------------------- searches


class _Search(NamedTuple):
    """The operands of a search, after its keys.

    Attributes:
        member: The member at the center, or nil.
        longitude, latitude: The center as text, or nil.
        width: The width of the box or the radius of the circle, as text.
        height: The height of the box as text; nil for a circle.
        unit: The unit of width, height and the distances in the result.
        order: 1 for nearest first, -1 for farthest first, 0 for unsorted.
        max_count: Maximum number of members; 0 for all.
        flags: `GeoFlag` bits.
        error_text: The error for invalid options, raised after the key and member checks; or nil.
    """

    member: bytes | None = None
    longitude: bytes | None = None
    latitude: bytes | None = None
    width: bytes = b"0"
    height: bytes | None = None
    unit: bytes = b"M"
    order: int = 0
    max_count: int = 0
    flags: int = 0
    error_text: bytes | None = None


class _Options(NamedTuple):
    """The options of a search that have been parsed so far.

    Attributes:
        search: The operands for the log.
        target: The STORE or STOREDIST key of GEORADIUS, or None.
        has_center, has_shape: Whether the request has specified each.
    """

    search: _Search
    target: bytes | None = None
    has_center: bool = False
    has_shape: bool = False


def _check_length(text: bytes, not_a_number: str, negative: str) -> None:
    number = parse_double(text)
    if number is None:
        raise CommandError(not_a_number)
    if number < 0:
        raise CommandError(negative)


def _with_radius(search: _Search, radius: bytes, unit: bytes) -> _Search:
    _check_length(radius, NOT_A_RADIUS, NEGATIVE_RADIUS)
    _unit(unit)
    return search._replace(width=radius, height=None, unit=unit.upper())


def _with_box(search: _Search, width: bytes, height: bytes, unit: bytes) -> _Search:
    _check_length(width, NOT_A_WIDTH, NEGATIVE_SIDE)
    _check_length(height, NOT_A_HEIGHT, NEGATIVE_SIDE)
    _unit(unit)
    return search._replace(width=width, height=height, unit=unit.upper())


def _parse_area_option(
    found: _Options, option: bytes, rest: list[bytes]
) -> tuple[_Options, int] | None:
    """Parse FROMMEMBER, FROMLONLAT, BYRADIUS or BYBOX.

    Returns:
        The updated options and the number of values consumed; None for any other option.
    """
    search = found.search
    if option == b"FROMMEMBER" and rest and not found.has_center:
        search = search._replace(member=rest[0])
        return found._replace(search=search, has_center=True), 1
    if option == b"FROMLONLAT" and len(rest) > 1 and not found.has_center:
        _parse_point(rest[0], rest[1])
        search = search._replace(longitude=rest[0], latitude=rest[1])
        return found._replace(search=search, has_center=True), 2
    if option == b"BYRADIUS" and len(rest) > 1 and not found.has_shape:
        search = _with_radius(search, rest[0], rest[1])
        return found._replace(search=search, has_shape=True), 2
    if option == b"BYBOX" and len(rest) > 2 and not found.has_shape:
        search = _with_box(search, rest[0], rest[1], rest[2])
        return found._replace(search=search, has_shape=True), 3
    return None


def _parse_other_option(
    found: _Options, name: str, option: bytes, rest: list[bytes]
) -> tuple[_Options, int]:
    """Parse a search option other than center and shape; returns the same as `_parse_area_option`.

    Raises:
        CommandError: The command has no such option.
    """
    search, target, used = found.search, found.target, 0
    if option in _FLAG_OPTIONS:
        search = search._replace(flags=search.flags | _FLAG_OPTIONS[option])
    elif option in (b"ASC", b"DESC"):
        search = search._replace(order=1 if option == b"ASC" else -1)
    elif option == b"COUNT" and rest:
        search, used = search._replace(max_count=integer_argument(rest[0])), 1
        if search.max_count <= 0:
            raise CommandError(COUNT_TOO_SMALL)
    elif option in (b"STORE", b"STOREDIST") and rest and name in _STORING:
        flags = search.flags & ~GeoFlag.DISTANCES
        flags |= GeoFlag.DISTANCES if option == b"STOREDIST" else 0
        search, target, used = search._replace(flags=flags), rest[0], 1
    elif option == b"STOREDIST" and name == "geosearchstore":
        search = search._replace(flags=search.flags | GeoFlag.DISTANCES)
    else:
        raise CommandError(SYNTAX_ERROR)
    return found._replace(search=search, target=target), used


def _options(args: list[bytes], typed: str, search: _Search) -> _Options:
    """Parse the options of GEOSEARCH or of the older GEORADIUS commands.

    Errors are recorded instead of raised, because Redis looks up the key and the member first.

    Source: georadiusGeneric() of Redis 7.
    """
    name = typed.lower()
    is_old = name.startswith("georadius")
    found = _Options(search)
    position = 0
    try:
        while position < len(args):
            option, rest = args[position].upper(), args[position + 1 : position + 4]
            read = None if is_old else _parse_area_option(found, option, rest)
            found, used = read or _parse_other_option(found, name, option, rest)
            position += 1 + used
        _check_options(found, typed, is_old=is_old)
    except CommandError as error:
        return found._replace(search=found.search._replace(error_text=error.message.encode()))
    return found


def _check_options(found: _Options, typed: str, *, is_old: bool) -> None:
    """Reject invalid combinations of options."""
    flags = found.search.flags
    if (found.target is not None or typed.lower() == "geosearchstore") and flags & _WITH_FLAGS:
        storing = "STORE option in GEORADIUS" if is_old else "GEOSEARCHSTORE"
        raise CommandError(STORES_ONLY_MEMBERS.format(storing))
    if not is_old and not found.has_center:
        raise CommandError(ONE_CENTER.format(typed))
    if not is_old and not found.has_shape:
        raise CommandError(ONE_SHAPE.format(typed))
    if flags & GeoFlag.ANY and not found.search.max_count:
        raise CommandError(ANY_WITHOUT_COUNT)


def _parse_search(name: str) -> Parser:
    """Return a parser for one of the GEOSEARCH or GEORADIUS commands."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        keys = arguments[1:3] if name == "geosearchstore" else arguments[1:2]
        for key in keys:
            check_key(key, limits)
        rest = arguments[len(keys) + 1 :]
        search = _Search()
        try:
            if name.startswith("georadiusbymember"):
                search = _Search(member=rest[0])
                search = _with_radius(search, rest[1], rest[2])
                rest = rest[3:]
            elif name.startswith("georadius"):
                _parse_point(rest[0], rest[1])
                search = _Search(longitude=rest[0], latitude=rest[1])
                search = _with_radius(search, rest[2], rest[3])
                rest = rest[4:]
            search, target, _, _ = _options(rest, arguments[0].decode(), search)
        except CommandError as error:
            search, target = search._replace(error_text=error.message.encode()), None
        if target is not None:
            check_key(target, limits)
            keys = [target, *keys]
            search = search._replace(flags=search.flags | int(GeoFlag.BY_RADIUS))
        if len(keys) == 1:
            return (int(Opcode.GEOSEARCH), *keys, *search)
        return (int(Opcode.GEOSEARCHSTORE), *keys, *search)

    return parse


class _Match(NamedTuple):
    distance: float
    score: float
    member: bytes


def _search(keyspace: Keyspace, key: bytes, search: _Search) -> list[_Match]:
    """Return the members that match a search, in the requested order."""
    value = sorted_set_of(keyspace.find(key))
    score = None if search.member is None else value.get(search.member)
    if value.size and search.member is not None and score is None:
        raise CommandError(NO_MEMBER)
    if search.error_text is not None:
        raise CommandError(search.error_text.decode())
    if not value.size:
        return []
    if score is not None:
        center = point_of(score)
    else:
        center = _parse_point(search.longitude or b"", search.latitude or b"")
    unit = _UNITS[search.unit]
    width = (parse_double(search.width) or 0.0) * unit
    height = None if search.height is None else (parse_double(search.height) or 0.0) * unit
    max_count = search.max_count if search.flags & GeoFlag.ANY else value.size
    found: list[_Match] = []
    reach = width if height is None else width / 2
    up = width if height is None else height / 2
    everywhere = PI * EARTH_RADIUS
    window = Window(center, min(up, everywhere), min(reach, everywhere))
    for low, high in ranges_around(center, min(up, everywhere), min(reach, everywhere)):
        first, end = value.count_below(score_from(low)), value.count_below(score_from(high))
        for score, member in value.part(first, end):
            if not window.may_hold(score):
                continue
            point = point_of(score)
            metres = _distance_inside(center, point, reach, None if height is None else up)
            if metres is not None:
                found.append(_Match(metres, score, member))
                if len(found) == max_count:
                    break
        if len(found) == max_count:
            break
    order = search.order or (1 if search.max_count and not search.flags & GeoFlag.ANY else 0)
    if order:
        found = in_order(found)[::order]
    return found[: search.max_count] if search.max_count else found


def _distance_inside(
    center: Point, point: Point, width: float, height: float | None
) -> float | None:
    """Return the distance of `point` from `center`, or None if it is outside the shape."""
    if height is None:
        metres = distance(center, point)
        return metres if metres <= width else None
    if distance(center, Point(center.longitude, point.latitude)) > height:
        return None
    if distance(Point(center.longitude, point.latitude), point) > width:
        return None
    return distance(center, point)


def geosearch(keyspace: Keyspace, command: Command) -> object:
    """Execute GEOSEARCH. Operands: key, then the fields of `_Search`."""
    search = _Search(*command[2:])
    found = _search(keyspace, command[1], search)
    charge(keyspace, len(found))
    flags = search.flags
    if not flags & _WITH_FLAGS:
        return [one.member for one in found]
    unit = _UNITS[search.unit]
    with_distance, with_score, with_coordinates = [
        bool(flags & one)
        for one in (GeoFlag.WITH_DISTANCE, GeoFlag.WITH_SCORE, GeoFlag.WITH_COORDINATES)
    ]
    result: list[object] = []
    for one in found:
        row: list[object] = [one.member]
        if with_distance:
            row.append(b"%.4f" % (one.distance / unit))
        if with_score:
            row.append(int(one.score) if isfinite(one.score) else 0)
        if with_coordinates:
            row.append(_format_point(point_of(one.score)))
        result.append(row)
    return result


def geosearchstore(keyspace: Keyspace, command: Command) -> object:
    """Execute GEOSEARCHSTORE. Operands: target, key, then the fields of `_Search`."""
    _, target, key, *fields = command
    search = _Search(*fields)
    unit = _UNITS[search.unit]
    by_distance = search.flags & GeoFlag.DISTANCES
    found = _search(keyspace, key, search)
    scores = {one.member: one.distance / unit if by_distance else one.score for one in found}
    return store_result(keyspace, target, SortedSet.of(scores))


def _store_event(command: Command) -> bytes:
    return b"georadiusstore" if command[-2] & GeoFlag.BY_RADIUS else b"geosearchstore"


PARSERS: Final[dict[bytes, Parser]] = {
    b"GEOADD": parse_geoadd,
    b"GEOPOS": parse_key_and_elements(Opcode.GEOPOS),
    b"GEOHASH": parse_key_and_elements(Opcode.GEOHASH),
    b"GEODIST": parse_geodist,
    b"GEOSEARCH": _parse_search("geosearch"),
    b"GEOSEARCHSTORE": _parse_search("geosearchstore"),
    b"GEORADIUS": _parse_search("georadius"),
    b"GEORADIUS_RO": _parse_search("georadius_ro"),
    b"GEORADIUSBYMEMBER": _parse_search("georadiusbymember"),
    b"GEORADIUSBYMEMBER_RO": _parse_search("georadiusbymember_ro"),
}

OPERATIONS: Final = {
    Opcode.GEOPOS: Operation(geopos, ONE_KEY),
    Opcode.GEOHASH: Operation(geohash, ONE_KEY),
    Opcode.GEODIST: Operation(geodist, ONE_KEY),
    Opcode.GEOSEARCH: Operation(geosearch, ONE_KEY),
    Opcode.GEOSEARCHSTORE: Operation(
        geosearchstore, TWO_KEYS, events=emits_for_target("z", _store_event)
    ),
}
