"""Collects status reports from the other nodes over the peer links, for the live page.

This module owns the two messages, each peer's latest report, and the round-trip times. A node
answers immediately with its own state. From a request it stores only the origins of the sender's
open pages, so that those pages can fail over to this node.

Invariants: a node that is not asked computes nothing. At most one request per peer is in flight,
and none is sent while the link is busy, because the log has priority.

Runs only on the event loop thread.
"""

from __future__ import annotations

import statistics
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

import msgspec

from raftkv.admin.reports import NodeReport
from raftkv.observe.event_log import EventLog, RecordedEvent
from raftkv.seams import Observer
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_OBSERVE

# Limit: events per response; the next request gets the rest.
EVENTS_MAX: Final = 200
# Limit: no request is sent to a peer while more than this is queued for it.
QUEUED_BYTES_MAX: Final = 64 * 1024
# Limit: page addresses remembered, and sent per request.
ORIGINS_MAX: Final = 64
# Timeout after which a request is sent again; a brief link failure may have lost it.
PATIENCE_S: Final = 5.0
_ROUND_TRIPS: Final = 9


class ReportRequest(msgspec.Struct, tag="question", frozen=True):
    """A request for a node's report, from a node that serves a page.

    Attributes:
        number: Echoed in the response.
        process: `started_ms` of the process that `after` refers to.
        after: Number of the last event that the sender already has.
        origins: `host:port` of the pages that are open at the sender.
        pages: Those origins that the sender has verifiably served.
    """

    number: int
    process: int = 0
    after: int = 0
    origins: list[str] = []
    pages: list[str] = []


class ReportResponse(msgspec.Struct, tag="answer", frozen=True):
    """The response to a `ReportRequest`: the node's report and its new events."""

    number: int
    report: NodeReport
    events: list[RecordedEvent] = []


_ENCODER = msgspec.json.Encoder()
_DECODER: msgspec.json.Decoder[ReportRequest | ReportResponse] = msgspec.json.Decoder(
    ReportRequest | ReportResponse
)


class Links(Protocol):
    """The peer link interface that this module needs."""

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        """Queue one frame."""
        ...

    def flush(self) -> None:
        """Send the queued frames."""
        ...

    def is_up(self, node: NodeId) -> bool:
        """Whether the link to a node is up."""
        ...

    def queued_bytes(self, node: NodeId) -> int:
        """Return the number of bytes not yet handed to the operating system."""
        ...


class Peer:
    """The latest known state of one peer.

    Attributes:
        report: Its latest report; None before the first.
        heard_s: Monotonic time at which that report arrived.
        asked_s: Time of the oldest unanswered request; None if there is none.
    """

    def __init__(self) -> None:
        self.report: NodeReport | None = None
        self.heard_s = 0.0
        self.asked_s: float | None = None
        self.number = 0
        self.sent_s = 0.0
        self.last_event = 0
        self._round_trips_s: deque[float] = deque(maxlen=_ROUND_TRIPS)

    @property
    def round_trip_ms(self) -> float | None:
        """Median of the recent round trips, rounded to 0.1 ms; None before the first."""
        if not self._round_trips_s:
            return None
        return round(statistics.median(self._round_trips_s) * 1000, 1)

    def take(self, answer: ReportResponse, now_s: float) -> list[RecordedEvent]:
        """Record a peer's response, and return the new events in it."""
        self._round_trips_s.append(now_s - self.sent_s)
        if self.report is None or self.report.started_ms != answer.report.started_ms:
            self.last_event = 0
        self.report = answer.report
        self.heard_s = now_s
        self.asked_s = None
        news = [event for event in answer.events if event.number > self.last_event]
        if news:
            self.last_event = news[-1].number
        return news


