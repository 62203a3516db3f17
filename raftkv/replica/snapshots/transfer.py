"""Sends a snapshot file to a follower that is behind the log, and receives one.

The file is sent as stored (compressed, with a checksum per chunk), with a window of chunks in
flight. It is identified by a digest of its content, so an interrupted transfer resumes where it
stopped, even under a new leader, and a newer snapshot on the leader does not disturb it. The
receiver verifies the whole file, makes it durable and loads it into a new store before it notifies
the engine.

`replica.snapshots.lifecycle` checks the term of every message before it gets here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

import msgspec

from raftkv.errors import DiskFailedError, DiskFullError, ProtocolError, StorageError
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.store import KvStore
from raftkv.seams import Network, Observer, Worker
from raftkv.storage.damage import FILE_DAMAGE
from raftkv.storage.snapshots import (
    SnapshotReader,
    SnapshotReceiver,
    SnapshotStore,
    check_snapshot_offer,
)
from raftkv.types import Index, NodeId, SnapshotMeta
from raftkv.types.peer_frames import PEER_SNAPSHOT

# Unacknowledged chunks in flight: enough to keep a link busy for a round trip.
WINDOW_CHUNKS = 4
# Silence after which the sender asks the receiver for its offset again.
RETRY_MS = 1000
# The same for an unanswered offset request. A follower ignores the request until it knows the
# leader, and the first one often arrives before the first heartbeat.
ASK_AGAIN_MS = 100
# Limit: time without progress. The transfer then starts again with the newest snapshot, and so lets
# go of its file and of the log after it.
STALL_MS = 60_000
# A follower that has the whole file gets further time to load it, at this pace.
LOAD_BYTES_PER_MS = 100


class SnapshotChunk(msgspec.Struct, tag=1, array_like=True, frozen=True, gc=False):
    """A chunk of the file. An empty one asks for the receiver's offset."""

    term: int
    content_id: str
    size: int
    offset: int
    data: bytes


class SnapshotAnswer(msgspec.Struct, tag=2, array_like=True, frozen=True, gc=False):
    """Reports how many bytes of the file the receiver has written."""

    term: int
    content_id: str
    offset: int


_Message = SnapshotChunk | SnapshotAnswer
_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[_Message] = msgspec.msgpack.Decoder(_Message)


def decode(body: bytes) -> SnapshotChunk | SnapshotAnswer:
    """Decode and validate a snapshot transfer message.

    Raises:
        ProtocolError: `body` is not such a message, or contains a negative number.
    """
    try:
        message = _DECODER.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode a snapshot transfer message: {error}") from None
    if message.offset < 0 or message.term < 0:
        raise ProtocolError("snapshot message has a negative number")
    return message


class OpenSnapshot(Protocol):
    """A snapshot file that is being sent; see `storage.snapshots.RawSnapshot`."""

    meta: SnapshotMeta
    content_id: str
    size: int

    def read(self, offset: int, size: int) -> bytes: ...

    def close(self) -> None: ...


class SnapshotSource(Protocol):
    """Provides the snapshots to send; see `storage.snapshots.SnapshotStore`."""

    def newest(self) -> SnapshotMeta | None: ...

    def open_raw(self, snapshot: SnapshotMeta) -> OpenSnapshot: ...


class _Sending:
    """The transfer of one file to one follower."""

    def __init__(self, raw: OpenSnapshot, now_ms: int) -> None:
        self.raw = raw
        self.next_offset = 0
        self.acknowledged = -1
        self.furthest = 0
        self.heard_ms = self.advanced_ms = now_ms
        self.reading = False
        # The leader's round when the latest chunk was sent.
        self.round = 0

    @property
    def patience_ms(self) -> int:
        return ASK_AGAIN_MS if self.acknowledged < 0 else RETRY_MS

    def is_stalled(self, now_ms: int) -> bool:
        load_ms = self.raw.size // LOAD_BYTES_PER_MS if self.furthest == self.raw.size else 0
        return now_ms - self.advanced_ms > STALL_MS + load_ms


