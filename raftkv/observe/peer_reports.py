"""How the node that serves a live page learns of the others: it asks them over the peer links.

Owns the two messages, what the others said last, and how long they took. A node answers
at once, with what it knows of itself; it keeps nothing of who asked but the addresses
under which pages are open there, so that such a page may go on here when its node dies.

Invariants: a node that nobody asks computes nothing; at most one question a peer is on
its way, and none while the link is busy: the log comes first. Older nodes ignore frames
of this kind.

Who calls: `node` with what arrives, `observe.feed` to ask. Only on the owning thread.
"""

from __future__ import annotations

import statistics
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

import msgspec

from raftkv.observe.event_log import PEER_OBSERVE, Happening, Journal
from raftkv.observe.reports import NodeReport
from raftkv.seams import Observer
from raftkv.types import NodeId

# Limit: events in one answer; the next question gets the rest.
EVENTS_MAX: Final = 200
# Limit: bytes that wait for a peer while it is still asked.
_QUEUED_BYTES_MAX: Final = 64 * 1024
# Limit: addresses of pages that are remembered, and told in a question.
ORIGINS_MAX: Final = 64
# After so long a question is given up and the next one goes out: a link that was down for
# a moment has lost it.
PATIENCE_S: Final = 5.0
_ROUND_TRIPS: Final = 9


class Question(msgspec.Struct, tag="question", frozen=True):
    """What a node that serves a page asks another one.

    Attributes:
        number: Comes back in the answer.
        process: `started_ms` of the process whose events are known up to `after`.
        after: Number of the last event that is known.
        origins: `host:port` under which pages are open at the asking node.
        pages: Those of them that this node has certainly served.
    """

    number: int
    process: int = 0
    after: int = 0
    origins: list[str] = []
    pages: list[str] = []


class Answer(msgspec.Struct, tag="answer", frozen=True):
    """What the other one says."""

    number: int
    report: NodeReport
    events: list[Happening] = []


_ENCODER = msgspec.json.Encoder()
_DECODER: msgspec.json.Decoder[Question | Answer] = msgspec.json.Decoder(Question | Answer)


class Links(Protocol):
    """The peer links, as this module needs them."""

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        """Queue one frame."""
        ...

    def flush(self) -> None:
        """Send what is queued."""
        ...

    def is_up(self, node: NodeId) -> bool:
        """Whether a link carries frames."""
        ...

    def queued_bytes(self, node: NodeId) -> int:
        """Bytes that wait for the operating system."""
        ...


class Peer:
    """What is known of one other node.

    Attributes:
        report: Its last one; None before the first.
        heard_s: When that came, on the clock of the exchange.
        asked_s: When it was first asked without an answer since; None if nothing is open.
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
        """Median of the last ones, in tenths; None before the first."""
        if not self._round_trips_s:
            return None
        return round(statistics.median(self._round_trips_s) * 1000, 1)

    def take(self, answer: Answer, now_s: float) -> list[Happening]:
        """Keep an answer; return the events in it that are new."""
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


class Exchange:
    """Both sides of the questions between nodes.

    Attributes:
        peers: What the others said, by node; empty while no page is open here.
        origins: `host:port` of pages that are or were open at other nodes.
        pages: Those that other nodes have certainly served, which may act here.
        served: Returns those that this node has.
        on_events: Takes the new events of another node.
    """

    def __init__(
        self,
        *,
        links: Links,
        report: Callable[[], NodeReport],
        journal: Journal,
        observer: Observer,
        monotonic_s: Callable[[], float],
    ) -> None:
        """Prepare; says nothing by itself.

        Args:
            links: To the other members.
            report: What this node tells of itself.
            journal: Its events.
            observer: Hears of malformed frames.
            monotonic_s: Seconds on a clock that never goes back.
        """
        self.peers: dict[NodeId, Peer] = {}
        self.origins: dict[str, None] = {}
        self.pages: dict[str, None] = {}
        self.served: Callable[[], Iterable[str]] = tuple
        self.on_events: Callable[[NodeReport, Sequence[Happening]], None] = _ignore
        self._links = links
        self._report = report
        self._journal = journal
        self._observer = observer
        self._monotonic_s = monotonic_s
        self._number = 0

    def own(self, process: int, after: int) -> tuple[NodeReport, list[Happening]]:
        """Return what this node would answer to a question."""
        report = self._report()
        known = after if process == report.started_ms else 0
        return report, self._journal.after(known, EVENTS_MAX)

    def ask(self, nodes: Iterable[NodeId], origins: Sequence[str]) -> None:
        """Ask each of these nodes that is linked; forget all others."""
        now_s = self._monotonic_s()
        wanted = list(nodes)
        told, served = list(origins[:ORIGINS_MAX]), list(self.served())[:ORIGINS_MAX]
        self.peers = {node: self.peers.get(node) or Peer() for node in wanted}
        for node, peer in self.peers.items():
            if not self._links.is_up(node):
                peer.asked_s = None
                continue
            waits = peer.asked_s is not None and now_s - peer.sent_s < PATIENCE_S
            if waits or self._links.queued_bytes(node) > _QUEUED_BYTES_MAX:
                continue
            self._number += 1
            peer.number, peer.sent_s = self._number, now_s
            peer.asked_s = now_s if peer.asked_s is None else peer.asked_s
            process = peer.report.started_ms if peer.report is not None else 0
            question = Question(self._number, process, peer.last_event, told, served)
            self._links.send(node, PEER_OBSERVE, _ENCODER.encode(question))
        self._links.flush()

    def is_waiting(self, patience_s: float) -> bool:
        """Whether a node that was asked less than so long ago has still to answer."""
        since_s = self._monotonic_s() - patience_s
        return any(
            peer.asked_s is not None and peer.asked_s > since_s for peer in self.peers.values()
        )

    def forget(self) -> None:
        """Keep nothing of the others: no page is open."""
        self.peers = {}

    def received(self, node: NodeId, body: bytes) -> None:
        """Take a frame of another member; a malformed one is reported and dropped."""
        try:
            message = _DECODER.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._observer.event("peer_protocol_error", peer=node, reason=f"observation: {error}")
            return
        if isinstance(message, Question):
            _remember(message.origins, self.origins)
            _remember(message.pages, self.pages)
            report, events = self.own(message.process, message.after)
            answer = _ENCODER.encode(Answer(message.number, report, events))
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
    """Keep the newest addresses."""
    for origin in news[:ORIGINS_MAX]:
        known.pop(origin, None)
        known[origin] = None
    while len(known) > ORIGINS_MAX:
        del known[next(iter(known))]


def _ignore(_report: NodeReport, _events: Sequence[Happening]) -> None:
    """Take events that nobody wants."""
