"""A backup file: a record that says where it came from, then a node's snapshot file in blocks.

Invariant: the writer verifies the snapshot as it passes, and holds back the last block until then,
so a file is complete only if it is intact. Neither side keeps more than a chunk in memory.
"""

from __future__ import annotations

import contextlib
import re
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from itertools import chain, islice
from typing import BinaryIO, cast

import msgspec

from raftkv import __version__
from raftkv.backup.records import (
    UNREADABLE,
    BackupError,
    FileKind,
    NodeFailedError,
    RecordReader,
    RecordWriter,
)
from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.snapshot.loader import LaterVersionError, SnapshotLoader
from raftkv.kv.snapshot.writer import PIECE_HEADER
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys, DiskFile
from raftkv.storage.damage import UnknownVersionError
from raftkv.storage.snapshot_format import (
    HASH_SIZE,
    SnapshotFormatError,
    read_footer,
    read_header,
    walk,
)
from raftkv.types import SnapshotMeta

type Look = Callable[[Iterator[bytes]], None]


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """The first record of a backup.

    Attributes:
        node: Id of the node that took the snapshot.
        version: That node's version of raftkv.
        taken_ms: The log time when the backup was requested. Every write acknowledged before
            then is included. On an idle cluster, this is later than the snapshot's log time.
        snapshot_bytes: Size of the snapshot file that follows.
    """

    node: str
    version: str
    taken_ms: int
    snapshot_bytes: int

    @property
    def is_later(self) -> bool:
        """Whether the node's release may have formats that this one does not know."""
        theirs, ours = (re.findall("[0-9]{1,9}", one)[:2] for one in (self.version, __version__))
        return list(map(int, theirs)) > list(map(int, ours))

    @property
    def upgrade_advice(self) -> str:
        return (
            f"it comes from raftkv {self.version}, and this is {__version__}: upgrade raftkv on "
            "this machine"
        )


class SnapshotClock(msgspec.Struct, frozen=True):
    """The fields of a snapshot's `StateHeader` that relate log time to wall time."""

    wall_offset_ms: int = 0
    wall_stepped_ms: int = 0

    @classmethod
    def of(cls, first_piece: bytes) -> SnapshotClock | None:
        """Read them from the start of the snapshot data; return None if that is invalid."""
        try:
            size, _ = PIECE_HEADER.unpack_from(first_piece)
            return msgspec.msgpack.decode(first_piece[PIECE_HEADER.size :][:size], type=cls)
        except struct.error, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return None


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """What is known about a backup without reading more than the start of its data.

    Attributes:
        meta: Index, term, revision, times and members; `image_hash` is empty.
        key_id: Id of the key that encrypts the file, or `plain`.
        clock: None if the start of the data is damaged.
    """

    origin: Origin
    meta: SnapshotMeta
    key_id: str
    clock: SnapshotClock | None

    @property
    def cluster_id(self) -> str:
        return self.meta.configuration.cluster_id

    @property
    def time_ms(self) -> int:
        """The log time at which the store had this state."""
        return max(self.origin.taken_ms, self.meta.log_time_ms)

    @property
    def wall_offset_ms(self) -> int:
        return self.clock.wall_offset_ms if self.clock else 0

    @property
    def wall_ms(self) -> int:
        """The wall time at which the store had this state."""
        return to_wall_time(self.time_ms, self.wall_offset_ms)

    @property
    def load_bytes(self) -> int:
        """The cost of loading it, in the unit of `Block.replay_bytes`; keys may compress well."""
        return max(self.origin.snapshot_bytes, 32 * self.meta.keys)


class _Snapshot:
    """Verifies a snapshot file that arrives in blocks, by presenting it to the snapshot reader."""

    def __init__(self, next_block: Callable[[], bytes], size: int) -> None:
        self._next_block = next_block
        self._size = size
        self._buffer = bytearray()
        self._first = self._previous = 0
        self._file = cast(DiskFile, self)
        self.meta = read_header(self._file, size)

    def read(self, position: int, size: int) -> bytes:
        """Read like a `DiskFile`, but from no earlier than the start of the last two reads."""
        first = max(self._first, min(position, self._previous))
        del self._buffer[: first - self._first]
        self._first, self._previous = first, position
        end = min(position + size, self._size) - first
        while len(self._buffer) < end:
            self._buffer += self._next_block()
        if first + len(self._buffer) > self._size:
            raise SnapshotFormatError(self._size, "the snapshot is longer than announced")
        return bytes(self._buffer[position - first : end])

    def pieces(self) -> Iterator[bytes]:
        digest = blake2b(digest_size=HASH_SIZE)
        for chunk in walk(self._file, self._size):
            for piece in chunk:
                digest.update(piece)
                yield piece
        if read_footer(self._file, self._size)[0].image_hash != digest.digest():
            raise SnapshotFormatError(self._size, "the data does not match its hash")


