"""What a connection goes on to be told, asked for once: is it still allowed?

Looked at whenever the rights of its user change. A connection that would be told something it may
not know any more is closed, as Redis closes subscribers.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from raftkv.kv.acl.checker import Refusal
from raftkv.server.clients.session import Session
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.tracked_client import TrackedClient


class Listening(Protocol):
    """A connection, as far as its rights are concerned."""

    session: Session
    mailbox: Mailbox


def first_refusal(
    client: Listening, *, monitors: bool, tracked: TrackedClient | None
) -> Refusal | None:
    """Return why a connection may not go on as it is; None if it may.

    Args:
        client: With rights that have just changed.
        monitors: It is told all requests.
        tracked: What it is told to forget; None without.
    """
    judge = client.session.judge
    if judge is None:
        return None
    requests = _requests_of(client.mailbox)
    for words in requests:
        if (refusal := judge.refusal(words)) is not None:
            return refusal
    if monitors and (refusal := judge.refusal([b"MONITOR"])) is not None:
        return refusal
    if tracked is not None and tracked.modes.broadcasts:
        prefixes = [word for prefix in tracked.prefixes for word in (b"PREFIX", prefix)]
        return judge.refusal([b"CLIENT", b"TRACKING", b"ON", b"BCAST", *prefixes])
    return None


def _requests_of(mailbox: Mailbox) -> Iterator[list[bytes]]:
    """Yield the requests that would ask for the same again."""
    for name, listened in (
        (b"SUBSCRIBE", mailbox.channels),
        (b"PSUBSCRIBE", mailbox.patterns),
        (b"SSUBSCRIBE", mailbox.shard_channels),
    ):
        if listened:
            yield [name, *listened]
    for watch in mailbox.watches.values():
        yield [b"KV", b"WATCH", b"PREFIX" if watch.is_prefix else b"KEY", watch.key]
