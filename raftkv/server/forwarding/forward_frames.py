"""Encodes and decodes the peer frames that carry forwarded requests and their replies.

Small forwards travel together in a *bundle*, and so do their replies. A large forward or reply has
frames of its own. The bodies are described in docs/internals/formats/forwards.md.

The decoders raise `ValueError` for a malformed body.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from raftkv.config.limits import Limits
from raftkv.kv.catalog.databases import DATABASES
from raftkv.replica import previous_release
from raftkv.resp.parser import RequestParser
from raftkv.seams import Network
from raftkv.types import NodeId

# The user number of a client that has not logged in.
ANONYMOUS: Final = (1 << 64) - 1

# Outcomes of a forward.
ANSWERED: Final = 0
REFUSED: Final = 1  # nothing was executed: the receiver is not the leader
ANSWERED_UNKNOWN: Final = 2  # like ANSWERED, but one of the replies is UNKNOWN
TOO_LARGE: Final = 3  # executed, but the replies exceed the limit
CONTINUED: Final = 4  # the replies to the first requests; the next outcome concerns the others

# Limit: a larger forward or reply gets its own frame, and a bundle is sent once it has passed this
# size. Twice as much still fits in the smallest `limits.peer_frame_bytes_max`.
BUNDLE_BYTES: Final = 64 * 1024
# Limit: reply bytes in one frame, so that the log does not wait behind a large reply.
REPLY_PIECE_BYTES: Final = 1024 * 1024
# Upper bound on what a bundle needs for one forward or reply, apart from its requests or replies.
_FIELDS_BYTES: Final = 40

# Head of a forward: version, RESP version of the replies, database, a zero byte, forward number.
_FORWARD: Final = struct.Struct("<BBBxQ")
# Follows the head in version 2: the user's number and the term.
_ORIGIN: Final = struct.Struct("<QQ")
# Head of a reply: version, outcome, 1 if more frames follow, a zero byte, forward number.
_REPLY: Final = struct.Struct("<BBBxQ")
_VERSION: Final = 1
_WITH_ORIGIN: Final = 2
# Stands for the term in a frame that has none. No leader has it, so every leader refuses.
_NO_TERM: Final = 0

_Unsigned = Annotated[int, msgspec.Meta(ge=0)]
_Request = Annotated[list[bytes], msgspec.Meta(min_length=1)]


class Forward(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """Consecutive requests of one client, as they travel to the leader.

    Attributes:
        number: Identifies the forward among all that its sender ever sends.
        protocol: RESP version of the replies.
        database: The database whose prefix the leader removes from keys in the results.
        user: The number of the client's user, or `ANONYMOUS`.
        term: The only term in which the requests may be executed.
        requests: Empty only for a cancellation, which never travels in a bundle.
    """

    number: _Unsigned
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    database: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
    user: _Unsigned
    term: _Unsigned
    requests: Annotated[list[_Request], msgspec.Meta(min_length=1)]


# The number of a forward, its outcome, and its encoded replies.
Reply = tuple[int, int, bytes]

_ENCODER: Final = msgspec.msgpack.Encoder()
_FORWARDS: Final = msgspec.msgpack.Decoder(list[Forward])
_REPLIES: Final = msgspec.msgpack.Decoder(list[Reply])
_POP_ORIGIN: Final = msgspec.msgpack.Decoder(tuple[int, tuple[int, int, bytes, int, int, int]])


class Bundles[T: (Forward, Reply)]:
    """Collects forwards or replies, and sends those for one node in one frame.

    Attributes:
        unsent: What has been collected, by destination.
    """

    def __init__(self, network: Network, kind: int) -> None:
        self.unsent: defaultdict[NodeId, list[T]] = defaultdict(list)
        self._network = network
        self._kind = kind
        self._size = 0

    def add(self, node: NodeId, item: T, size: int) -> None:
        """Add an item whose requests or replies take `size` bytes, at most `BUNDLE_BYTES`."""
        self.unsent[node].append(item)
        self._size += size + _FIELDS_BYTES
        if self._size > BUNDLE_BYTES:
            self.send()

    def send(self) -> None:
        """Send everything that has been collected, with one write per node."""
        unsent, self.unsent = self.unsent, defaultdict(list)
        self._size = 0
        for node, items in unsent.items():
            self._network.send(node, self._kind, _ENCODER.encode(items))
        self._network.flush()


def decode_forwards(body: bytes) -> list[Forward]:
    """Decode a bundle of forwards, which the caller must check against its limits."""
    return _decode(_FORWARDS, body)


def decode_replies(body: bytes) -> list[Reply]:
    """Decode a bundle of replies."""
    return _decode(_REPLIES, body)


def _decode[T: (Forward, Reply)](decoder: msgspec.msgpack.Decoder[list[T]], body: bytes) -> list[T]:
    try:
        return decoder.decode(body)
    except msgspec.DecodeError as error:
        raise ValueError(f"cannot decode a bundle: {error}") from None


def encode_forward(forward: Forward) -> bytes:
    """Return the body of a frame for one forward."""
    parts = [
        _FORWARD.pack(_WITH_ORIGIN, forward.protocol, forward.database, forward.number),
        _ORIGIN.pack(forward.user, forward.term),
    ]
    for request in forward.requests:
        parts.append(b"*%d\r\n" % len(request))
        parts += [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in request]
    return b"".join(parts)


def encode_cancellation(number: int, protocol: int) -> bytes:
    """Return the body of the frame that ends the wait of a forwarded blocking command."""
    return _FORWARD.pack(_VERSION, protocol, 0, number)


def decode_forward(body: bytes, limits: Limits) -> Forward:
    """Decode the frame of one forward, or of its cancellation."""
    version, protocol, database, number = _unpack(_FORWARD, body)
    if version not in (_VERSION, _WITH_ORIGIN) or protocol not in (2, 3):
        raise ValueError(f"unsupported forward version {version} or RESP version {protocol}")
    if database >= DATABASES:
        raise ValueError(f"forward database must be below {DATABASES}, got {database}")
    forward = Forward(number, protocol, database, ANONYMOUS, _NO_TERM, [])
    start = _FORWARD.size
    if len(body) == start:
        return forward
    if not previous_release.forwards_without_term(version):
        forward.user, forward.term = _unpack(_ORIGIN, body, start)
        start += _ORIGIN.size
    parser = RequestParser(
        request_bytes_max=limits.request_bytes_max,
        request_arguments_max=limits.request_arguments_max,
    )
    if len(body) > start:
        forward.requests = parser.parse(body[start:])
    if parser.error is not None or not forward.requests:
        raise ValueError(parser.error or "forward contains no complete request")
    return forward


def encode_reply(reply: Reply, limits: Limits, *, has_more: bool = False) -> Iterator[bytes]:
    """Yield the bodies of the frames for one reply, or for a part of it that is not the last."""
    number, outcome, data = reply
    frame_bytes = min(limits.peer_frame_bytes_max, limits.peer_queue_bytes_max // 2)
    piece_bytes = min(REPLY_PIECE_BYTES, frame_bytes - _REPLY.size)
    for start in range(0, len(data) or 1, piece_bytes):
        end = start + piece_bytes
        yield _REPLY.pack(_VERSION, outcome, has_more or end < len(data), number) + data[start:end]


def decode_reply(body: bytes) -> tuple[Reply, bool]:
    """Decode one frame of a reply; return its piece, and whether more frames follow."""
    version, outcome, more, number = _unpack(_REPLY, body)
    if version != _VERSION:
        raise ValueError(f"unsupported forward reply version {version}")
    return (number, outcome, body[_REPLY.size :]), bool(more)


def encode_origin(number: int, origin: object) -> bytes:
    """Return the body of the frame that says how to undo a forwarded pop."""
    return _ENCODER.encode((number, origin))


def decode_origin(body: bytes) -> tuple[int, object]:
    """Return the number of a forwarded pop, and its origin."""
    try:
        return _POP_ORIGIN.decode(body)
    except msgspec.DecodeError as error:
        raise ValueError(f"cannot decode the origin of a pop: {error}") from None


def _unpack(layout: struct.Struct, body: bytes, start: int = 0) -> tuple[int, ...]:
    if len(body) < start + layout.size:
        raise ValueError(f"frame must have at least {start + layout.size} bytes, got {len(body)}")
    return layout.unpack_from(body, start)
