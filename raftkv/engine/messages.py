"""Raft messages between two nodes, and their wire format.

A message is a msgpack array with a numeric tag, decoded into a typed struct, so only the messages
listed here can be expressed. The forms that PySyncObj would unpickle (`transmission`, `serialized`,
`apply_command`, and MEMBERSHIP and VERSION entries) do not exist, and an entry of an unknown kind
is rejected before it reaches the log.

Every message carries the sender's term, and every reply to an append carries its round (the number
of the leader's broadcast). An acknowledgement from another term must not count: it could commit a
write that no quorum holds. The round lets the leader rewind only once per burst of rejections.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from raftkv.engine.ready import KINDS
from raftkv.errors import ProtocolError

# Limit: entries per message; the receiver spends 6 us on each, in addition to its bytes.
APPEND_ENTRIES_MAX: Final = 512

# An entry on the wire: term and command. Its position in the message gives its index.
WireEntry = tuple[int, bytes]


class Append(msgspec.Struct, tag=1, array_like=True, frozen=True, gc=False):
    """AppendEntries (Raft, figure 2). `entries` directly follow `prev_index`.

    Attributes:
        round: Number of the leader's broadcast; the reply echoes it.
        answer: Reads are waiting, so confirm the round immediately, before the entries are durable.
        entries: At most `APPEND_ENTRIES_MAX`.
    """

    term: int
    round: int
    commit: int
    prev_index: int
    prev_term: int
    answer: bool
    entries: list[WireEntry]


class Heartbeat(msgspec.Struct, tag=2, array_like=True, frozen=True, gc=False):
    """A leader's heartbeat. Unlike an Append, it does not check the receiver's log."""

    term: int
    round: int


class AppendReply(msgspec.Struct, tag=3, array_like=True, frozen=True, gc=False):
    """Reply to an Append.

    Attributes:
        success: The log durably holds every entry up to `index`.
        index: Highest durable matching index, or on failure the next index to try.
        full: The disk currently has no room for entries.
        wall_ms: The sender's wall clock; 0 if it acknowledges a snapshot.
    """

    term: int
    round: int
    success: bool
    index: int
    full: bool
    wall_ms: int = 0


class RoundReply(msgspec.Struct, tag=4, array_like=True, frozen=True, gc=False):
    """A follower's confirmation that it still followed the leader at broadcast `round`."""

    term: int
    round: int


class VoteRequest(msgspec.Struct, tag=5, array_like=True, frozen=True, gc=False):
    """RequestVote (Raft, figure 2).

    Attributes:
        term: Term of the election; in a pre-vote, the term that the candidate would use.
        pre: Pre-vote: only asks whether the vote would be granted (Raft thesis, 9.6).
        transfer: The leader requested this election, so leader stickiness does not apply.
    """

    term: int
    last_index: int
    last_term: int
    pre: bool
    transfer: bool = False


class VoteReply(msgspec.Struct, tag=6, array_like=True, frozen=True, gc=False):
    """Reply to a VoteRequest. If the vote is granted, `term` echoes the request's term.

    Attributes:
        wall_ms: The voter's wall clock.
        log_time_ms: The voter's estimate of the current log time; 0 if unknown. A new leader
            starts from the median of its quorum.
    """

    term: int
    granted: bool
    pre: bool
    wall_ms: int
    log_time_ms: int = 0


class TimeoutNow(msgspec.Struct, tag=7, array_like=True, frozen=True, gc=False):
    """The leader asks the receiver to start an election immediately (Raft thesis, 3.10)."""

    term: int


class ReadIndexRequest(msgspec.Struct, tag=8, array_like=True, frozen=True, gc=False):
    """A follower asks for the index that it must apply before serving reads (Raft thesis, 6.4)."""

    term: int
    ticket: int


class ReadIndexReply(msgspec.Struct, tag=9, array_like=True, frozen=True, gc=False):
    """Reply to a ReadIndexRequest, sent once a round that began after the request is confirmed.

    Attributes:
        index: The read index; 0 if the sender is not the leader of `term`.
        log_time_ms: The leader's clock for key expiry.
        lease_time_ms: Its clock for leases.
        full: It cannot log an entry for lack of disk space.
    """

    term: int
    ticket: int
    index: int
    log_time_ms: int = 0
    lease_time_ms: int = 0
    full: bool = False


