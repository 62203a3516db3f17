"""One client's unanswered requests, and the batches that they are sent in. Does no I/O."""

from __future__ import annotations

from typing import Final

from hiredis import pack_command

from raftkv.resp.gateway_frames import BATCH_REQUESTS_MAX
from raftkv.resp.parser import Request, RequestParser, cut_position
from raftkv.transport.read_ahead import ReadAhead

# Parsed requests take many times their size, so input is parsed in pieces, when it is needed.
_PIECE_BYTES: Final = 32 * 1024
# A batch ends with the request that exceeds this.
_BATCH_BYTES: Final = 256 * 1024
_WINDOW_MIN: Final = 16
_ARGUMENT_OVERHEAD_BYTES: Final = 64
# On a request's bytes and arguments, if no leader has named its own.
_FALLBACK_LIMITS: Final = (64 * 1024 * 1024, 1024 * 1024)
# Makes the node report a protocol error, in its place among the replies.
_INVALID: Final = b"*x\r\n"


class RequestQueue:
    """Splits input into requests, without interpreting them.

    Attributes:
        unparsed: Input that follows the requests.
        ahead: The rest of that input, if there is much.
        requests: Complete requests, including those in flight.
    """

    __slots__ = ("_encoded", "_parser", "_window", "ahead", "requests", "unparsed")

    def __init__(self) -> None:
        self.unparsed = bytearray()
        self.ahead = ReadAhead(self.unparsed)
        self.requests: list[Request] = []
        self._parser: RequestParser | None = None
        self._encoded = b""  # the input that `requests` came from, if it holds nothing else
        # The node may take only the first requests of a batch, and the rest is sent again.
        self._window = BATCH_REQUESTS_MAX

    def set_limits(self, bytes_max: int, arguments_max: int) -> None:
        """Adopt the limits of the client's first leader; nothing is parsed before."""
        self._parser = self._parser or RequestParser(
            request_bytes_max=bytes_max, request_arguments_max=arguments_max
        )

    @property
    def error(self) -> str | None:
        """The protocol error that follows the requests, if any."""
        return None if self._parser is None else self._parser.error

    @property
    def has_partial_request(self) -> bool:
        return self._parser is not None and self._parser.carried and not self._parser.error

    @property
    def unparsed_bytes(self) -> int:
        return len(self.unparsed) + self.ahead.size

    def held_bytes(self) -> int:
        parsed = sum(
            sum(map(len, one)) + _ARGUMENT_OVERHEAD_BYTES * len(one) for one in self.requests
        )
        return self.unparsed_bytes + parsed + (self._parser.held_bytes if self._parser else 0)

    def add_due(self, data: bytes) -> None:
        """Take input just before `fill`. If nothing precedes it, it needs no buffer."""
        parser = self._parser
        assert parser is not None
        if self.requests or self.unparsed or not 0 < len(data) <= _PIECE_BYTES:
            self.ahead.add(data)
        else:
            self._parse(parser, data)

    def _parse(self, parser: RequestParser, piece: bytes) -> None:
        is_first = not (self.requests or parser.carried)
        self.requests.extend(parser.parse(piece))
        self._encoded = piece if is_first and not parser.carried else b""

    def fill(self) -> bool:
        """Parse enough for a batch; return whether there is a complete request."""
        parser, unparsed, requests = self._parser, self.unparsed, self.requests
        assert parser is not None
        if not unparsed:
            return len(requests) > 0
        if requests:
            # Only to fill up a batch: more at each call would let the queue grow without bound.
            is_short = len(requests) < self._window
            room = _BATCH_BYTES - self.held_bytes() + self.unparsed_bytes if is_short else 0
        else:
            room = _BATCH_BYTES
        while unparsed and (not requests or (room > 0 and len(requests) < self._window)):
            size = cut_position(unparsed, _PIECE_BYTES)
            piece = bytes(unparsed[:size])
            del unparsed[:size]
            if self.ahead.size:
                self.ahead.refill()
            room -= size
            self._parse(parser, piece)
        return bool(requests)

    def next_batch(self) -> tuple[int, bytes]:
        """Return the number and the encoding of the first requests, which stay in the queue."""
        if self._encoded and len(self.requests) <= self._window:
            return len(self.requests), self._encoded
        count = min(len(self.requests), self._window)
        return count, self.encode_first(count)

    def encode_first(self, count: int) -> bytes:
        return _encode(self.requests[:count])

    def take_unparsed(self) -> list[bytes]:
        """Return all input after the requests. The queue cannot be used afterwards."""
        partial = b"".join(self._parser.take_partial()) if self._parser else b""
        return [*filter(None, [partial]), *self.ahead.blocks()]

    def remove(self, answered: int, sent: int) -> None:
        """Drop the answered requests of a batch."""
        if answered == len(self.requests):
            self.requests = []
        else:
            del self.requests[:answered]
        self._encoded = b""
        if answered < sent:
            self._window = min(self._window, max(self._window // 2, 2 * answered, _WINDOW_MIN))
        elif self._window < BATCH_REQUESTS_MAX:
            self._window = min(2 * self._window, BATCH_REQUESTS_MAX)

    def has_request(self) -> bool:
        """Like `fill`, for a client that is being closed, and may never have had a leader."""
        self.set_limits(*_FALLBACK_LIMITS)
        return self.fill()

    def discard_some(self) -> int:
        """Drop about a batch of requests, and return their number; 0 if none is complete."""
        count = len(self.requests) if self.has_request() else 0
        self.remove(count, count)
        return count

    def take_relayed(self) -> bytes:
        """Remove and return the next bytes to relay; a partly parsed request is completed first."""
        parser, rest = self._parser, bytes(self.unparsed)
        self.unparsed.clear()
        self.ahead.refill()
        if parser is not None and parser.carried:
            self.requests += parser.parse(rest) if rest else []
            rest = _INVALID if parser.error else b""
        requests, self.requests = self.requests, []
        return _encode(requests) + rest


def _encode(requests: list[Request]) -> bytes:
    return b"".join(map(pack_command, map(tuple, requests)))  # type: ignore[arg-type]
