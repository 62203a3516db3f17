"""Reads the value of `--at`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from raftkv.replica.offline.replay import Moment

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def parse_moment(text: str) -> Moment:
    """Read a revision, or an ISO 8601 time, which is local unless it has a zone.

    Raises:
        ValueError: It is neither.
    """
    try:
        if text.isascii() and text.isdigit():
            return Moment(revision=int(text))
        time = datetime.fromisoformat(text).astimezone(UTC)
    except (ValueError, OverflowError):
        raise ValueError(
            f"must be a revision, or a time such as 2031-05-17T14:03:09Z, got {text!r}"
        ) from None
    return Moment(time_ms=(time - _EPOCH) // _MILLISECOND)
