"""The gateway's counters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

RELAY_REASONS: Final = {
    "plain": "the gateway runs with `--no-resume`",
    "command": "the client sent a command that cannot be resumed, such as `MONITOR`",
}
CLOSE_REASONS: Final = {
    "clients_max": "the gateway has too many connections, or its user holds too many of them",
    "no_leader": "no leader was found in time",
    "refused": "the leader is full, rejects the gateway's login or CA, or is in protected mode",
    "by_node": "the node ended it, as after `QUIT`, `CLIENT KILL` or a revoked password",
    "relay_lost": "it had become a relay, and its node closed it or was lost",
    "unprotected": (
        "its node was lost during a request that cannot be resent or a very large answer, or while "
        "it received the invalidations of a client that cannot be resumed"
    ),
    "resends": "a request was resent too often",
    "cluster_changed": "the nodes now belong to another cluster",
    "stuck": "it had more to send than the gateway could keep, and read no reply for 30 s",
    "memory": "the buffers were full, and it was the largest client of the user with the most",
}


@dataclass(slots=True)
class Counters:
    """The totals since the start; see `Statistics`."""

    accepted: int = 0
    resumed: int = 0
    subscribers_resumed: int = 0
    subscribers_closed: int = 0
    unprotected: int = 0
    relayed: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(RELAY_REASONS, 0)))
    closed: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(CLOSE_REASONS, 0)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Statistics:
    """The gateway's state at one moment.

    Attributes:
        resumable: Connections that survive the loss of their node.
        relayed: Connections that close with their node.
        waiting: Connections that wait for a node.
        sessions: Sessions in the pool, lent or not.
        pending_returns: Blocking pops of closed clients that no leader has undone yet.
        buffer_bytes: Requests, replies and state held for resumable connections.
        accepted_total: Connections accepted.
        resumed_total: Times that a connection continued on a new link.
        subscribers_resumed_total: Those of them in which it had subscriptions.
        subscribers_closed_total: Subscribers that were closed instead.
        returned_total: Elements that were put back because they had reached no client.
        unprotected_total: Batches sent without a session.
        confirmed_total: Batches whose reads the gateway has confirmed in place of the leader.
        relayed_total: Connections that became relays, by reason.
        closed_total: Connections that the gateway closed or refused, by reason.
    """

    resumable: int
    relayed: int
    waiting: int
    sessions: int
    pending_returns: int
    buffer_bytes: int
    accepted_total: int
    resumed_total: int
    subscribers_resumed_total: int
    subscribers_closed_total: int
    returned_total: int
    unprotected_total: int
    confirmed_total: int
    relayed_total: Mapping[str, int]
    closed_total: Mapping[str, int]
