"""The functions that an expression may call. Each gets its arguments as values."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.algorithms import geohash
from raftkv.kv.catalog.option_reader import number_in, shown, unsupported
from raftkv.search.aggregation.time_parser import parse_time
from raftkv.search.aggregation.values import (
    Value,
    check_length,
    number_of,
    number_or_none,
    text_of,
)
from raftkv.search.words import decoded, encoded, lowered

# Limits: the strings that `format` and `split` work on, and times and their formats.
_TEXT_BYTES_MAX: Final = 1024 * 1024
_PERCENT_SIGNS_MAX: Final = 64
_TIME_BYTES_MAX: Final = 128
_SEPARATORS_MAX: Final = 64
_PLACE_BYTES_MAX: Final = 128

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DIRECTIVE: Final = re.compile(r"%(.?)", re.DOTALL)
# Those that mean the same on every system, and abbreviations for several of them.
_DIRECTIVES: Final = {one: f"%{one}" for one in "aAbBdHIjmMpSuUwWyYz%"} | {
    "F": "%Y-%m-%d", "T": "%H:%M:%S", "R": "%H:%M", "D": "%m/%d/%y",
}  # fmt: skip


class Function(NamedTuple):
    """A function, with the lowest and the highest number of its arguments."""

    call: Callable[..., Value]
    least: int = 1
    most: int = 1


# ---------------------------------------------------------------- numbers


def _of_number(function: Callable[[float], float], value: Value) -> float:
    """Return what the function of C does, which raises no errors."""
    number = number_or_none(value)
    if number is None:
        return math.nan
    try:
        return float(function(number))
    except OverflowError:
        return math.copysign(math.inf, number)
    except ValueError:
        return -math.inf if number == 0 else math.nan


def _geodistance(*arguments: Value) -> float:
    """Return the meters between two places, each as two numbers or as `longitude,latitude`."""
    numbers: list[float | None] = []
    for one in arguments:
        parts = one[:_PLACE_BYTES_MAX].split(b",") if isinstance(one, bytes) else None
        numbers += [number_in(part.strip()) for part in parts] if parts else [number_or_none(one)]
    degrees = [one for one in numbers if one is not None and abs(one) <= 180]
    if not len(numbers) == len(degrees) == 4:
        return math.nan
    return round(geohash.distance(geohash.Point(*degrees[:2]), geohash.Point(*degrees[2:])), 2)


# ---------------------------------------------------------------- strings


def _with_case(convert: Callable[[str], str], value: Value) -> Value:
    return encoded(convert(decoded(value))) if isinstance(value, bytes) else None


def _substr(value: Value, offset: Value, count: Value) -> bytes:
    """A negative offset counts from the end, and a negative count leaves that many bytes out."""
    text = text_of(value)
    start, length = _index(offset, len(text)), _index(count, len(text))
    start += len(text) if start < 0 else 0
    return text[start : start + length] if length >= 0 else text[start:length]


def _index(value: Value, limit: int) -> int:
    number = number_of(value)
    return 0 if math.isnan(number) else int(max(-limit, min(number, limit)))


def _startswith(value: Value, start: Value) -> float:
    return float(text_of(value).startswith(text_of(start)))


def _contains(value: Value, part: Value) -> float:
    return float(text_of(value).count(text_of(part)))


def _format(template: Value, *arguments: Value) -> bytes:
    texts = [b"(null)" if one is None else text_of(one) for one in arguments]
    _check_size(len(text_of(template)) + sum(map(len, texts)), "format")
    if text_of(template).count(b"%") > _PERCENT_SIGNS_MAX:
        raise CommandError(f"ERR format() takes at most {_PERCENT_SIGNS_MAX} percent signs")
    sections = [section.split(b"%s") for section in text_of(template).split(b"%%")]
    if any(b"%" in piece for pieces in sections for piece in pieces):
        raise CommandError("ERR format() knows only %s and %%")
    if sum(len(pieces) - 1 for pieces in sections) > len(texts):
        raise CommandError("ERR Not enough arguments for format")
    unused = iter(texts)
    return b"%".join(
        first + b"".join(next(unused) + piece for piece in others) for first, *others in sections
    )


def _split(value: Value, separators: Value = b",", padding: Value = b" ") -> Value:
    text, ends = text_of(value), text_of(separators) or b","
    _check_size(len(text), "split")
    if len(ends) > _SEPARATORS_MAX or len(text_of(padding)) > _SEPARATORS_MAX:
        raise CommandError(f"ERR split() takes at most {_SEPARATORS_MAX} separators")
    text = text.translate(bytes.maketrans(ends, ends[:1] * len(ends)))
    check_length(text.count(ends[:1]))
    return tuple(filter(None, [part.strip(text_of(padding)) for part in text.split(ends[:1])]))


def _check_size(size: int, name: str) -> None:
    if size > _TEXT_BYTES_MAX:
        raise CommandError(f"ERR {name}() takes at most {_TEXT_BYTES_MAX} bytes")


# ---------------------------------------------------------------- times, in UTC


def _of_time(function: Callable[[datetime], float], value: Value) -> Value:
    moment = _moment(value)
    return None if moment is None else float(function(moment))


def _moment(value: Value) -> datetime | None:
    """Return the time of a Unix timestamp, or None if that is not one."""
    number = number_or_none(value)
    try:
        return None if number is None else _EPOCH + timedelta(seconds=math.floor(number))
    except OverflowError, ValueError:
        return None


def _rounded(value: Value, **start: int) -> Value:
    moment = _moment(value)
    return None if moment is None else moment.replace(**start).timestamp()  # type: ignore[arg-type]


def _time_format(value: Value) -> str:
    def expanded(found: re.Match[str]) -> str:
        if found[1] not in _DIRECTIVES:
            raise unsupported(f"{shown(encoded(found[0]))} in the format of a time")
        return _DIRECTIVES[found[1]]

    if len(text := text_of(value)) > _TIME_BYTES_MAX or b"\0" in text:
        raise CommandError(f"ERR the format of a time is a text of at most {_TIME_BYTES_MAX} bytes")
    return _DIRECTIVE.sub(expanded, text.decode(errors="replace"))


def _timefmt(value: Value, form: Value = b"%FT%TZ") -> Value:
    moment, text = _moment(value), _time_format(form)
    return None if moment is None else moment.strftime(text).encode()


def _parsetime(value: Value, form: Value) -> Value:
    text, directives = text_of(value), _time_format(form)
    return None if len(text) > _TIME_BYTES_MAX else parse_time(decoded(text), directives)


_MATHEMATICAL: Final = (math.log, math.log2, math.exp, math.sqrt, math.ceil, math.floor, abs)

FUNCTIONS: Final[dict[str, Function]] = {
    **{one.__name__: Function(partial(_of_number, one)) for one in _MATHEMATICAL},
    "to_number": Function(number_of),
    "geodistance": Function(_geodistance, 2, 4),
    "to_str": Function(text_of),
    "upper": Function(partial(_with_case, str.upper)),
    "lower": Function(partial(_with_case, lowered)),
    "strlen": Function(lambda text: float(len(text_of(text)))),
    "startswith": Function(_startswith, 2, 2),
    "contains": Function(_contains, 2, 2),
    "substr": Function(_substr, 3, 3),
    "format": Function(_format, 1, 1 + _PERCENT_SIGNS_MAX),
    "split": Function(_split, 1, 3),
    "timefmt": Function(_timefmt, 1, 2),
    "parsetime": Function(_parsetime, 2, 2),
    "minute": Function(partial(_rounded, second=0)),
    "hour": Function(partial(_rounded, second=0, minute=0)),
    "day": Function(partial(_rounded, second=0, minute=0, hour=0)),
    "month": Function(partial(_rounded, second=0, minute=0, hour=0, day=1)),
    "year": Function(partial(_of_time, lambda moment: moment.year)),
    "monthofyear": Function(partial(_of_time, lambda moment: moment.month - 1)),
    "dayofyear": Function(partial(_of_time, lambda moment: moment.timetuple().tm_yday - 1)),
    "dayofmonth": Function(partial(_of_time, lambda moment: moment.day)),
    "dayofweek": Function(partial(_of_time, lambda moment: moment.isoweekday() % 7)),
}
