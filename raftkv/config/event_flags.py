"""The flags that select keyspace notifications, in the notation of `notify-keyspace-events`."""

from __future__ import annotations

from typing import Final

# The classes that `A` stands for, in Redis' display order.
_CLASSES: Final = "g$lshzxetd"
_OTHERS: Final = "KEmn"


def parse_event_flags(text: str) -> frozenset[str]:
    """Parse a `notify-keyspace-events` string, expanding the alias `A`.

    Raises:
        ValueError: It contains an unknown flag; the message is Redis'.
    """
    flags = frozenset(text)
    if "A" in flags:
        flags = (flags - {"A"}).union(_CLASSES)
    if not flags.issubset(_CLASSES + _OTHERS):
        raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return flags


def normalize_event_flags(text: str) -> str:
    """Return the flags in the canonical form that CONFIG GET shows.

    Raises:
        ValueError: The text contains an unknown flag.
    """
    flags = parse_event_flags(text)
    classes = "A" if flags.issuperset(_CLASSES) else "".join(c for c in _CLASSES if c in flags)
    return classes + "".join(flag for flag in _OTHERS if flag in flags)
