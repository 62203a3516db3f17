"""The frames between a resuming gateway and the leader; see docs/internals/gateway.md.

A link carries them after `RAFT GATEWAY CONNECT`. Each is a header and a body.
"""

from __future__ import annotations

import struct
from typing import Final

from raftkv.errors import ProtocolError

# What gateway and node announce to each other; each refuses a lower number. It is that of release
# 0.7.0, and does not depend on the cluster's version.
PROTOCOL: Final = 8

# A mark, the kind, a count whose meaning depends on the kind, and the size of the body.
HEADER: Final = struct.Struct("<cBHQ")
_HEADER_BYTES: Final = HEADER.size
MARK: Final = b"@"
# Precedes the requests of a batch: the session or 0, the number of the first request, and the
# milliseconds since that request was first sent.
BATCH_HEAD: Final = struct.Struct("<qqQ")
BATCH_HEAD_BYTES: Final = BATCH_HEAD.size
_BOTH_HEADS: Final = struct.Struct(HEADER.format + BATCH_HEAD.format[1:])
_BOTH_HEADS_BYTES: Final = _BOTH_HEADS.size
BATCH_REQUESTS_MAX: Final = 512
SESSION_TTL_S: Final = 120

# From the gateway.
BATCH: Final = 1  # `count` requests under new numbers
RESENT: Final = 2  # a batch whose answer was lost
END_OF_INPUT: Final = 3  # the client sends no more, and may be gone
AWAY: Final = 4  # this link will close, and another restore its subscriber
READS: Final = 5  # like BATCH, but the gateway can confirm its reads. From cluster version 9 on.

# From the node.
REPLIES: Final = 10  # a part of the answer
ANSWER: Final = 11  # its end; the first `count` requests have their replies
RESTORED: Final = 12  # the connection has the state that the gateway sent
CLOSE: Final = 13  # close the client after these replies; `count` is 1 if its batch has ended
PUSHES: Final = 14  # push messages outside an answer; it completes the frames before it
# What follows is valid only once confirmed. The body is a `TermReport`, or empty for the same as
# before on this link.
UNCONFIRMED: Final = 15

# From the node, and back from the gateway on a later connection. It reads only the login in them.
SETTINGS: Final = 20  # replaces the earlier settings; a restore ends with it
TRANSACTION: Final = 21  # watched keys and queued commands; follows the earlier ones if `count`
BLOCKED: Final = 22  # the first request blocks; the body is its position in streams
OPTIONS: Final = 23  # replaces the earlier options; `count` has the flags below
SUBSCRIPTION: Final = 24  # adds a subscription, or removes it if `count` is 0
POSITION: Final = 25  # the subscriber has all messages up to here

WANTS_NOTICES: Final = 1  # the gateway sends maintenance notices
HAS_CACHE: Final = 2  # the gateway sends `INVALIDATE_ALL` when invalidations may be lost
NOT_RESUMABLE: Final = 4  # the gateway closes the client with this link
HAS_CACHE_CHANNEL: Final = 8  # like HAS_CACHE, for a subscriber in RESP2
REDIRECTS: Final = 16  # another client's cache depends on it, so it is restored even if idle
INVALIDATE_ALL: Final = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
INVALIDATE_ALL_ON_CHANNEL: Final = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n$-1\r\n"

# From the node in place of an answer, and then from the gateway. Plain RESP follows.
RELAY: Final = 30

# Kind, count and body.
Frame = tuple[int, int, bytes]
# The kind, the count, the fields of `BATCH_HEAD`, and the encoded requests.
Batch = tuple[int, int, int, int, int, bytes]

_SHORT_BYTES: Final = 1024
_SHORT_ANSWER_HEADERS: Final = [HEADER.pack(MARK, ANSWER, 1, size) for size in range(_SHORT_BYTES)]


def encode_header(kind: int, count: int, size: int) -> bytes:
    if kind == ANSWER and count == 1 and size < _SHORT_BYTES:
        return _SHORT_ANSWER_HEADERS[size]
    return HEADER.pack(MARK, kind, count, size)


def encode_frame(kind: int, count: int = 0, body: bytes = b"") -> bytes:
    return HEADER.pack(MARK, kind, count, len(body)) + body


def encode_batch(
    kind: int, count: int, session_id: int, first: int, waited_ms: int, requests: bytes
) -> bytes:
    """Like `encode_frame`, for BATCH, READS and RESENT."""
    size = BATCH_HEAD_BYTES + len(requests)
    return _BOTH_HEADS.pack(MARK, kind, count, size, session_id, first, waited_ms) + requests


def decode_batch(kind: int, count: int, body: bytes) -> Batch:
    """Split the body of such a frame; raise `struct.error` if it is too short."""
    session_id, first, waited_ms = BATCH_HEAD.unpack_from(body)
    return kind, count, session_id, first, waited_ms, body[BATCH_HEAD_BYTES:]


def only_batch(data: bytes) -> Batch:
    """Decode input that is exactly one new batch, as most is; otherwise the kind is 0."""
    if len(data) > _BOTH_HEADS_BYTES:
        heads: tuple[bytes, int, int, int, int, int, int] = _BOTH_HEADS.unpack_from(data)
        mark, kind, count, size, session_id, first, waited_ms = heads
        if kind in (BATCH, READS) and size == len(data) - _HEADER_BYTES and mark == MARK:
            return kind, count, session_id, first, waited_ms, data[_BOTH_HEADS_BYTES:]
    return 0, 0, 0, 0, 0, b""


class FrameReader:
    """Splits a connection's input into frames.

    Attributes:
        held_bytes: Size of the incomplete frame.
    """

    __slots__ = ("_body_bytes_max", "_needed", "_partial", "held_bytes")

    def __init__(self, body_bytes_max: int = 1 << 60) -> None:
        self._body_bytes_max = body_bytes_max
        self._partial = bytearray()
        self._needed = self.held_bytes = 0

    def clear(self) -> None:
        self._partial.clear()
        self.held_bytes = 0

    def take_incomplete(self, kind: int, size_min: int) -> tuple[int, bytes]:
        """Give up the incomplete frame if it is of this kind and size.

        Returns the size of its body, or else 0, and the part of the body that has arrived.
        """
        size = self._needed - _HEADER_BYTES
        if not self.held_bytes or size < size_min or self._partial[1] != kind:
            return 0, b""
        begun = bytes(self._partial[_HEADER_BYTES:])
        self.clear()
        return size, begun

    def read(self, data: bytes) -> list[Frame]:
        """Return the frames that `data` completes. The body of RELAY is all input after it.

        Raises:
            ProtocolError: The input is not a frame, or exceeds the limit.
        """
        if self.held_bytes:
            self._partial += data
            self.held_bytes += len(data)
            if self.held_bytes < self._needed:
                return []
            data = bytes(self._partial)
            self.clear()
        frames: list[Frame] = []
        start, length = 0, len(data)
        while start < length:
            end = body = start + _HEADER_BYTES
            if body <= length:
                header: tuple[bytes, int, int, int] = HEADER.unpack_from(data, start)
                mark, kind, count, size = header
                if mark != MARK or size > self._body_bytes_max:
                    raise ProtocolError("invalid gateway frame")
                end = length if kind == RELAY else body + size
            if end > length:
                self._partial += data[start:]
                self._needed, self.held_bytes = end - start, length - start
                break
            frames.append((kind, count, data[body:end]))
            start = end
        return frames
