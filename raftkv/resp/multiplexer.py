"""Carries many byte streams in one connection, so that none can hold up the others. Does no I/O.

Invariants:
* A stream sends only the bytes for which it has credit. So the connection can always be read, and
  the unread input of a stream never exceeds its window.
* Credit is given for the bytes that the stream's owner has read.
* END and CLOSE follow all data of their stream, unless `reset` has dropped that data.
* A stream's number is never used again. Frames for a stream that has closed are dropped.
* Short output goes first. Long output is cut into chunks, most of which go to the stream that began
  first. With equal turns, all answers of a burst would be incomplete at once, and fill the reader.
* That order holds within a lane, such as a user's streams. The lanes take equal turns.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Final

from raftkv.errors import ProtocolError
from raftkv.resp import trunk_frames as frames
from raftkv.resp.trunk_frames import CHUNK_BYTES, FIRST_WINDOW_BYTES, HEADER, HEADER_BYTES

# A window doubles whenever its reader has run out of input while the sender had no credit. The
# largest equals the send buffer that Linux gives a socket at most, by default.
WINDOW_BYTES_MAX: Final = 4 * 1024 * 1024
# `take_output` returns about this much data at most, and so does `read`.
TURN_BYTES: Final = 256 * 1024
_SHORT_BYTES: Final = 16 * 1024
# A stream goes to the end of the line after this much. A gateway keeps no more of one answer.
_RANK_BYTES: Final = 16 * 1024 * 1024
_RANK: Final = attrgetter("rank")


class Flow:
    """One end of a stream. Only the `Multiplexer` changes it, except for `owner`.

    Attributes:
        owner: Any object, by which the caller finds its own state.
        unsent_bytes: Output that waits for credit or for a turn.
        sent_bytes: Output that has waited and was then sent.
        credit: How many more bytes this end may send.
        inbox: Input that the owner has not read. The data of one frame stays `bytes`, so that it is
            not copied; more becomes a `bytearray`.
        rank: Its place among the streams with long output; 0 until it needs one.
        window: The limit on the input that is unread or on its way.
        has_end: No input follows that in `inbox`.
        is_peer_gone: The peer has closed the stream, or the connection is lost.
        has_lost_output: Output was dropped because the peer is gone.
        is_closed: This end has closed the stream, and has nothing left to send.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.owner: Any = None
        self.outbox: deque[Any] = deque()
        self.unsent_bytes = self.sent_bytes = 0
        self.rank = self.ranked_at_bytes = 0
        self.credit = FIRST_WINDOW_BYTES
        self.last_frame = 0  # END or CLOSE, once the owner has asked for it
        self.awaits_turn = self.is_starved = self.has_lost_output = self.is_closed = False
        self.inbox: Any = b""
        self.window = FIRST_WINDOW_BYTES
        self.owed_credit = 0
        self.is_peer_starved = self.has_end = self.is_peer_gone = False


class _Lane:
    """The streams of one lane that have long output and credit, by rank."""

    def __init__(self) -> None:
        self.flows: list[Flow] = []
        self.position = 0  # of the rotation


def _only_lane(_flow: Flow) -> object:
    return None