class ReportExchange:
    """Sends and answers report requests.

    Attributes:
        peers: The state of each peer; empty while no page is open here.
        origins: `host:port` of pages that are or were open at other nodes.
        pages: Origins that other nodes have verifiably served; they may send commands here.
        served: Returns the origins that this node has verifiably served.
        on_events: Called with a peer's new events.
    """

    def __init__(
        self,
        *,
        links: Links,
        report: Callable[[], NodeReport],
        journal: EventLog,
        observer: Observer,
        monotonic_s: Callable[[], float],
    ) -> None:
        """Create the exchange; it sends no request until `ask` is called.

        Args:
            links: The links to the other members.
            report: Returns this node's report.
            journal: This node's events.
            observer: Receives an event for each malformed frame.
            monotonic_s: Monotonic clock in seconds.
        """
        self.peers: dict[NodeId, Peer] = {}
        self.origins: dict[str, None] = {}
        self.pages: dict[str, None] = {}
        self.served: Callable[[], Iterable[str]] = tuple
        self.on_events: Callable[[NodeReport, Sequence[RecordedEvent]], None] = _ignore
        self._links = links
        self._report = report
        self._journal = journal
        self._observer = observer
        self._monotonic_s = monotonic_s
        self._number = 0

    def own(self, process: int, after: int) -> tuple[NodeReport, list[RecordedEvent]]:
        """Return this node's status report, and the events that the requester has not seen."""
        report = self._report()
        known = after if process == report.started_ms else 0
        return report, self._journal.after(known, EVENTS_MAX)

    def ask(self, nodes: Iterable[NodeId], origins: Sequence[str]) -> None:
        """Request a report from each connected node in `nodes`, and drop all other peers."""
        now_s = self._monotonic_s()
        wanted = list(nodes)
        open_origins, served = list(origins[:ORIGINS_MAX]), list(self.served())[:ORIGINS_MAX]
        self.peers = {node: self.peers.get(node) or Peer() for node in wanted}
        for node, peer in self.peers.items():
            if not self._links.is_up(node):
                peer.asked_s = None
                continue
            waits = peer.asked_s is not None and now_s - peer.sent_s < PATIENCE_S
            if waits or self._links.queued_bytes(node) > QUEUED_BYTES_MAX:
                continue
            self._number += 1
            peer.number, peer.sent_s = self._number, now_s
            peer.asked_s = now_s if peer.asked_s is None else peer.asked_s
            process = peer.report.started_ms if peer.report is not None else 0
            question = ReportRequest(self._number, process, peer.last_event, open_origins, served)
            self._links.send(node, PEER_OBSERVE, _ENCODER.encode(question))
        self._links.flush()

    def is_waiting(self, patience_s: float) -> bool:
        """Whether a request sent within the last `patience_s` seconds is still unanswered."""
        since_s = self._monotonic_s() - patience_s
        return any(
            peer.asked_s is not None and peer.asked_s > since_s for peer in self.peers.values()
        )

    def forget(self) -> None:
        """Drop all peer state; called when the last browser disconnects."""
        self.peers = {}

    def received(self, node: NodeId, body: bytes) -> None:
        """Handle a peer's frame; a malformed one is logged and dropped."""
        try:
            message = _DECODER.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._observer.event("peer_protocol_error", peer=node, reason=f"observation: {error}")
            return
        if isinstance(message, ReportRequest):
            _remember(message.origins, self.origins)
            _remember(message.pages, self.pages)
            report, events = self.own(message.process, message.after)
            answer = _ENCODER.encode(ReportResponse(message.number, report, events))
            self._links.send(node, PEER_OBSERVE, answer)
            self._links.flush()
            return
        peer = self.peers.get(node)
        if peer is None or message.number != peer.number or message.report.id != node:
            return
        events = peer.take(message, self._monotonic_s())
        if events:
            self.on_events(message.report, events)


def _remember(news: Sequence[str], known: dict[str, None]) -> None:
    """Add addresses to `known`, keeping only the most recent."""
    for origin in news[:ORIGINS_MAX]:
        known.pop(origin, None)
        known[origin] = None
    while len(known) > ORIGINS_MAX:
        del known[next(iter(known))]


def _ignore(_report: NodeReport, _events: Sequence[RecordedEvent]) -> None:
    """Discard events."""
