"""Rechecks a connection's subscriptions, watches, MONITOR and tracking after an ACL change.

A connection that would receive something its user may no longer see is closed, as Redis closes
subscribers. A blocking command that is now forbidden fails.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclRefusal
from raftkv.kv.acl.past_access import oldest_readable
from raftkv.kv.acl.users import Users
from raftkv.server.blocking.blocked_clients import BlockedClients
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.tracked_client import TrackedClient
from raftkv.server.push.watch_index import KeyWatch


class Listening(Protocol):
    """The connection interface that the recheck needs."""

    settings: ConnectionSettings
    mailbox: Mailbox


def first_refusal(
    client: Listening, *, monitors: bool, tracked: TrackedClient | None
) -> AclRefusal | None:
    """Return the first denial among a connection's subscriptions; None if all are allowed.

    Args:
        client: A connection whose permissions have just changed.
        monitors: Whether the connection is in MONITOR mode.
        tracked: Its CLIENT TRACKING state; None if tracking is off.
    """
    acl_checker = client.settings.acl_checker
    if acl_checker is None:
        return None
    requests = _requests_of(client.mailbox)
    for args in requests:
        if (refusal := acl_checker.refusal(args)) is not None:
            return refusal
    if monitors and (refusal := acl_checker.refusal([b"MONITOR"])) is not None:
        return refusal
    if tracked is not None and tracked.modes.broadcasts:
        prefixes = [arg for prefix in tracked.prefixes for arg in (b"PREFIX", prefix)]
        return acl_checker.refusal([b"CLIENT", b"TRACKING", b"ON", b"BCAST", *prefixes])
    return None


def has_unreadable_backlog(client: Listening, users: Users, hub: WatchHub) -> bool:
    """Whether a watch has yet to deliver changes from a time in which its user had no access.

    A node that catches up may apply the loss of access and its return in one turn.
    """
    for watch in client.mailbox.watches.values():
        reached = hub.reached(watch)
        if oldest_readable(users, client.settings.user, _request_of(watch), reached) > reached:
            return True
    return False


def end_forbidden_wait(pipeline: RequestPipeline, blocked: BlockedClients) -> None:
    """Fail a pipeline's blocking command if its user may no longer send it."""
    run, acl_checker = pipeline.backlog.blocked, pipeline.settings.acl_checker
    if run is not None and acl_checker is not None:
        if (refusal := acl_checker.refusal(run.requests[run.first])) is not None:
            blocked.end(run, CommandError(refusal.message))


def _requests_of(mailbox: Mailbox) -> Iterator[list[bytes]]:
    """Yield the requests that would recreate the mailbox's subscriptions and watches."""
    for name, listened in (
        (b"SUBSCRIBE", mailbox.channels),
        (b"PSUBSCRIBE", mailbox.patterns),
        (b"SSUBSCRIBE", mailbox.shard_channels),
    ):
        if listened:
            yield [name, *listened]
    yield from map(_request_of, mailbox.watches.values())


def _request_of(watch: KeyWatch) -> list[bytes]:
    return [b"KV", b"WATCH", b"PREFIX" if watch.is_prefix else b"KEY", watch.key]