def write_backup(
    stream: BinaryIO, origin: Origin, next_block: Callable[[], bytes], keys: DataKeys,
    look: Look = lambda _pieces: None,
) -> BackupHeader:  # fmt: skip
    """Write a backup of the snapshot file whose bytes `next_block` returns in order.

    `look` may read the snapshot data as it passes.

    Raises:
        NodeFailedError: The snapshot is not intact. The file is left incomplete.
    """
    writer = RecordWriter(stream, FileKind.BACKUP, keys)
    held = msgspec.msgpack.encode(origin)

    def copy_block() -> bytes:
        nonlocal held
        writer.write(held)
        held = next_block()
        if not held:
            raise NodeFailedError(f"the snapshot of {origin.node} is shorter than announced")
        return held

    try:
        snapshot = _Snapshot(copy_block, origin.snapshot_bytes)
        pieces = snapshot.pieces()
        first = next(pieces, b"")
        clock = SnapshotClock.of(first)
        look(chain([first], pieces))
        for _ in pieces:
            pass
    except SnapshotFormatError as error:
        raise NodeFailedError(f"the snapshot of {origin.node} is damaged at {error}") from error
    except UnknownVersionError as error:
        raise BackupError(
            f"the snapshot of {origin.node} has the later {error}; {origin.upgrade_advice}"
        ) from error
    writer.write(held)
    return BackupHeader(origin, snapshot.meta, keys.newest_id, clock)


class BackupReader:
    """Reads one backup from a stream, once.

    The constructor and every method raise:
        BackupError: The file is of a later version, or its key is missing.
        DamagedDataError: The file is damaged or truncated. Has its name and the position.
    """

    def __init__(self, stream: BinaryIO, name: str, keys: DataKeys) -> None:
        self._records = RecordReader(stream, name, FileKind.BACKUP, keys)
        self._origin = origin = self._records.read_as(Origin)
        with self._reporting():
            self._snapshot = _Snapshot(self._records.read, origin.snapshot_bytes)
        self._pieces = self._verified_pieces()
        self._failure: RaftKvError | None = None
        try:
            self._first = list(islice(self._pieces, 1))
        except UNREADABLE as error:
            # The header of a file with damaged data still tells whose file it is.
            self._first, self._failure = [], error
        clock = SnapshotClock.of(b"".join(self._first))
        self.header = BackupHeader(origin, self._snapshot.meta, self._records.key_id, clock)

    def pieces(self) -> Iterator[bytes]:
        """Yield the snapshot data; it is known to be intact only once the iterator is exhausted."""
        if self._failure is not None:
            raise self._failure
        yield from chain(self._first, self._pieces)

    def _verified_pieces(self) -> Iterator[bytes]:
        with self._reporting():
            yield from self._snapshot.pieces()
        self._records.expect_end()

    def load(self) -> KvStore:
        """Verify the whole file, and return the store that it holds."""
        loader = SnapshotLoader()
        with self._reporting():
            for piece in self.pieces():
                loader.feed(piece)
            store = loader.finish()
        meta = self.header.meta
        found = (store.applied_index, store.revision, store.state_hash)
        if found != (meta.index, meta.revision, meta.state_hash):
            raise self._records.damaged("the data does not match its header")
        return store

    @contextlib.contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except SnapshotFormatError as error:
            raise self._records.damaged(f"invalid snapshot: {error.detail}") from error
        except ProtocolError as error:
            # Its checksums were right, so another copy would be the same.
            if isinstance(error, LaterVersionError) or self._origin.is_later:
                raise self._too_new(f"cannot be loaded ({error})") from error
            raise self._records.damaged(f"invalid snapshot data: {error}") from error
        except UnknownVersionError as error:
            raise self._too_new(f"holds a snapshot of the later {error}") from error

    def _too_new(self, problem: str) -> BackupError:
        return BackupError(f"{self._records.name} {problem}; {self._origin.upgrade_advice}")
