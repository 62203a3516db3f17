"""Samples this node once a second, and shares the samples with the other members.

Every node keeps the samples of all, so the charts still show a node that has died, and a node that
restarts gets them back. Each new sample is sent to each peer once. A receiver that finds a gap
before it asks the sender for everything that it lacks.

Invariants: nothing is sent while a link is busy, because the log has priority. A node asks at most
once per interval.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, Final

import msgspec

from raftkv.admin.peer_reports import QUEUED_BYTES_MAX, Links
from raftkv.admin.samples import (
    SERIES_MAX,
    ProcessId,
    Reading,
    SampleSeries,
    SampleStore,
    sample_between,
)
from raftkv.seams import Observer
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_SAMPLES


class NewSample(msgspec.Struct, tag="new", frozen=True):
    """The sender's newest sample."""

    series: SampleSeries


class SampleRequest(msgspec.Struct, tag="question", frozen=True):
    """A request for all samples that the sender lacks; `ends` says how far it has each series."""

    ends: Annotated[list[tuple[ProcessId, int]], msgspec.Meta(max_length=SERIES_MAX)]


class SampleResponse(msgspec.Struct, tag="answer", frozen=True):
    """One of the series that a `SampleRequest` asked for."""

    series: SampleSeries


type _Message = NewSample | SampleRequest | SampleResponse
_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final[msgspec.msgpack.Decoder[_Message]] = msgspec.msgpack.Decoder(_Message)


class SampleExchange:
    """Takes, sends and receives samples.

    Attributes:
        backfills: Number of times that missed samples have arrived.
    """

    def __init__(
        self,
        *,
        process: ProcessId,
        read: Callable[[], Reading],
        links: Links,
        observer: Observer,
        monotonic_s: Callable[[], float],
    ) -> None:
        """Take the first reading.

        Args:
            process: Identifies this process.
            read: Returns this node's counters and gauges.
            links: The links to the other members.
            observer: Receives an event for each malformed frame.
            monotonic_s: Monotonic clock in seconds.
        """
        self.backfills = 0
        self._process = process
        self._read = read
        self._links = links
        self._observer = observer
        self._monotonic_s = monotonic_s
        self._store = SampleStore()
        self._origin_s = monotonic_s()
        self._reading = read()
        self._read_ms = 0
        self._has_asked = False

    def everything(self) -> list[SampleSeries]:
        """Return the recent samples of all nodes."""
        return self._store.after({}, self._monotonic_s())

    def sample(self, peers: Iterable[NodeId]) -> None:
        """Record what happened since the last call, and send it to `peers`."""
        now_s, reading = self._monotonic_s(), self._read()
        age_ms = round((now_s - self._origin_s) * 1000)
        sample = sample_between(self._reading, reading, self._read_ms, age_ms)
        self._reading, self._read_ms, self._has_asked = reading, age_ms, False
        series = SampleSeries(self._process, age_ms, [sample])
        self._store.add(series, now_s)
        self._store.expire(now_s)
        for node in peers:
            self._send(node, NewSample(series))

    def received(self, node: NodeId, body: bytes) -> None:
        """Handle a peer's frame; a malformed one is logged and dropped."""
        try:
            message = _DECODER.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._observer.event("peer_protocol_error", peer=node, reason=f"samples: {error}")
            return
        now_s = self._monotonic_s()
        if isinstance(message, SampleRequest):
            self._answer(node, self._store.after(dict(message.ends), now_s))
        elif isinstance(message, SampleResponse):
            self.backfills += self._store.add(message.series, now_s) > 0
        elif self._store.continues(message.series):
            self._store.add(message.series, now_s)
        elif not self._has_asked:
            self._has_asked = self._send(node, SampleRequest(list(self._store.ends().items())))

    def _answer(self, node: NodeId, missing: list[SampleSeries]) -> None:
        # This process comes last: if the link gets busy, the peer still has a gap and asks again.
        for series in sorted(missing, key=lambda one: one.process == self._process):
            if not self._send(node, SampleResponse(series)):
                return

    def _send(self, node: NodeId, message: _Message) -> bool:
        """Send a message unless the link is down or busy; return whether it was sent."""
        links = self._links
        if not links.is_up(node) or links.queued_bytes(node) > QUEUED_BYTES_MAX:
            return False
        links.send(node, PEER_SAMPLES, _ENCODER.encode(message))
        links.flush()
        return True
