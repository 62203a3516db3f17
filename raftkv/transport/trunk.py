"""Connects a `Multiplexer` to the event loop, so that each stream acts as an asyncio transport.

Invariants:
* The connection is always read. A stream that is paused only withholds credit.
* An exception in the protocol of a stream ends that stream alone.
* When its peer closes or the connection is lost, a stream gets its unread input, and then EOF.
  But like a socket, a paused stream ends at once if it has output that the peer will not get.

Runs only on the event loop thread. Design: docs/internals/trunks.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, Protocol

from raftkv.errors import ProtocolError
from raftkv.resp.multiplexer import Flow, Multiplexer

# Limit: streams that are opened, closed or resumed in one iteration of the event loop.
STREAMS_PER_ITERATION: Final = 64
# Limit: new streams that wait for their iteration. A gateway opens far fewer at a time.
UNACCEPTED_MAX: Final = 1024
# A closing stream is reset if its peer takes no output for this long.
CLOSING_S: Final = 30.0
# Short output waits behind whatever the transport and the kernel hold, so they get little.
_TRANSPORT_BYTES: Final = 64 * 1024
_KERNEL_BYTES: Final = 128 * 1024
_WRITES_PER_FLUSH: Final = 16
# Data waits in its streams, so only a peer that reads no control frames can cause this much.
_UNSENT_BYTES_MAX: Final = 4 * 1024 * 1024
_HIGH_WATER_BYTES: Final = 64 * 1024


class StreamProtocol(Protocol):
    """An asyncio protocol that also accounts for the input that waits in its stream."""

    @property
    def lane(self) -> object:
        """Streams with equal lanes share one turn for their long output."""
        ...

    def connection_made(self, transport: Any) -> None: ...

    def data_received(self, data: bytes) -> None: ...

    def input_kept(self, size: int) -> None:
        """Note that this many more bytes wait in the stream."""
        ...

    def input_dropped(self, data: bytes) -> None:
        """Look at the unread input of a stream that ends because its peer is gone."""
        ...

    def eof_received(self) -> bool | None: ...

    def pause_writing(self) -> None: ...

    def resume_writing(self) -> None: ...

    def connection_lost(self, error: Exception | None) -> None: ...


class TrunkOwner(Protocol):
    """What a trunk needs from the node or the gateway."""

    def call_soon(self, callback: Callable[[], None]) -> object: ...

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> object: ...

    def flush_soon(self, flush: Callable[[], None]) -> object:
        """Call `flush` once the output of the other streams is likely to be complete too."""
        ...

    def accept(self, stream: Stream) -> None:
        """Call `attach` or `abort` of a stream that the peer has opened."""
        ...

    def trunk_was_read(self) -> None: ...

    def message_received(self, body: bytes) -> None:
        """Take the body of a MESSAGE frame; raise `ProtocolError` if it is malformed."""
        ...

    def trunk_failed(self, problem: str) -> None:
        """Report why the trunk is being closed."""
        ...

    def stream_failed(self, error: Exception) -> None: ...

    def trunk_lost(self) -> None: ...


class Stream:
    """One stream of a trunk, with the methods of `asyncio.Transport`.

    Attributes:
        extra: The values of `get_extra_info`. There is no socket, because the trunk's is shared.
        attached: Its protocol; None before `attach`, and after the stream has closed.
    """

    def __init__(self, trunk: Trunk, flow: Flow) -> None:
        self.extra: dict[str, object] = {}
        self.attached: StreamProtocol | None = None
        self.is_due = False
        self._trunk = trunk
        self._multiplexer = trunk.multiplexer
        self._flow = flow
        self._high_water_bytes = _HIGH_WATER_BYTES
        self._kept_bytes = 0  # as the protocol knows them
        self._is_reading = self._is_full = self._is_closing = self._has_told_end = False
        flow.owner = self

    def attach(self, protocol: StreamProtocol) -> None:
        self.attached, self._is_reading = protocol, True
        protocol.connection_made(self)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.extra.get(name, default)

    # ------------------------------------------------------------ input

    def get_read_buffer_size(self) -> int:
        return len(self._flow.inbox)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        """Read again. Like a socket, the stream then repeats the end of its input."""
        if not (self._is_reading or self._is_closing):
            self._is_reading, self._has_told_end = True, False
            if self._flow.inbox or self._flow.has_end:
                self._trunk.update_soon(self)

    def deliver(self) -> None:
        """Pass one read to the protocol, if it is reading."""
        flow, protocol = self._flow, self.attached
        if protocol is None:
            return
        if self._is_reading and flow.inbox:
            protocol.data_received(self._multiplexer.read(flow))
        if flow.inbox or self._kept_bytes:
            growth, self._kept_bytes = len(flow.inbox) - self._kept_bytes, len(flow.inbox)
            if growth > 0:
                protocol.input_kept(growth)
            if self._is_reading and flow.inbox:
                self._trunk.update_soon(self)

    def update(self) -> None:
        """Tell the protocol what has changed. Only the trunk calls this."""
        flow, protocol = self._flow, self.attached
        if protocol is None:
            if flow.is_closed:
                flow.owner = None  # It refers to this stream.
            return
        is_drained = flow.unsent_bytes <= self._high_water_bytes // 4
        if self._is_full and is_drained and not (self._is_closing or flow.has_lost_output):
            self._is_full = False
            protocol.resume_writing()
        self.deliver()
        if flow.has_lost_output and not (self._is_closing or (self._is_reading and flow.inbox)):
            protocol.input_dropped(bytes(flow.inbox))
            self.abort()
        if flow.has_end and self._is_reading and not (flow.inbox or self._has_told_end):
            self._has_told_end = True
            if not protocol.eof_received():
                self.close()
        if flow.is_closed:
            self.attached = flow.owner = None
            protocol.connection_lost(None)

    # ------------------------------------------------------------ output

    def write(self, data: Any) -> None:
        self._multiplexer.write(self._flow, data)
        self._wrote()

    def writelines(self, parts: Iterable[Any]) -> None:
        self._multiplexer.write_parts(self._flow, parts)
        self._wrote()

    def _wrote(self) -> None:
        flow, protocol = self._flow, self.attached
        self._trunk.flush_soon()
        if flow.has_lost_output:
            self._trunk.update_soon(self)
        elif flow.unsent_bytes > self._high_water_bytes and protocol and not self._is_full:
            self._is_full = True
            protocol.pause_writing()

    def had_turn(self) -> None:
        if self._is_full or self._flow.is_closed:
            self._trunk.update_soon(self)

    @property
    def is_trunk_busy(self) -> bool:
        return self._multiplexer.is_busy

    @property
    def is_peer_gone(self) -> bool:
        return self._flow.is_peer_gone

    @property
    def is_cut_off(self) -> bool:
        """Whether no output can reach the peer any more. The protocol may be told much later."""
        return self._flow.is_peer_gone or self._trunk.transport.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._flow.unsent_bytes

    def set_write_buffer_limits(self, high: int) -> None:
        self._high_water_bytes = high

    @property
    def congested_transport(self) -> asyncio.Transport | None:
        """The trunk's transport, if the output waits for that and not for the stream's reader."""
        return self._trunk.transport if self._flow.awaits_turn else None

    @property
    def progress(self) -> int:
        """A number that changes when output moves. Waiting for a turn in a moving trunk counts."""
        flow = self._flow
        return flow.sent_bytes + (self._trunk.sent_bytes if flow.awaits_turn else 0)

    # ------------------------------------------------------------ closing

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._multiplexer.end(self._flow)
        self._trunk.flush_soon()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Close after the output so far."""
        if not self._is_closing:
            self._multiplexer.close(self._flow)
            self._closing()
            self._watch_closing(-1)

    def abort(self) -> None:
        """Close at once, and drop the output that waits."""
        self._multiplexer.reset(self._flow)
        self._closing()

    def _closing(self) -> None:
        self._is_closing, self._is_reading = True, False
        self._trunk.flush_soon()
        self._trunk.update_soon(self)

    def _watch_closing(self, earlier_progress: int) -> None:
        if self._flow.is_closed:
            return
        if self.progress == earlier_progress:
            self.abort()
        else:
            self._trunk.owner.call_later(CLOSING_S, partial(self._watch_closing, self.progress))