class Multiplexer:
    """The streams at one end of a trunk. Only the gateway opens streams.

    Attributes:
        flows: The streams that neither end has closed, by number.
        is_retired: The trunk takes no new stream.
        messages: The bodies of the MESSAGE frames that the caller has not taken yet.
    """

    def __init__(self, *, is_gateway: bool, lane_of: Callable[[Flow], object] = _only_lane) -> None:
        self._lane_of = lane_of
        self.flows: dict[int, Flow] = {}
        self.is_retired = False
        self.messages: list[bytes] = []
        self._is_gateway = is_gateway
        self._last_number = 0
        self._incomplete = b""
        self._output: list[Any] = []
        self._room = TURN_BYTES  # for data in `_output`
        self._is_congested = False
        # The streams that have output and credit.
        self._short: deque[Flow] = deque()
        self._long: dict[object, _Lane] = {}  # in the order of their turns
        self._last_rank = 0

    def open(self) -> Flow:
        self._last_number += 1
        flow = self.flows[self._last_number] = Flow(self._last_number)
        self._send(frames.OPEN, flow.number)
        return flow

    def ping(self) -> None:
        self._send(frames.PING)

    def send_message(self, body: bytes) -> None:
        """Send a short message ahead of the data that waits."""
        self._send(frames.MESSAGE, 0, len(body))
        self._output.append(body)

    def retire(self) -> None:
        if not (self.is_retired or self._is_gateway):
            self._send(frames.RETIRE)
        self.is_retired = True

    def lose(self) -> list[Flow]:
        """End all streams because the connection is lost, and return them."""
        flows = list(self.flows.values())
        self.is_retired = True
        for flow in flows:
            self._peer_closed(flow)
        return flows

    # ------------------------------------------------------------ input

    def receive(self, data: bytes) -> list[Flow]:
        """Take input of the connection; return the streams that are new, or have data or an end.

        Raises:
            ProtocolError: The input breaks a rule. The caller must close the connection.
        """
        if self._incomplete:
            data = self._incomplete + data
        changed: list[Flow] = []
        start, length = 0, len(data)
        while start + HEADER_BYTES <= length:
            header: tuple[int, int, int] = HEADER.unpack_from(data, start)
            kind, number, value = header
            end = body = start + HEADER_BYTES
            flow = self.flows.get(number)
            if kind == frames.DATA or (kind == frames.MESSAGE and not number):
                if not 0 < value <= CHUNK_BYTES:
                    raise ProtocolError(f"a frame of stream {number} declares {value} bytes")
                end += value
                if end > length:
                    break
            if kind == frames.DATA and flow is not None:
                if flow.has_end or len(flow.inbox) + flow.owed_credit + value > flow.window:
                    limit = "its end" if flow.has_end else "its window"
                    raise ProtocolError(f"stream {number} has sent data beyond {limit}")
                if flow.inbox and type(flow.inbox) is bytes:
                    flow.inbox = bytearray(flow.inbox)
                flow.inbox += data[body:end]
                flow.is_peer_starved = False
                if not flow.unsent_bytes:
                    flow.rank = 0  # What it sends next answers this input.
                changed.append(flow)
            elif flow is not None:
                self._control_stream(flow, kind, value, changed)
            elif kind == frames.MESSAGE and not number:
                self.messages.append(data[body:end])
            else:
                self._control_trunk(kind, number, changed)
            start = end
        self._incomplete = data[start:]
        return changed

    def _control_stream(self, flow: Flow, kind: int, value: int, changed: list[Flow]) -> None:
        if kind == frames.CREDIT:
            flow.credit += value
            flow.is_starved = False
            self._ask_for_turn(flow)
        elif kind == frames.STARVED:
            flow.is_peer_starved = True
            self._give_credit(flow)
        elif kind == frames.END:
            flow.has_end = True
            changed.append(flow)
        elif kind == frames.CLOSE:
            self._peer_closed(flow)
            changed.append(flow)
        else:
            raise ProtocolError(f"stream {flow.number} has got a frame of kind {kind}")

    def _control_trunk(self, kind: int, number: int, changed: list[Flow]) -> None:
        """Take a frame that belongs to no open stream."""
        if kind == frames.OPEN and number > self._last_number and not self._is_gateway:
            self._last_number = number
            if self.is_retired:
                self._send(frames.CLOSE, number)
            else:
                flow = self.flows[number] = Flow(number)
                changed.append(flow)
        elif number:
            is_of_stream = frames.DATA <= kind <= frames.STARVED and kind != frames.OPEN
            if not is_of_stream or number > self._last_number:
                raise ProtocolError(f"stream {number} is not open for a frame of kind {kind}")
        elif kind == frames.PING:
            self._send(frames.PONG)
        elif kind == frames.RETIRE and self._is_gateway:
            self.is_retired = True
        elif kind != frames.PONG:
            raise ProtocolError(f"a frame of kind {kind} names no stream")

    def _peer_closed(self, flow: Flow) -> None:
        del self.flows[flow.number]
        flow.has_end = flow.is_peer_gone = True
        flow.has_lost_output = flow.unsent_bytes > 0
        flow.is_closed = flow.last_frame == frames.CLOSE
        flow.outbox.clear()
        flow.unsent_bytes = flow.credit = 0

    def read(self, flow: Flow) -> bytes:
        """Remove and return the oldest input of a stream."""
        inbox = flow.inbox
        if type(inbox) is bytes:
            data, flow.inbox = inbox, b""
        elif len(inbox) <= TURN_BYTES:
            data, flow.inbox = bytes(inbox), b""
        else:
            data = bytes(inbox[:TURN_BYTES])
            del inbox[:TURN_BYTES]
        flow.owed_credit += len(data)
        if flow.owed_credit >= CHUNK_BYTES or flow.is_peer_starved:
            self._give_credit(flow)
        return data

    def _give_credit(self, flow: Flow) -> None:
        credit, flow.owed_credit = flow.owed_credit, 0
        if flow.is_peer_starved and not flow.inbox:
            growth = min(flow.window, WINDOW_BYTES_MAX - flow.window)
            flow.window += growth
            flow.is_peer_starved = False
            credit += growth
        if credit and not (flow.has_end or flow.is_closed):
            self._send(frames.CREDIT, flow.number, credit)

    # ------------------------------------------------------------ output

    def write(self, flow: Flow, data: Any) -> None:
        """Send bytes, or a view of bytes that will not change. After `end`, they are dropped."""
        size: int = len(data)
        must_wait = self._room <= 0 or flow.unsent_bytes > 0 or bool(self._short)
        if must_wait or flow.last_frame or not 0 < size <= min(flow.credit, CHUNK_BYTES):
            self.write_parts(flow, (data,))
        else:
            flow.credit -= size
            self._room -= size
            self._output.append(HEADER.pack(frames.DATA, flow.number, size))
            self._output.append(data)

    def write_parts(self, flow: Flow, parts: Iterable[Any]) -> None:
        """Like `write` for each part, but the parts share their frames."""
        if flow.last_frame:
            return
        for part in filter(len, parts):
            if flow.is_peer_gone:
                flow.has_lost_output = True
                return
            flow.outbox.append(part)
            flow.unsent_bytes += len(part)
        self._ask_for_turn(flow)

    def end(self, flow: Flow) -> None:
        """End the output of a stream after the data so far."""
        if not flow.last_frame:
            flow.last_frame = frames.END
            self._send_last_frame(flow)

    def close(self, flow: Flow) -> None:
        """Close a stream after the data so far."""
        flow.last_frame = frames.CLOSE
        self._send_last_frame(flow)

    def reset(self, flow: Flow) -> None:
        """Close a stream, and drop the data that still waits."""
        flow.outbox.clear()
        flow.unsent_bytes = 0
        self.close(flow)

    def _send_last_frame(self, flow: Flow) -> None:
        if flow.unsent_bytes or flow.is_closed:
            return
        if not flow.is_peer_gone:
            self._send(flow.last_frame, flow.number)
        if flow.last_frame == frames.CLOSE:
            flow.is_closed = True
            flow.inbox = b""
            self.flows.pop(flow.number, None)

    def _send(self, kind: int, number: int = 0, value: int = 0) -> None:
        self._output.append(HEADER.pack(kind, number, value))

    def _ask_for_turn(self, flow: Flow) -> None:
        if flow.awaits_turn or not flow.unsent_bytes:
            return
        if flow.credit and flow.unsent_bytes <= _SHORT_BYTES:
            flow.awaits_turn = True
            self._short.append(flow)
        elif flow.credit:
            flow.awaits_turn = True
            if not flow.rank or flow.sent_bytes - flow.ranked_at_bytes > _RANK_BYTES:
                self._last_rank += 1
                flow.rank, flow.ranked_at_bytes = self._last_rank, flow.sent_bytes
            name = self._lane_of(flow)
            if name not in self._long:
                self._long[name] = _Lane()
            insort(self._long[name].flows, flow, key=_RANK)
        elif not flow.is_starved:
            flow.is_starved = True
            self._send(frames.STARVED, flow.number)

    def set_congested(self, *, is_congested: bool) -> None:
        """Say whether the connection is full. While it is, data waits in its streams."""
        self._is_congested = is_congested
        self._room = 0 if is_congested else TURN_BYTES

    @property
    def is_busy(self) -> bool:
        """Whether output waits for the connection."""
        return self._is_congested or bool(self._short or self._long)

    @property
    def has_output(self) -> bool:
        return bool(self._output) or (not self._is_congested and bool(self._short or self._long))

    def take_output(self, advanced: list[Flow]) -> bytes:
        """Return the next bytes for the connection, and add the streams that had a turn."""
        if not self._is_congested:
            while self._short and self._room > 0:
                self._take_turn(self._short.popleft(), advanced)
            if self._long:
                self._serve_lane(advanced)
            while self._long and self._room > 0:
                self._serve_lane(advanced)
            self._room = TURN_BYTES
        output, self._output = self._output, []
        return b"".join(output)

    def _serve_lane(self, advanced: list[Flow]) -> None:
        name = next(iter(self._long))
        lane = self._long[name]
        flows = lane.flows
        # However much other output there is, one chunk goes to each stream in rotation.
        lane.position = (lane.position + 1) % len(flows)
        self._take_turn(flows.pop(lane.position), advanced)
        while flows and self._room > 0:
            self._take_turn(flows.pop(0), advanced)
        del self._long[name]
        if flows:
            self._long[name] = lane

    def _take_turn(self, flow: Flow, advanced: list[Flow]) -> None:
        flow.awaits_turn = False
        left = size = min(flow.unsent_bytes, flow.credit, CHUNK_BYTES)
        if not size:
            return  # The stream has closed while it waited.
        self._send(frames.DATA, flow.number, size)
        while left:
            part = flow.outbox.popleft()
            if len(part) > left:
                view = memoryview(part)
                flow.outbox.appendleft(view[left:])
                part = view[:left]
            self._output.append(part)
            left -= len(part)
        self._room -= size
        flow.credit -= size
        flow.unsent_bytes -= size
        flow.sent_bytes += size
        self._ask_for_turn(flow)
        if flow.last_frame:
            self._send_last_frame(flow)
        advanced.append(flow)