class SnapshotSender:
    """Sends snapshots from the leader to the followers that need one."""

    def __init__(
        self,
        *,
        network: Network,
        snapshots: SnapshotSource,
        background: Worker,
        observer: Observer,
        chunk_bytes: int,
        match_index: Callable[[NodeId], int],
        rounds: Callable[[NodeId], tuple[int, int]],
        fail: Callable[[BaseException], None],
        refused: Callable[[], None] = lambda: None,
    ) -> None:
        self._refused = refused
        self._match_index = match_index
        self._rounds = rounds
        self._network = network
        self._snapshots = snapshots
        self._background = background
        self._observer = observer
        self._chunk_bytes = chunk_bytes
        self._fail = fail
        self._sending: dict[NodeId, _Sending] = {}
        self._term = 0

    def turn(self, peers: tuple[NodeId, ...], term: int, now_ms: int) -> None:
        """Start, retry and end transfers, so that exactly `peers` are being sent a snapshot."""
        self._term = term
        for node in [node for node in self._sending if node not in peers]:
            self._sending.pop(node).raw.close()
        for node in peers:
            sending = self._sending.get(node)
            # The follower already has this snapshot, and the log after it is gone by now. Resending
            # it would loop forever, so switch to the newest one.
            if sending is not None and (
                self._match_index(node) >= sending.raw.meta.index or sending.is_stalled(now_ms)
            ):
                self._sending.pop(node).raw.close()
                sending = None
            if sending is None:
                raw = self._open_newest()
                if raw is None:
                    continue
                sending = _Sending(raw, now_ms)
                self._sending[node] = sending
                self._observer.event("snapshot_sending", peer=node, size=raw.size)
                self._ask(node, sending)
            elif sending.acknowledged >= 0 and self._rounds(node)[1] <= sending.round:
                # A link keeps its order. Until a later heartbeat is answered, the chunks or their
                # answers are still on their way, and asking would send them twice.
                sending.heard_ms = now_ms
            elif now_ms - sending.heard_ms > sending.patience_ms:
                sending.heard_ms = now_ms
                self._ask(node, sending)

    def _open_newest(self) -> OpenSnapshot | None:
        try:
            newest = self._snapshots.newest()
            return None if newest is None else self._snapshots.open_raw(newest)
        except FileNotFoundError:
            return None
        except FILE_DAMAGE as error:
            self._fail(error)
            return None

    def pinned_index(self) -> Index | None:
        """Return the index of the oldest snapshot being sent; the log after it is still needed."""
        indexes = [sending.raw.meta.index for sending in self._sending.values()]
        return min(indexes, default=None)

    def stop(self) -> None:
        """End every transfer."""
        for sending in self._sending.values():
            sending.raw.close()
        self._sending.clear()

    def answered(self, node: NodeId, message: SnapshotAnswer, now_ms: int) -> None:
        """Record a follower's offset, and send more."""
        sending = self._sending.get(node)
        if sending is None or message.content_id != sending.raw.content_id:
            return
        if message.offset > sending.raw.size:
            return
        if sending.furthest == sending.raw.size and not message.offset:
            # The follower had every byte, and discarded them. The damage may be on this disk.
            self._sending.pop(node).raw.close()
            self._refused()
            return
        if message.offset > sending.furthest:
            sending.furthest, sending.advanced_ms = message.offset, now_ms
        sending.heard_ms = now_ms
        if message.offset < sending.acknowledged or sending.acknowledged < 0:
            sending.next_offset = message.offset
        sending.acknowledged = message.offset
        sending.next_offset = max(sending.next_offset, message.offset)
        self._read_next(node, sending)

    def _ask(self, node: NodeId, sending: _Sending) -> None:
        sending.acknowledged = -1
        self._send(node, sending, 0, b"")

    def _read_next(self, node: NodeId, sending: _Sending) -> None:
        window = sending.acknowledged + WINDOW_CHUNKS * self._chunk_bytes
        offset = sending.next_offset
        if sending.reading or offset >= min(window, sending.raw.size):
            return
        sending.reading = True
        size = min(self._chunk_bytes, sending.raw.size - offset)
        self._background.submit(
            partial(sending.raw.read, offset, size), partial(self._read, node, sending, offset)
        )

    def _read(
        self, node: NodeId, sending: _Sending, offset: int, outcome: bytes | BaseException
    ) -> None:
        sending.reading = False
        if self._sending.get(node) is not sending:
            return
        if isinstance(outcome, BaseException):
            self._sending.pop(node).raw.close()
            self._fail(outcome)
            return
        if offset == sending.next_offset and sending.acknowledged >= 0:
            self._send(node, sending, offset, outcome)
            sending.next_offset = offset + len(outcome)
            sending.round = self._rounds(node)[0]
            self._network.flush()
        self._read_next(node, sending)

    def _send(self, node: NodeId, sending: _Sending, offset: int, data: bytes) -> None:
        raw = sending.raw
        chunk = SnapshotChunk(self._term, raw.content_id, raw.size, offset, data)
        self._network.send(node, PEER_SNAPSHOT, _ENCODER.encode(chunk))


