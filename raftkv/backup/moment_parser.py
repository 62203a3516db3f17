"""Reads the value of `--at`, and refuses a time that has more than one meaning.

`datetime.fromisoformat` alone accepts too much: it reads `T14.30` as 0.3 seconds past 14:00.
"""

from __future__ import annotations

import contextlib
import re
from datetime import UTC, datetime, timedelta
from typing import Final

from raftkv.backup.moments import format_time
from raftkv.backup.offline.replay import Moment

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_EXAMPLE: Final = "2031-05-17T14:03:09Z"
_UTC_NAMES: Final = ("Z", "UTC", "GMT")

_DATE: Final = r"(?P<date>\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?))"
_CLOCK: Final = r"(?P<clock>\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?)"
_OFFSET: Final = r"(?P<offset>[+-]\d\d(?::?\d\d){0,2})"
_TIME: Final = re.compile(rf"{_DATE}(?:[T _]{_CLOCK} ?{_OFFSET}?)? ?(?P<zone>Z|[A-Z]{{3,5}})?")
# Times of day with another separator than the colon, and what ISO 8601 takes it for.
_MISREAD: Final = {
    r"\d\d(?:[:.]\d\d)?[.,]\d\d": "a fraction",
    r"\d\d(?:-\d\d){1,2}": "the offset of a time zone",
}
# Milliseconds per unit of a Unix time, by its number of digits.
_UNIX_UNITS_MS: Final = {10: 1000, 13: 1}


def parse_moment(text: str) -> Moment:
    """Read a revision, or an ISO 8601 time, which is local unless it has a zone.

    Raises:
        ValueError: It is neither, or is ambiguous.
    """
    clean = " ".join(text.upper().split())
    if clean.isascii() and clean.isdigit():
        return Moment(revision=int(clean))
    _check_clock(clean)
    invalid = ValueError(f"must be a revision, or a time such as {_EXAMPLE}, got {text!r}")
    found = _TIME.fullmatch(clean)
    if found is None:
        raise invalid
    if found["zone"] not in (None, *_UTC_NAMES):
        raise ValueError(
            f"names such as {found['zone']} can stand for several zones; write UTC, an offset such "
            "as +01:00, or no zone for local time"
        )
    zone = (found["offset"] or "") + ("Z" if found["zone"] else "")
    try:
        time = datetime.fromisoformat(f"{found['date']}T{found['clock'] or '00'}{zone}")
        first, second = sorted(time.replace(fold=fold).astimezone() for fold in (0, 1))
    except ValueError, OverflowError:
        raise invalid from None
    if first != second:
        problem = "occurs twice" if first.time() == second.time() else "does not exist"
        raise ValueError(
            f"{clean} {problem} in local time, because the clocks change; write "
            f"{first.isoformat()} or {second.isoformat()}"
        )
    return Moment(time_ms=(first - _EPOCH) // _MILLISECOND)


def _check_clock(text: str) -> None:
    """Raise `ValueError` for a time of day that has no date, or lacks its colons."""
    if re.fullmatch(r"T?\d?\d(?:[-:.]\d\d){1,2} ?[A-Z]*", text):
        raise ValueError(f"{text} has no date; write a time such as {_EXAMPLE}")
    for pattern, meaning in _MISREAD.items():
        if found := re.fullmatch(rf"{_DATE}[T _]({pattern})( ?(?:[A-Z]*|{_OFFSET}))", text):
            date, clock, zone = found.group(1, 2, 3)
            raise ValueError(
                f"{clock} is ambiguous: in ISO 8601, it ends with {meaning}. For a time of day, "
                f"write {date}T{re.sub('[-.,]', ':', clock)}{zone}"
            )


def other_meaning(moment: Moment) -> str:
    """Return a hint if a revision looks like a date or a Unix time, else an empty string."""
    digits, time = str(moment.revision or 0), ""
    if re.fullmatch(r"20\d{6}(?:\d\d){0,3}", digits):
        with contextlib.suppress(ValueError):
            time = datetime.fromisoformat(f"{digits[:8]}T{digits[8:] or '00'}").isoformat()
    if not time and len(digits) in _UNIX_UNITS_MS and "17" <= digits < "25":
        time = format_time(int(digits) * _UNIX_UNITS_MS[len(digits)])
    return time and f"--at {digits} was read as a revision; for a time, write {time}"