def _lane_of(flow: Flow) -> object:
    stream: Stream | None = flow.owner
    return None if stream is None or stream.attached is None else stream.attached.lane


class Trunk(asyncio.Protocol):
    """The asyncio protocol of a connection that carries streams. It takes over from another.

    Attributes:
        sent_bytes: All that it has written to its transport.
        is_lost: The connection has closed, or is closing.
    """

    def __init__(
        self, transport: asyncio.Transport, owner: TrunkOwner, *, is_gateway: bool
    ) -> None:
        self.transport = transport
        self.owner = owner
        self.multiplexer = Multiplexer(is_gateway=is_gateway, lane_of=_lane_of)
        self.sent_bytes = 0
        self.is_lost = False
        self._unaccepted: deque[Stream] = deque()
        self._due: deque[Stream] = deque()
        self._will_flush = self._will_update = self._is_congested = False
        transport.set_protocol(self)
        transport.set_write_buffer_limits(high=_TRANSPORT_BYTES)
        opened, option = transport.get_extra_info("socket"), vars(socket).get("TCP_NOTSENT_LOWAT")
        if opened is not None and option is not None:
            with contextlib.suppress(OSError):
                opened.setsockopt(socket.IPPROTO_TCP, option, _KERNEL_BYTES)

    @property
    def streams(self) -> list[Stream]:
        """The streams that neither end has closed."""
        return [flow.owner for flow in self.multiplexer.flows.values() if flow.owner is not None]

    @property
    def is_retired(self) -> bool:
        return self.multiplexer.is_retired

    def open(self, protocol: StreamProtocol) -> None:
        """Open a stream for a protocol. The trunk must not be retired."""
        Stream(self, self.multiplexer.open()).attach(protocol)
        self.flush_soon()

    def ping(self) -> None:
        self.multiplexer.ping()
        self.flush_soon()

    def send_message(self, body: bytes) -> None:
        """Send a short message without waiting for the output of streams."""
        self.multiplexer.send_message(body)
        if not self._will_flush:
            self._flush()

    def retire(self) -> None:
        """Take no new stream, and close after the last one."""
        self.multiplexer.retire()
        self.flush_soon()

    def abort(self) -> None:
        """Send what the connection takes at once, and close it."""
        self._write_output()
        self.transport.abort()
        self._lose_streams()

    def _fail(self, problem: str) -> None:
        self.owner.trunk_failed(problem)
        self.transport.abort()
        self._lose_streams()

    def _lose_streams(self) -> None:
        self.is_lost = True
        for flow in self.multiplexer.lose():
            # A malformed frame may follow the OPEN of a stream in the same read.
            if flow.owner is not None:
                self.update_soon(flow.owner)

    def connection_lost(self, error: Exception | None) -> None:
        self._lose_streams()
        self.owner.trunk_lost()

    # ------------------------------------------------------------ input

    def data_received(self, data: bytes) -> None:
        if self.is_lost:
            return
        self.owner.trunk_was_read()
        multiplexer = self.multiplexer
        # The output that this input causes leaves in one write.
        will_flush, self._will_flush = self._will_flush, True
        try:
            changed = multiplexer.receive(data)
            if multiplexer.messages:
                messages, multiplexer.messages = multiplexer.messages, []
                for body in messages:
                    self.owner.message_received(body)
        except ProtocolError as error:
            self._fail(str(error))
            return
        for flow in changed:
            stream: Stream | None = flow.owner
            if stream is None:
                self._opened(flow)
                continue
            try:
                stream.deliver()
            except Exception as error:
                self._stream_failed(stream, error)
            if flow.has_end:
                self.update_soon(stream)
        self._will_flush = will_flush
        if not will_flush:
            self._flush()

    def _opened(self, flow: Flow) -> None:
        if flow.is_closed or len(self._unaccepted) >= UNACCEPTED_MAX:
            self.multiplexer.reset(flow)
        else:
            self._unaccepted.append(Stream(self, flow))
            self._schedule_updates()

    def update_soon(self, stream: Stream) -> None:
        """Have `Stream.update` called in one of the next iterations of the event loop."""
        if not stream.is_due:
            stream.is_due = True
            self._due.append(stream)
            self._schedule_updates()

    def _schedule_updates(self) -> None:
        if not self._will_update:
            self._will_update = True
            self.owner.call_soon(self._update_streams)

    def _update_streams(self) -> None:
        # Those that close go first, because new streams may need their places.
        for _ in range(min(len(self._due), STREAMS_PER_ITERATION)):
            stream = self._due.popleft()
            stream.is_due = False
            self._update(stream, is_new=False)
        for _ in range(min(len(self._unaccepted), STREAMS_PER_ITERATION)):
            self._update(self._unaccepted.popleft(), is_new=True)
        self._will_update = False
        if self._due or self._unaccepted:
            self._schedule_updates()

    def _update(self, stream: Stream, *, is_new: bool) -> None:
        try:
            if is_new:
                self.owner.accept(stream)
            stream.update()
        except Exception as error:
            self._stream_failed(stream, error)

    def _stream_failed(self, stream: Stream, error: Exception) -> None:
        self.owner.stream_failed(error)
        stream.abort()

    # ------------------------------------------------------------ output

    def flush_soon(self) -> None:
        if not self._will_flush:
            self._will_flush = True
            self.owner.flush_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        multiplexer, transport = self.multiplexer, self.transport
        if self._write_output():
            self.flush_soon()
        if self.is_lost:
            return
        if self._is_congested and transport.get_write_buffer_size() > _UNSENT_BYTES_MAX:
            self._fail("its peer sends frames, but reads none")
        elif multiplexer.is_retired and not multiplexer.flows:
            self.is_lost = True
            transport.close()

    def _write_output(self) -> bool:
        """Write some output; return whether more could be written."""
        multiplexer, transport = self.multiplexer, self.transport
        for _ in range(_WRITES_PER_FLUSH):
            if not multiplexer.has_output:
                return False
            advanced: list[Flow] = []
            data = multiplexer.take_output(advanced)
            self.sent_bytes += len(data)
            if data and not (self.is_lost or transport.is_closing()):
                transport.write(data)
            for flow in advanced:
                flow.owner.had_turn()
        return multiplexer.has_output

    def pause_writing(self) -> None:
        self._is_congested = True
        self.multiplexer.set_congested(is_congested=True)

    def resume_writing(self) -> None:
        self._is_congested = False
        self.multiplexer.set_congested(is_congested=False)
        self.flush_soon()
