"""Closes the subscribers that may have missed something, so that no loss goes unnoticed.

What a node has missed is unknown, so it closes everybody who might have wanted it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.seams import Observer
from raftkv.server.pipeline.pubsub_waits import is_for_sentinel
from raftkv.server.push.invalidations import CHANNEL as INVALIDATIONS
from raftkv.server.push.pubsub import PATTERNS, Subscriptions

UNMATCHED: Final = "matching the patterns took too long"
_EVENT_PREFIXES: Final = (b"__keyspace@", b"__keyevent@")

# Whether a gap concerns a subscription, given the position of its kind and its name.
type Concerns = Callable[[int, bytes], bool]


def any_subscription(_kind: int, _name: bytes) -> bool:
    return True


def is_pattern(kind: int, _name: bytes) -> bool:
    return kind == PATTERNS


def may_get_events(kind: int, name: bytes) -> bool:
    """Whether a subscription may match keyspace events."""
    return (kind == PATTERNS and not is_for_sentinel([name])) or name.startswith(_EVENT_PREFIXES)


def may_get_messages(_kind: int, name: bytes) -> bool:
    """Whether a subscription is for more than what each node publishes to its own subscribers."""
    is_own = name == INVALIDATIONS or name.startswith(_EVENT_PREFIXES) or is_for_sentinel([name])
    return not is_own


def close_after_gap(
    subscriptions: Subscriptions, observer: Observer, concerns: Concerns, reason: str
) -> None:
    """Send an error to each subscriber that a gap concerns, and close its connection."""
    closed = {
        subscriber: None
        for kind, of_kind in enumerate(subscriptions.by_kind)
        for name, subscribers in of_kind.items()
        if concerns(kind, name)
        for subscriber in subscribers
    }
    for subscriber in closed:
        subscriber.end_after_gap(reason)
    if closed:
        observer.event("subscribers_closed", count=len(closed), reason=reason)
