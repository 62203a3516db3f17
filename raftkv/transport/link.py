"""A link: one connection to one peer, with its handshake, framing and liveness checks.

A link reports events to its `LinkOwner`, which decides between duplicate links, redials and
interprets frames.

Invariants: until the handshake completes, only handshake frames of bounded size are accepted; no
link event is reported after `link_closed`; an error closes only this link.

Time is counted in the owner's ticks, not read from a clock. A node that stalled sees one late tick,
so its healthy links survive the stall.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Collection
from typing import Any, Final, Protocol, cast

from raftkv.encoding.framing import HEADER_SIZE, encode_frame, encode_frame_header
from raftkv.transport.frames import Frame, FrameDecoder
from raftkv.transport.handshake import (
    HANDSHAKE_BODY_BYTES_MAX,
    KIND_REFUSED,
    Handshake,
    HandshakeState,
    RefusalReason,
    Side,
)
from raftkv.transport.link_timers import LinkTimers, LinkTimes
from raftkv.types import NodeId

KIND_PING: Final = 243
KIND_PONG: Final = 244
# Token of pings that measure the round trip. Probe tokens count up from 1.
_TIMED_TOKEN: Final = 1 << 62
# Whole frames are reported as `link_receiving` once per this many bytes: with TLS, even the reads
# from a long backlog may all end between two frames.
REPORT_BYTES: Final = 4096
# This kind and those above are handled by the link; lower kinds go to the replica.
KIND_LINK_FIRST: Final = 240

_TOKEN: Final = struct.Struct("<Q")
# TLS encrypts each part of a write on its own, so output that fits into one record is joined.
_TLS_RECORD_BYTES: Final = 16 * 1024
# The first bytes of a TLS connection.
_TLS_RECORD: Final = b"\x16\x03"
_SPEAKS_TLS: Final = "it speaks TLS, but this node's peer port does not (tls.peers)"
_QUEUE_FULL: Final = "more unsent bytes than limits.peer_queue_bytes_max"
HANDSHAKE_TIMED_OUT: Final = "handshake took too long"


class LinkOwner(Protocol):
    """The callbacks through which a link reports events."""

    def link_proven(self, link: PeerLink) -> None:
        """Called when a dialing peer has authenticated; must lead to `admit` or `refuse`."""
        ...

    def link_up(self, link: PeerLink) -> None:
        """Called when the link is established."""
        ...

    def link_frames(self, link: PeerLink, frames: list[Frame]) -> None:
        """Called with the frames from one socket read, only while the link is up."""
        ...

    def link_receiving(self, link: PeerLink) -> None:
        """Called after a read that more data is likely to follow, only while the link is up."""
        ...

    def link_pong(self, link: PeerLink, token: int) -> None:
        """Called when the peer has answered `ping(token)`."""
        ...

    def link_closed(self, link: PeerLink) -> None:
        """Called once when the link has closed; `link.close_reason` says why."""
        ...

    def link_gone(self, link: PeerLink) -> None:
        """Called when the socket of a closed link has been released."""
        ...


class PeerLink(asyncio.Protocol):
    """One connection to a peer.

    Attributes:
        node_id: The peer's id: a dialer's target, or the id in an accepted peer's hello.
        is_up: True between `link_up` and `link_closed`.
        address: The remote address, for logs.
        close_reason: Why the link closed, for logs; empty while it is open.
        bytes_sent: Bytes passed to the transport.
        bytes_received: Bytes received.
    """

    __slots__ = (
        "_certified",
        "_decoder",
        "_frame_bytes_max",
        "_outgoing",
        "_outgoing_bytes",
        "_owner",
        "_queue_bytes_max",
        "_report_at_bytes",
        "_transport",
        "address",
        "bytes_received",
        "bytes_sent",
        "close_reason",
        "frames_received",
        "frames_sent",
        "handshake",
        "is_closed",
        "is_up",
        "timers",
    )

    def __init__(
        self,
        owner: LinkOwner,
        handshake: Handshake,
        times: LinkTimes,
        *,
        frame_bytes_max: int,
        queue_bytes_max: int,
        certified: Callable[[Any], Collection[str]] | None = None,
    ) -> None:
        self.handshake = handshake
        self._certified = certified
        self.address = ""
        self.is_up = False
        self.is_closed = False
        self.close_reason = ""
        self.bytes_sent = 0
        self.bytes_received = 0
        self.frames_sent = 0
        self.frames_received = 0
        self._owner = owner
        self.timers = LinkTimers(times)
        self._frame_bytes_max = frame_bytes_max
        self._queue_bytes_max = queue_bytes_max
        self._decoder = FrameDecoder(HANDSHAKE_BODY_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._outgoing: list[bytes] = []
        self._outgoing_bytes = 0
        self._report_at_bytes = REPORT_BYTES

    @property
    def node_id(self) -> NodeId:
        """The peer's claimed id, which is authenticated once `handshake.peer` is set."""
        return self.handshake.claimed_id

    @property
    def side(self) -> Side:
        """Whether this node dialed or accepted the connection."""
        return self.handshake.side

    @property
    def queued_bytes(self) -> int:
        """Bytes queued for sending that the operating system has not accepted yet."""
        backlog = 0 if self._transport is None else self._transport.get_write_buffer_size()
        return self._outgoing_bytes + backlog

    @property
    def is_encrypted(self) -> bool:
        """Whether the connection uses TLS."""
        transport = self._transport
        return transport is not None and transport.get_extra_info("ssl_object") is not None

    @property
    def descriptor(self) -> int:
        """The descriptor of the socket; -1 if there is none."""
        transport = self._transport
        opened = None if transport is None else transport.get_extra_info("socket")
        return -1 if opened is None else int(opened.fileno())

    @property
    def has_connection(self) -> bool:
        """Whether the event loop still has a connection for this link."""
        return self._transport is not None

    def has_peer_of(self, other: PeerLink) -> bool:
        """Whether both links have authenticated the same process."""
        mine, theirs = self.handshake.peer, other.handshake.peer
        return mine is not None and theirs is not None and mine.incarnation == theirs.incarnation

    # ------------------------------------------------------------ event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake. Called by the event loop."""
        self._transport = cast("asyncio.Transport", transport)
        name = transport.get_extra_info("peername")
        if name:
            self.address = f"{name[0]}:{name[1]}"
        connection = transport.get_extra_info("socket")
        if connection is not None:
            # Some systems reject the option if the peer has already disconnected.
            with contextlib.suppress(OSError):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.is_closed:
            if self.handshake.refusal is None:
                self._transport.abort()
            else:
                self.refuse(self.handshake.refusal.reason)
            return
        certificate = transport.get_extra_info("peercert")
        if certificate is not None and self._certified is not None:
            self.handshake.certified_ids = self._certified(certificate)
        self._write(self.handshake.start())

    def data_received(self, data: bytes) -> None:
        """Decode frames and pass them on. Called by the event loop."""
        if self.is_closed:
            return
        self.timers.silent_ticks = 0
        self.bytes_received += len(data)
        if not self.is_up:
            data = self._handshake_bytes(data)
            if not self.is_up:
                return
        frames = self._decoder.feed(data)
        if frames:
            self._deliver(frames)
        if self._decoder.broken:
            self.close(self._decoder.broken)
        elif ((data and not frames) or self.bytes_received >= self._report_at_bytes) and self.is_up:
            self._report_at_bytes = self.bytes_received + REPORT_BYTES
            self._owner.link_receiving(self)

    def eof_received(self) -> None:
        """Let the event loop close the connection; a half-closed link is useless."""

    def connection_lost(self, error: Exception | None) -> None:
        """Report that the link has closed. Called once by the event loop."""
        if not self.close_reason:
            self.close_reason = "closed by the peer" if error is None else str(error) or repr(error)
        self._transport = None
        self._ended()
        self._owner.link_gone(self)

    # ------------------------------------------------------------ handshake

    def admit(self) -> None:
        """Complete the handshake with an authenticated peer that dialed this node."""
        self._write(self.handshake.admit())
        self._come_up()

    def refuse(self, reason: RefusalReason) -> None:
        """Close the link, and tell the peer why as soon as there is a connection."""
        self._write(self.handshake.refuse(reason))
        self.finish(str(self.handshake.refusal))

    def _handshake_bytes(self, data: bytes) -> bytes:
        """Feed `data` to the handshake; return the bytes that follow the handshake."""
        handshake = self.handshake
        speaks_tls = data.startswith(_TLS_RECORD) and not self._decoder.held_bytes
        while not self.is_up and not self.is_closed:
            frame, data = self._decoder.feed_one(data)
            if frame is None:
                if self._decoder.broken:
                    # The other side is not a raftkv node, so send no refusal. A dialer records one,
                    # so that it backs off.
                    if self.side is Side.DIALER:
                        handshake.refuse(RefusalReason.MALFORMED)
                    self.close(_SPEAKS_TLS if speaks_tls else self._decoder.broken)
                return b""
            self._write(handshake.receive(*frame))
            if handshake.state is HandshakeState.ESTABLISHED:
                self._come_up()
            elif handshake.state is HandshakeState.PROVEN:
                self._owner.link_proven(self)
            elif handshake.state is HandshakeState.REFUSED:
                self.finish(str(handshake.refusal))
        return data

    def _come_up(self) -> None:
        self._decoder.body_bytes_max = self._frame_bytes_max
        self.timers.age_ticks = 0
        self.is_up = True
        self._owner.link_up(self)

    # ------------------------------------------------------------ receiving

    def _deliver(self, frames: list[Frame]) -> None:
        """Handle link-layer frames, and deliver the rest in one call."""
        self.frames_received += len(frames)
        error_text = ""
        for kind, _ in frames:
            if kind >= KIND_LINK_FIRST:
                frames, error_text = self._handle_link_frames(frames)
                break
        if frames and self.is_up:
            self._owner.link_frames(self, frames)
        if error_text:
            self.close(error_text)

    def _handle_link_frames(self, frames: list[Frame]) -> tuple[list[Frame], str]:
        """Handle the link-layer frames in `frames`.

        Returns:
            The other frames, and a reason to close the link after delivering them, or an empty
            string.
        """
        others: list[Frame] = []
        for kind, body in frames:
            if kind < KIND_LINK_FIRST:
                others.append((kind, body))
            elif kind == KIND_PING and len(body) == _TOKEN.size:
                # Pongs also pile up if the peer sends pings without reading.
                if self.queued_bytes > self._queue_bytes_max:
                    return others, _QUEUE_FULL
                self._write(encode_frame(KIND_PONG, body))
            elif kind == KIND_PONG and len(body) == _TOKEN.size:
                self._pong(_TOKEN.unpack(body)[0])
            elif kind == KIND_REFUSED:
                self.handshake.receive(kind, body)
                return others, str(self.handshake.refusal)
            else:
                return others, f"frame of kind {kind} on a link that is up"
        return others, ""

    # ------------------------------------------------------------ sending

    def queue(self, kind: int, body: bytes) -> bool:
        """Queue one frame for the next `flush`, or drop it if the link is closing.

        An oversized frame or a full queue closes the link: dropping single frames would break the
        ordering that higher layers rely on.

        Returns:
            Whether the frame is the first one queued since the last flush.
        """
        if self.close_reason:
            return False
        size = len(body)
        if size > self._frame_bytes_max:
            self._close_soon(f"frame of {size} bytes to send is over limits.peer_frame_bytes_max")
            return False
        is_first = not self._outgoing
        self._outgoing += (encode_frame_header(kind, (body,)), body)
        self._outgoing_bytes += HEADER_SIZE + size
        if self.queued_bytes > self._queue_bytes_max:
            self._close_soon(_QUEUE_FULL)
        return is_first

    def flush(self) -> None:
        """Pass all queued frames to the transport in one call."""
        outgoing = self._outgoing
        if not outgoing or self._transport is None:
            return
        size = self._outgoing_bytes
        self._outgoing = []
        self._outgoing_bytes = 0
        self.bytes_sent += size
        self.frames_sent += len(outgoing) // 2
        if size <= _TLS_RECORD_BYTES:
            self._transport.write(b"".join(outgoing))
        else:
            self._transport.writelines(outgoing)

    def ping(self, token: int) -> None:
        """Send a ping; the response is reported by `link_pong`."""
        self._write(encode_frame(KIND_PING, _TOKEN.pack(token)))

    def _pong(self, token: int) -> None:
        if token != _TIMED_TOKEN or not self.timers.end_round_trip():
            self._owner.link_pong(self, token)

    def _write(self, data: bytes) -> None:
        if data and self._transport is not None:
            self.bytes_sent += len(data)
            self._transport.write(data)

    # -------------------------------------------------------- closing

    def note_alive(self) -> None:
        """Reset the idle timer, because the peer sent data on its second connection (side link)."""
        self.timers.silent_ticks = 0

    def tick(self) -> None:
        """Advance the timers: enforce the handshake and silence timeouts, and send pings."""
        timers = self.timers
        timers.tick(self.bytes_sent)
        if self.is_closed:
            # A peer that never reads our last frames must not keep the socket open.
            if self._transport is not None and timers.is_overdue(is_dialing=False):
                self._transport.abort()
        elif not self.is_up:
            if timers.is_overdue(is_dialing=self.side is Side.DIALER):
                self.close(HANDSHAKE_TIMED_OUT)
        elif timers.is_dead():
            self.close("nothing heard for too long")
        elif timers.begin_round_trip():
            self.ping(_TIMED_TOKEN)
        elif timers.needs_ping():
            self.ping(0)

    def close(self, reason: str) -> None:
        """Close the link immediately, discarding queued frames."""
        if not self.close_reason:
            self.close_reason = reason
        transport = self._transport
        self._ended()
        if transport is not None:
            transport.abort()

    def _close_soon(self, reason: str) -> None:
        """Stop accepting frames, and close on the next loop iteration.

        Closing immediately would run `link_closed` inside the caller's `send`.
        """
        self.close_reason = reason
        self._outgoing = []
        self._outgoing_bytes = 0
        asyncio.get_running_loop().call_soon(self.close, reason)

    def finish(self, reason: str) -> None:
        """Close the link after sending all queued frames."""
        self.flush()
        if not self.close_reason:
            self.close_reason = reason
        transport = self._transport
        self.timers.age_ticks = 0
        self._ended()
        if transport is not None:
            transport.close()

    def _ended(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._outgoing = []
        self._outgoing_bytes = 0
        self.is_up = False
        self._owner.link_closed(self)
