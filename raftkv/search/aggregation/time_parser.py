"""Reads a time by a format, as `strptime` does, in one pass.

Python's `strptime` compiles each new format to a regular expression, which takes a millisecond.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone
from typing import Final

_MONTH_NAMES: Final = """
january february march april may june july august september october november december
"""
_MONTHS: Final = {
    form: number for number, name in enumerate(_MONTH_NAMES.split(), 1) for form in (name, name[:3])
}
_DIGITS: Final = {"Y": 4, "j": 3, "u": 1, "w": 1, **dict.fromkeys("ymdHIMSUW", 2)}
_FORMS: Final = {
    **{letter: rf"\d{{1,{count}}}" for letter, count in _DIGITS.items()},
    **dict.fromkeys("aAbB", "[a-z]++"),
    "p": "[ap]m",
    "z": r"z|[+-]\d\d:?\d\d",
}
_FIELDS: Final = {letter: re.compile(form, re.ASCII) for letter, form in _FORMS.items()}
_PART: Final = re.compile(r"%.|[^%\s]++|\s++", re.DOTALL)


def parse_time(text: str, directives: str) -> float | None:
    """Return the Unix time of a text, or None if it does not fit the format. The default is UTC."""
    rest, fields = text.lower(), {}
    for part in _PART.findall(directives):
        if part.isspace():
            rest = rest.lstrip()
        elif part[0] == "%" and part != "%%":
            if (found := _FIELDS[part[1]].match(rest)) is None:
                return None
            fields[part[1]], rest = found[0], rest[found.end() :]
        elif rest.startswith(literal := part.removeprefix("%").lower()):
            rest = rest[len(literal) :]
        else:
            return None
    try:
        return None if rest else _moment(fields).timestamp()
    except KeyError, ValueError, OverflowError:
        return None


def _moment(fields: dict[str, str]) -> datetime:
    numbers = {letter: int(text) for letter, text in fields.items() if letter in _DIGITS}
    year, month, hour = numbers.get("Y", 1900), numbers.get("m", 1), numbers.get("H", 0)
    if "y" in numbers:
        year = numbers["y"] + (2000 if numbers["y"] < 69 else 1900)
    if name := fields.get("b") or fields.get("B"):
        month = _MONTHS[name]
    if "I" in numbers:
        hour = numbers["I"] % 12 + 12 * (fields.get("p") == "pm")
    zone = fields.get("z", "z").replace("z", "+0000")
    offset = timedelta(hours=int(zone[:3]), minutes=int(zone[0] + zone[-2:]))
    minute, second = numbers.get("M", 0), numbers.get("S", 0)
    moment = datetime(year, month, numbers.get("d", 1), hour, minute, second, 0, timezone(offset))
    if "j" in numbers:
        return moment.replace(month=1, day=1) + timedelta(days=numbers["j"] - 1)
    return moment
