"""Which way a request goes: a pure decision, and the only place where it is made.

`route` looks at what the request is, at what its client has set, at what the stream still
waits for, and at how things are with this node. It changes nothing; `dispatch` carries out
what it says. Consecutive reads and writes of a node that leads never come here: the stream
makes runs of them.

Tests: tests/unit/server/pipeline/test_router.py, a table of the decisions.
"""

from __future__ import annotations

import enum
from typing import Protocol

from raftkv.server.clients.session import Session
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.types import Member

_LOCAL = int(Kind.LOCAL)
_READ = int(Kind.READ)
# Those whose answer may be as old as the client allows.
_READS = (_READ, int(Kind.ALONE), int(Kind.SLICED))
_WRITES = (int(Kind.WRITE), int(Kind.BLOCKING))


class Way(enum.IntEnum):
    """What becomes of a request."""

    HERE = 0  # this node answers by itself
    PROPOSE = 1  # it goes through the log
    READ = 2  # this node's store answers, linearizably
    LOOK = 3  # this node's store answers as it is
    READ_BY_INDEX = 4  # the same, once the leader has said how far it has to be
    FORWARD = 5  # the leader carries it out, and this node passes the reply on
    REDIRECT = 6  # the client is told who leads
    WAIT = 7  # it waits for earlier answers of its stream
    HOLD = 8  # it waits for a leader
    REFUSE_GROWTH = 9  # the dataset is as large as it may be
    REFUSE_LEADERLESS = 10  # there has been no leader for too long
    REFUSE_DRAINING = 11  # this node is about to stop
    REFUSE_RELAYED = 12  # another node sent it here, and this one does not lead
    REFUSE_LOCAL = 13  # another node sent it here, and can only answer it by itself


class Node(Protocol):
    """How things are with this node."""

    @property
    def leads(self) -> bool:
        """Whether this node leads."""
        ...

    @property
    def leader(self) -> Member | None:
        """Another node that is believed to lead."""
        ...

    def leader_address(self, *, tls: bool) -> str:
        """Return where a client with or without TLS reaches it; empty if it cannot."""
        ...

    @property
    def is_full(self) -> bool:
        """Whether commands that may make the dataset larger would be refused."""
        ...

    @property
    def can_read_by_index(self) -> bool:
        """Whether a linearizable read may be answered without leading."""
        ...

    @property
    def draining(self) -> bool:
        """Whether the node is about to stop."""
        ...


class Stream(Protocol):
    """What a stream of requests waits for."""

    @property
    def session(self) -> Session:
        """What its client has set."""
        ...

    @property
    def has_watched(self) -> bool:
        """Whether WATCH was sent: a stale read could be older than what it found."""
        ...

    @property
    def awaits_answers(self) -> bool:
        """Whether anything before this request is unanswered."""
        ...

    @property
    def awaits_writes(self) -> bool:
        """Whether that goes through the log, and may make room there."""
        ...

    @property
    def is_patient(self) -> bool:
        """Whether its requests may wait for a leader to be elected."""
        ...

    @property
    def is_late(self) -> bool:
        """Whether every node that was asked until their deadline did not lead."""
        ...


def route(spec: CommandSpec, stream: Stream, node: Node) -> Way:
    """Decide which way a request goes."""
    kind, session = spec.kind, stream.session
    if kind == _LOCAL:
        if session.is_relayed:
            return Way.REFUSE_LOCAL
        return Way.WAIT if spec.ordered and stream.awaits_answers else Way.HERE
    leads = node.leads
    if (session.stale_reads or session.readonly) and looks(spec, stream, leads=leads):
        return Way.WAIT if stream.awaits_answers else Way.LOOK
    if not leads:
        return _route_to_leader(kind, stream, node)
    if spec.grows and node.is_full and not stream.awaits_writes:
        return Way.REFUSE_GROWTH
    if stream.awaits_answers:
        return Way.WAIT
    return Way.PROPOSE if kind in _WRITES else Way.READ


def looks(spec: CommandSpec, stream: Stream, *, leads: bool) -> bool:
    """Whether this node's store answers a request at once, as it is."""
    session = stream.session
    return (
        spec.kind in _READS
        and (session.stale_reads or (session.readonly and not leads))
        and not stream.has_watched
    )


def _route_to_leader(kind: int, stream: Stream, node: Node) -> Way:
    """Decide about a request that needs the leader, on a node that does not lead."""
    session = stream.session
    if session.is_relayed:
        return Way.REFUSE_RELAYED
    if node.leader is None:
        if node.draining:
            return Way.REFUSE_DRAINING
        return Way.HOLD if stream.is_patient else Way.REFUSE_LEADERLESS
    if not session.proxied and node.leader_address(tls=session.is_tls):
        return Way.REDIRECT
    if stream.is_late:
        return Way.REFUSE_LEADERLESS
    if stream.awaits_answers:
        # One at a time: what was sent before has taken effect.
        return Way.WAIT
    return Way.READ_BY_INDEX if kind == _READ and node.can_read_by_index else Way.FORWARD