class Freshness(msgspec.Struct, tag=10, array_like=True, frozen=True, gc=False):
    """A message from the leader that lets a follower compute how stale its data may be.

    Attributes:
        round: Latest round that the leader had the receiver's reply to when the confirmed round
            began.
        index: Commit index when the confirmed round began.
    """

    term: int
    round: int
    index: int


class DataQuorum(msgspec.Struct, tag=11, array_like=True, frozen=True, gc=False):
    """Tells witnesses what they may drop. Sent only in a cluster that has one.

    Attributes:
        index: A committed index that as many data voters as make a quorum hold durably.
    """

    term: int
    index: int


Message = (
    Append
    | Heartbeat
    | AppendReply
    | RoundReply
    | VoteRequest
    | VoteReply
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
    | Freshness
    | DataQuorum
)

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)

# Decodes the shape of an Append (six integers including the tag, a flag, the entries) without
# decoding any entry.
_COUNTER: Final = msgspec.msgpack.Decoder(
    tuple[int, int, int, int, int, int, bool, list[msgspec.Raw]],
)
# Minimum size of an entry on the wire: an array, a term, and a command with its length.
_ENTRY_BYTES_MIN: Final = 5
# Below this size, assuming the maximum number of entries is cheaper than counting them.
_COUNTED_BYTES_MIN: Final = 1024

# Fields that may differ between two messages when the later one supersedes the earlier.
_SUPERSEDED_FIELDS: dict[type, dict[str, int]] = {
    AppendReply: {"round": 0, "wall_ms": 0},
    RoundReply: {"round": 0},
    VoteReply: {"wall_ms": 0, "log_time_ms": 0},
    ReadIndexRequest: {"ticket": 0},
    ReadIndexReply: {"ticket": 0, "log_time_ms": 0, "lease_time_ms": 0},
}

# Above this size the encoder allocates new memory.
_LARGE_BYTES: Final = 32 * 1024


def encode(message: Message) -> bytes:
    """Encode a message.

    Raises:
        MemoryError: There is not enough memory. This is checked first, because the encoder ignores
            a failed allocation and would crash the process.
    """
    if type(message) is Append:
        size = 0
        for entry in message.entries:
            size += len(entry[-1])
        if size > _LARGE_BYTES:
            # Allocate and free, without touching it, as much as the encoder's buffer grows to.
            bytes(4 * size)
    return _ENCODER.encode(message)


def subject(body: bytes) -> Message | bytes:
    """Return a key that two messages to a peer share if the later one supersedes the earlier.

    A reply to a later round proves everything that a reply to an earlier one would, and a later
    ticket also serves the reads that wait for an earlier one.

    Args:
        body: A message encoded by this module.
    """
    message = _DECODER.decode(body)
    superseded = _SUPERSEDED_FIELDS.get(type(message))
    return body if superseded is None else replace(message, **superseded)


def is_reply(body: bytes) -> bool:
    """Whether `body` is an AppendReply or a RoundReply, according to its tag."""
    # An array of fewer than sixteen elements takes one byte, and so does the tag.
    return body[1:2] in (b"\x03", b"\x04")


def with_log_time(body: bytes, present_ms: Callable[[], int]) -> bytes:
    """Give a VoteReply the current log time; return other messages unchanged."""
    if body[1:2] != b"\x06":
        return body
    vote = _DECODER.decode(body)
    assert type(vote) is VoteReply
    return encode(replace(vote, log_time_ms=present_ms()))


def entry_count(body: bytes) -> int:
    """Return the number of entries in a message, or an upper bound if the message is small.

    Never less than `decode` finds, and cheaper because no entry is copied.
    """
    if len(body) >= _COUNTED_BYTES_MIN:
        try:
            return len(_COUNTER.decode(body)[-1])
        except msgspec.DecodeError:
            # Another kind of message, or one that `decode` rejects.
            pass
    return len(body) // _ENTRY_BYTES_MIN


def decode(body: bytes | memoryview) -> Message:
    """Decode and validate a message.

    Raises:
        ProtocolError: `body` is not a Raft message, or contains a negative number or an entry of an
            unknown kind.
    """
    try:
        message = _DECODER.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode a Raft message: {error}") from None
    if message.term < 0:
        raise ProtocolError("Raft message has a negative term")
    if type(message) is Append:
        if message.prev_index < 0 or message.prev_term < 0 or message.commit < 0:
            raise ProtocolError("Append message has a negative index or term")
        for term, command in message.entries:
            if not command or command[0] not in KINDS or not 0 < term <= message.term:
                raise ProtocolError(
                    "Append message has an entry with an unknown kind or an invalid term"
                )
    return message