class SnapshotInbox:
    """Receives snapshot files from the current leader, one at a time."""

    def __init__(
        self,
        *,
        network: Network,
        snapshots: SnapshotStore,
        background: Worker,
        observer: Observer,
        ready: Callable[[NodeId, SnapshotMeta, KvStore], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._network = network
        self._snapshots = snapshots
        self._background = background
        self._observer = observer
        self._ready = ready
        self._fail = fail
        self._receiver: SnapshotReceiver | None = None
        self._queued = 0
        self._opening = False
        self._busy = False
        self._loaded_id = ""

    def received(self, node: NodeId, chunk: SnapshotChunk) -> None:
        """Handle one chunk from the leader of this term.

        Raises:
            ProtocolError: The chunk does not fit the file that it names.
        """
        if chunk.content_id == self._loaded_id:
            self._answer(node, chunk, chunk.size)
            return
        if self._busy:
            # Another file is being verified or loaded; the sender will ask again.
            return
        check_snapshot_offer(chunk.content_id, chunk.size)
        if chunk.offset + len(chunk.data) > chunk.size:
            raise ProtocolError("snapshot chunk exceeds the announced size")
        receiver = self._receiver
        if receiver is None or receiver.content_id != chunk.content_id:
            self._open(node, chunk)
        elif receiver.size != chunk.size:
            raise ProtocolError(f"snapshot size changed from {receiver.size} to {chunk.size}")
        else:
            self._take(node, chunk, receiver)

    def _open(self, node: NodeId, chunk: SnapshotChunk) -> None:
        """Create or resume a file on the worker, because resuming reads the existing bytes."""
        if self._opening:
            # The pending open will reply. The sender will ask again for any other file.
            return
        self._opening = True
        self._give_up_receiver()
        self._background.submit(
            partial(self._snapshots.receiver, chunk.content_id, chunk.size),
            partial(self._opened, node, chunk),
        )

    def _opened(
        self, node: NodeId, chunk: SnapshotChunk, outcome: SnapshotReceiver | BaseException
    ) -> None:
        self._opening = False
        if isinstance(outcome, DiskFullError):
            self._observer.event("snapshot_postponed", reason="disk full")
        elif isinstance(outcome, BaseException):
            self._fail(outcome)
        else:
            self._receiver = outcome
            self._queued = outcome.offset
            self._take(node, chunk, outcome)

    def _take(self, node: NodeId, chunk: SnapshotChunk, receiver: SnapshotReceiver) -> None:
        if chunk.offset != self._queued or not chunk.data:
            self._answer(node, chunk, receiver.offset)
            # The node may have crashed between the last byte and the verification.
            self._finish_if_whole(node, receiver)
            return
        self._queued += len(chunk.data)
        self._background.submit(
            partial(receiver.write, chunk.offset, chunk.data),
            partial(self._written, node, chunk, receiver),
        )

    def forget_loaded(self) -> None:
        """Reset for the next transfer, after a snapshot was installed or rejected."""
        self._loaded_id = ""
        self._busy = False

    def _written(
        self, node: NodeId, chunk: SnapshotChunk, receiver: SnapshotReceiver, outcome: object
    ) -> None:
        if receiver is not self._receiver:
            # The transfer was abandoned, so errors from its queued writes are expected. A failed
            # disk still stops the node, whether or not the file is needed.
            if isinstance(outcome, DiskFailedError):
                self._fail(outcome)
            return
        if isinstance(outcome, BaseException):
            self._give_up_receiver()
            if not isinstance(outcome, DiskFullError):
                self._fail(outcome)
            return
        self._answer(node, chunk, receiver.offset)
        self._finish_if_whole(node, receiver)

    def _give_up_receiver(self) -> None:
        """Close the file of an interrupted transfer on the worker, after its queued writes."""
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            self._background.submit(receiver.close, self._closed)

    def _closed(self, outcome: object) -> None:
        if isinstance(outcome, BaseException):
            self._fail(outcome)

    def _finish_if_whole(self, node: NodeId, receiver: SnapshotReceiver) -> None:
        if receiver.offset == receiver.size and not self._busy:
            self._busy = True
            self._background.submit(receiver.finish, partial(self._verified, node, receiver))

    def _verified(
        self, node: NodeId, receiver: SnapshotReceiver, outcome: SnapshotMeta | BaseException
    ) -> None:
        self._receiver = None
        if isinstance(outcome, BaseException):
            self._busy = False
            receiver.close()
            if isinstance(outcome, DiskFullError):
                self._observer.event("snapshot_postponed", reason="disk full")
            # Damaged in transit or on either disk; the existing files were not touched.
            elif isinstance(outcome, ProtocolError):
                self._observer.event("snapshot_refused", peer=node, reason=str(outcome))
            else:
                self._fail(outcome)
            return
        self._loaded_id = receiver.content_id
        try:
            reader = self._snapshots.reader(outcome)
        except FileNotFoundError:
            # Already pruned: the log has moved on, and a newer snapshot will follow.
            self.forget_loaded()
            return
        except StorageError as error:
            self.forget_loaded()
            self._fail(error)
            return
        self._feed(node, outcome, SnapshotLoader(), reader, iter(reader), None)

    def _feed(
        self,
        node: NodeId,
        meta: SnapshotMeta,
        loader: SnapshotLoader,
        reader: SnapshotReader,
        pieces: Iterator[bytes],
        outcome: bytes | BaseException | None,
    ) -> None:
        """Load one piece of the received snapshot into the new store, then request the next."""
        if isinstance(outcome, BaseException):
            reader.close()
            self.forget_loaded()
            self._fail(outcome)
            return
        try:
            # At the end of the file, each further round indexes some deadlines.
            if outcome == b"" and not loader.index_slice():
                reader.close()
                self._loaded(node, meta, loader)
                return
            if outcome:
                loader.feed(outcome)
        except ProtocolError as error:
            self._fail(error)
            return
        self._background.submit(
            partial(next, pieces, b""), partial(self._feed, node, meta, loader, reader, pieces)
        )

    def _loaded(self, node: NodeId, meta: SnapshotMeta, loader: SnapshotLoader) -> None:
        store = loader.finish()
        if loader.image_hash != meta.image_hash or store.applied_index != meta.index:
            self._fail(ProtocolError("a verified snapshot's data does not match its header"))
            return
        self._ready(node, meta, store)

    def _answer(self, node: NodeId, chunk: SnapshotChunk, offset: int) -> None:
        answer = SnapshotAnswer(chunk.term, chunk.content_id, offset)
        self._network.send(node, PEER_SNAPSHOT, _ENCODER.encode(answer))
        self._network.flush()
