"""One client's link to the leader: the handshake, and then frames or relayed bytes.

Its transport is a stream of a trunk, or a socket if the leader accepts no trunk.

Invariant: whatever follows an UNCONFIRMED frame, including the end of the link, reaches the client
only once the reads are confirmed. Otherwise the client learns only that the link is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final, Protocol, cast

from raftkv.errors import ProtocolError
from raftkv.gateway.resume.long_pushes import LONG_BYTES_MIN, IncomingPush
from raftkv.gateway.resume.memory_limit import MemoryLimit
from raftkv.gateway.resume.read_confirmer import ReadConfirmer
from raftkv.resp.gateway_frames import PUSHES, UNCONFIRMED, Frame, FrameReader
from raftkv.resp.term_messages import decode_report
from raftkv.transport.keepalive import probe_eagerly
from raftkv.transport.trunk import Stream
from raftkv.types.term_report import TermReport

_HANDSHAKE_BYTES_MAX: Final = 64 * 1024
# The link is not read while it holds more than this of an unconfirmed answer.
_UNCONFIRMED_BYTES: Final = 256 * 1024


class LinkClient(Protocol):
    """The client that a link serves."""

    @property
    def needs_this_link(self) -> bool:
        """Whether losing the link now would close a client that could still be served on it."""
        ...

    def frame_received(self, kind: int, count: int, body: bytes) -> None: ...

    def write(self, data: bytes) -> None: ...

    def advance(self) -> None: ...

    def link_lost(self) -> None: ...


class NodeLink(asyncio.Protocol):
    """The asyncio protocol of a link. It reports nothing before `serve` or after `abort`.

    Attributes:
        is_relay: Its input is passed on as it is.
        is_writable: The node accepts more data.
        lane: The user of its client; see `StreamProtocol`.
    """

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.reader = FrameReader()
        self.is_relay = False
        self.is_writable = True
        self.lane = b""
        self._owner: LinkClient | None = None
        self._memory: MemoryLimit | None = None
        self._push: IncomingPush | None = None
        self._early = b""
        self._is_lost = self._reads_once = False
        self._changed = asyncio.Event()
        self._is_wanted = True  # the client has room for more input
        # Set by `send_reads`, until the leader has made use of them.
        self._confirmer: ReadConfirmer | None = None
        self._question = 0
        self._served: TermReport | None = None  # from the latest UNCONFIRMED frame
        self._unconfirmed: list[Frame] | None = None
        self._unconfirmed_bytes = 0

    async def exchange(self, requests: list[bytes]) -> list[bytes]:
        """Return the one-line replies to these requests; fewer if the node closes."""
        self.send(b"".join(requests))
        while self._early.count(b"\r\n") < len(requests) and not self._is_lost:
            self._changed.clear()
            await self._changed.wait()
        *replies, self._early = self._early.split(b"\r\n", len(requests))
        return replies

    @property
    def is_lost(self) -> bool:
        return self._is_lost or self.transport.is_closing()

    @property
    def is_cut_off(self) -> bool:
        """Whether nothing can be sent any more. Its client will be told, after the unread input."""
        stream: object = self.transport
        return (isinstance(stream, Stream) and stream.is_cut_off) or self.transport.is_closing()

    def take_early_input(self) -> bytes:
        """Return the input that has followed the replies of `exchange`."""
        early, self._early = self._early, b""
        return early

    def held_bytes(self) -> int:
        stream: object = self.transport
        unread = stream.get_read_buffer_size() if isinstance(stream, Stream) else 0
        partial = self.reader.held_bytes if self._push is None else self._push.held_bytes()
        return partial + unread + self._unconfirmed_bytes + self.transport.get_write_buffer_size()

    def serve(self, owner: LinkClient, memory: MemoryLimit | None = None) -> None:
        self._owner, self._memory = owner, memory
        if self._early:
            self.data_received(self._early)
        if self._is_lost:
            self.connection_lost(None)

    def send(self, data: bytes) -> None:
        stream: object = self.transport
        # Writing would drop the frames that the node has sent before it closed the stream.
        is_pointless = isinstance(stream, Stream) and stream.is_peer_gone and not self.is_relay
        if not (is_pointless or self.transport.is_closing()):
            self.transport.write(data)

    def send_reads(self, data: bytes, confirmer: ReadConfirmer) -> None:
        """Send a READS frame, and the question that will confirm its answer."""
        self.send(data)
        self._confirmer, self._question = confirmer, confirmer.ask_soon()

    def read_once(self) -> None:
        """Take one read from the node, and pause again."""
        self.set_reading(is_wanted=True)
        self._reads_once = True

    def set_reading(self, *, is_wanted: bool) -> None:
        self._reads_once, self._is_wanted = False, is_wanted
        self._update_reading()

    def _update_reading(self) -> None:
        has_room = self._is_wanted and self._unconfirmed_bytes <= _UNCONFIRMED_BYTES
        if not self.transport.is_closing():
            (self.transport.resume_reading if has_room else self.transport.pause_reading)()

    def end_output(self) -> None:
        """Pass on a relayed client's EOF. A socket with TLS cannot stay half-closed."""
        if not self.transport.is_closing():
            (self.transport.write_eof if self.transport.can_write_eof() else self.transport.close)()

    def close(self) -> None:
        """Close after the data so far."""
        self._owner = None
        self.transport.close()

    def abort(self) -> None:
        self._owner = None
        self.reader.clear()
        self._drop_push()
        self._drop_unconfirmed()
        self.transport.abort()

    def leave_silent_trunk(self) -> None:
        """Close the link, so that its client resumes on another, unless the client cannot."""
        owner = self._owner
        if owner is None or not owner.needs_this_link:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if (opened := transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):
                probe_eagerly(opened)

    def data_received(self, data: bytes) -> None:
        owner = self._owner
        if self._reads_once:
            self.set_reading(is_wanted=False)
        if owner is None:
            self._early += data
            self._changed.set()
            if len(self._early) > _HANDSHAKE_BYTES_MAX:
                self.abort()
        elif self.is_relay:
            owner.write(data)
        else:
            try:
                frames = self.reader.read(data) if self._push is None else self._end_push(data)
                if self.reader.held_bytes:
                    self._begin_push()
                self._pass_on(frames)
            except ProtocolError:
                self.transport.abort()
            if self._memory is not None:
                self._memory.note_growth(len(data))

    def _pass_on(self, frames: list[Frame]) -> None:
        for frame in frames:
            kind, count, body = frame
            if self._owner is None:
                return
            if self._unconfirmed is not None:
                self._unconfirmed.append(frame)
                self._unconfirmed_bytes += len(body)
                if self._unconfirmed_bytes > _UNCONFIRMED_BYTES:
                    self._update_reading()
            elif kind == UNCONFIRMED:
                self._hold_until_confirmed(body)
            else:
                self._owner.frame_received(kind, count, body)

    def _hold_until_confirmed(self, report: bytes) -> None:
        served = self._served = decode_report(report) if report else self._served
        question, self._question = self._question, 0
        if served is None or self._confirmer is None or not question:
            raise ProtocolError("the node has left a read unconfirmed without being asked")
        if self._confirmer.must_wait(self, question, served):
            self._unconfirmed = []

    def release(self) -> None:
        """Pass on the frames that were held; implements `HeldAnswer`."""
        frames, was_full = self._unconfirmed or [], self._unconfirmed_bytes > _UNCONFIRMED_BYTES
        self._unconfirmed, self._unconfirmed_bytes = None, 0
        if was_full:
            self._update_reading()
        try:
            self._pass_on(frames)
        except ProtocolError:
            self.transport.abort()
        if self._is_lost:
            self.connection_lost(None)

    def lose(self) -> None:
        """Drop the frames that were held, with the link; implements `HeldAnswer`."""
        owner = self._owner
        self.abort()
        if owner is not None:
            owner.link_lost()

    def _drop_unconfirmed(self) -> None:
        if self._confirmer is not None:
            self._confirmer.forget(self)
        self._unconfirmed, self._unconfirmed_bytes = None, 0

    def _begin_push(self) -> None:
        """Take over an incomplete frame if it has long messages, which other links may get too."""
        if (memory := self._memory) is not None:
            size, begun = self.reader.take_incomplete(PUSHES, LONG_BYTES_MIN)
            if size:
                push = self._push = IncomingPush(memory.long_pushes, size)
                push.add(begun)

    def _end_push(self, data: bytes) -> list[Frame]:
        """Continue that frame, and return the frames that the input completes."""
        push = self._push
        assert push is not None
        size = push.missing_bytes
        push.add(data[:size])
        if push.missing_bytes:
            return []
        later = self.reader.read(data[size:])
        self._push = None
        return [(PUSHES, 0, push.finish()), *later]

    def _drop_push(self) -> None:
        if self._push is not None:
            self._push.drop()
            self._push = None

    def input_kept(self, size: int) -> None:
        if self._memory is not None:
            self._memory.note_growth(size)

    def input_dropped(self, data: bytes) -> None:
        """Do nothing: an answer that is lost is replayed, and a relay closes."""

    def pause_writing(self) -> None:
        self.is_writable = False

    def resume_writing(self) -> None:
        self.is_writable = True
        if self._owner is not None:
            self._owner.advance()

    def connection_lost(self, error: Exception | None) -> None:
        self._is_lost = True
        self._drop_push()
        self._changed.set()
        if self._unconfirmed is None:
            owner, self._owner = self._owner, None
            if owner is not None:
                owner.link_lost()
