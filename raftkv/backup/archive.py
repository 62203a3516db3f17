"""Reads a log archive: a directory of backups, the committed log after them, and a manifest.

The manifest says how far the log reaches. Whatever a log file holds beyond that, or beyond the
start of the next file, is an interrupted write and is never read. Anything missing before that is
damage. If the cluster leaves the archived history, the next one gets a subdirectory of the same
form. docs/internals/formats/backups.md has the layout; `archive_writer` writes it.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from io import BytesIO
from typing import BinaryIO, Final, Literal, NamedTuple, Protocol, Self

import msgspec

from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.records import BackupError, EarlyEndError, FileKind, RecordReader, RecordWriter
from raftkv.encoding.framing import HEADER_SIZE
from raftkv.engine.ready import KINDS, LogEntry
from raftkv.errors import DamagedDataError
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.seams import DataKeys
from raftkv.storage.snapshot_format import SnapshotFormatError, decode_chunk, encode_chunk

# Sorts before the other names, so a tool that copies in order never copies a manifest that is newer
# than the log files.
MANIFEST_NAME: Final = "archive.manifest"
BACKUP_PREFIX: Final = "backup-"
LOG_PREFIX: Final = "log-"
HISTORY_PREFIX: Final = "history-"
# An empty file beside a history's directory, which shows if that is lost.
BEGUN_SUFFIX: Final = ".begun"
_TERM_BYTES: Final = 8
# Replaying an entry costs as much as this many further bytes of commands.
_ENTRY_COST_BYTES: Final = 128


class Location(Protocol):
    """The part of `Path` that an object store offers too."""

    @property
    def name(self) -> str: ...
    @property
    def parent(self) -> Self: ...
    def __truediv__(self, name: str, /) -> Self: ...
    def iterdir(self) -> Iterator[Self]: ...
    def exists(self) -> bool: ...
    def is_dir(self) -> bool: ...
    def is_file(self) -> bool: ...
    def is_symlink(self) -> bool: ...
    def open(self, mode: Literal["rb"], /) -> BinaryIO: ...
    def unlink(self) -> None: ...


class OutdatedManifestError(DamagedDataError):
    """Log files were written after this manifest."""


class Block(NamedTuple):
    """Consecutive committed entries.

    Attributes:
        entries: As in the WAL; at least one in a file. An entry that the cluster skips is a no-op.
        state_hash: The state hash after the last of them; empty if the node no longer knew it.
    """

    entries: list[LogEntry]
    state_hash: bytes

    @property
    def replay_bytes(self) -> int:
        """An estimate of the cost of replaying them."""
        return sum(len(record) + _ENTRY_COST_BYTES for record, _, _ in self.entries)


class Span(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the cluster's log that the archive holds without a gap.

    Attributes:
        base_index: Index of the backup with which it began.
        last_index: Index of its last entry; `base_index` if it has none.
        last_term: Term at `last_index`; 0 if unknown.
        until_ms: Every write acknowledged before this log time is at or below `last_index`.
        revision: A revision that includes those writes, at or below the one at `last_index`.
        state_hash: The state hash at `last_index`; empty if unknown.
        newest_base: Index of the backup since which continuity is proved; 0 if there is none, as
            in an archive of 0.3.0 or a rebuilt manifest.
        replay_bytes: The cost of replaying the log after it.
        wall_offset_ms: Wall time minus log time, at `until_ms`.
    """

    base_index: int
    last_index: int
    last_term: int
    until_ms: int
    revision: int
    state_hash: bytes = b""
    newest_base: int = 0
    replay_bytes: int = 0
    wall_offset_ms: int = 0

    @property
    def until_wall_ms(self) -> int:
        return to_wall_time(self.until_ms, self.wall_offset_ms)

    @classmethod
    def at(cls, header: BackupHeader) -> Span:
        """Return the span that consists of one backup."""
        meta = header.meta
        return cls(
            base_index=meta.index,
            last_index=meta.index,
            last_term=meta.term,
            until_ms=header.origin.taken_ms,
            revision=meta.revision,
            state_hash=meta.state_hash,
            wall_offset_ms=header.wall_offset_ms,
        )


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The only record of the manifest file.

    Attributes:
        spans: In order, with gaps between them.
        kept_from: Index of the backup before which retention has deleted the files, or 0.
    """

    cluster_id: str
    spans: tuple[Span, ...]
    kept_from: int = 0

    def span_of(self, index: int) -> Span | None:
        found = (one for one in reversed(self.spans) if one.base_index <= index <= one.last_index)
        return next(found, None)

    def keeping_from(self, index: int) -> Manifest:
        """Return it as it is once retention has deleted the files before a backup."""
        spans = tuple(one for one in self.spans if one.last_index >= index)
        return msgspec.structs.replace(self, spans=spans, kept_from=index)


class LogHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The first record of a log file."""

    cluster_id: str
    first_index: int


def file_name(prefix: str, index: int) -> str:
    return f"{prefix}{index:020d}.raftkv"


def indexes_of(directory: Location, prefix: str) -> list[int]:
    """Return the indexes in the names of the backups or of the log files, in order."""
    pattern = re.compile(prefix + r"([0-9]{20})\.raftkv")
    matches = (pattern.fullmatch(path.name) for path in directory.iterdir())
    return sorted(int(match[1]) for match in matches if match)


def log_starts(directory: Location, first: int, last: int) -> list[int]:
    """Return the first indexes of the log files that should hold these entries."""
    starts = [start for start in indexes_of(directory, LOG_PREFIX) if start <= last]
    return starts[max(0, bisect_right(starts, first) - 1) :] if first <= last else []


def last_named_index(directory: Location) -> int:
    """Return the last entry that the names of the files show to have been archived, or 0."""
    before_logs = (start - 1 for start in indexes_of(directory, LOG_PREFIX))
    return max([0, *before_logs, *indexes_of(directory, BACKUP_PREFIX)])


def histories_of[AnyLocation: Location](directory: AnyLocation) -> dict[int, AnyLocation]:
    """Return the directories of an archive's histories by number, in order; 1 is its own."""
    pattern = re.compile(HISTORY_PREFIX + rf"([2-9]|[1-9][0-9]+)({re.escape(BEGUN_SUFFIX)})?")
    matches = (pattern.fullmatch(path.name) for path in directory.iterdir())
    numbers = sorted(int(match[1]) for match in matches if match)
    return {1: directory} | {one: directory / f"{HISTORY_PREFIX}{one}" for one in numbers}


def has_files(directory: Location) -> bool:
    """Whether a directory has a manifest, a backup or a log file."""
    return directory.is_dir() and (
        (directory / MANIFEST_NAME).exists() or last_named_index(directory) > 0
    )


def not_an_archive(directory: Location) -> BackupError:
    return BackupError(f"{directory} is not a log archive: it has no file {MANIFEST_NAME!r}")


def open_file(path: Location) -> BinaryIO:
    """Open a file for reading, or raise `BackupError`."""
    try:
        return path.open("rb")
    except OSError as error:
        raise BackupError(f"cannot read {path}: {error.strerror}") from error


def read_manifest(directory: Location, keys: DataKeys) -> Manifest:
    """Read an archive's manifest. Raises like `RecordReader`."""
    path = directory / MANIFEST_NAME
    if not path.exists():
        raise DamagedDataError(str(path), 0, "the file is missing")
    # Listed first, because a writer may be adding files.
    last_start = max(indexes_of(directory, LOG_PREFIX), default=0)
    with open_file(path) as stream:
        reader = RecordReader(stream, str(path), FileKind.MANIFEST, keys)
        manifest = reader.read_as(Manifest)
        reader.expect_end()
    if last_start > max((one.last_index + 1 for one in manifest.spans), default=0):
        raise OutdatedManifestError(str(path), 0, "the file is older than the log files")
    return manifest


def encode_manifest(manifest: Manifest, keys: DataKeys) -> bytes:
    stream = BytesIO()
    RecordWriter(stream, FileKind.MANIFEST, keys).write(msgspec.msgpack.encode(manifest))
    return stream.getvalue()


def read_blocks(
    directory: Location, keys: DataKeys, cluster_id: str, first: int, last: int
) -> Iterator[Block]:
    """Yield the entries from `first` to `last`, which must lie in one span.

    Raises:
        BackupError: A key is missing, or a file is of a later version.
        DamagedDataError: An entry is damaged or missing.
    """
    if first > last:
        return
    starts = log_starts(directory, first, last)
    if not starts or starts[0] > first:
        path = directory / file_name(LOG_PREFIX, first)
        raise EarlyEndError(str(path), 0, f"the log file with entry {first} is missing")
    for start, end in zip(starts, [*starts[1:], last + 1], strict=True):
        path = directory / file_name(LOG_PREFIX, start)
        header = LogHeader(cluster_id=cluster_id, first_index=start)
        with open_file(path) as stream:
            reader = RecordReader(stream, str(path), FileKind.LOG, keys)
            for entries, state_hash in read_log(reader, header, end):
                if entries[-1][1] >= first:
                    yield Block(entries[max(0, first - entries[0][1]) :], state_hash)


def read_log(reader: RecordReader, expected: LogHeader, end: int) -> Iterator[Block]:
    """Yield the blocks of one log file, which must hold all entries below `end`."""
    found = reader.read_as(LogHeader)
    if found != expected:
        raise reader.damaged(
            f"this is the log of cluster {found.cluster_id} from entry {found.first_index}, "
            f"not of cluster {expected.cluster_id} from entry {expected.first_index}"
        )
    index, number = found.first_index, 0
    while index < end:
        try:
            pieces = decode_chunk(reader.read(), number, reader.position)
        except EarlyEndError as error:
            other = f", or {file_name(LOG_PREFIX, index)} is missing" if reader.is_at_end else ""
            detail = f"cannot read entry {index}: {error.detail}{other}"
            raise EarlyEndError(error.file, error.position, detail, error.advice) from error
        except (SnapshotFormatError, DamagedDataError) as error:
            raise reader.damaged(f"cannot read entry {index}: {error.detail}") from error
        entries = [
            (piece[_TERM_BYTES:], at, int.from_bytes(piece[:_TERM_BYTES], "little"))
            for at, piece in enumerate(pieces[1:], index)
        ]
        if not 0 < len(entries) <= end - index or not all(
            record and record[0] in KINDS for record, _, _ in entries
        ):
            raise reader.damaged(f"the block at entry {index} is malformed")
        yield Block(entries, pieces[0])
        index += len(entries)
        number += 1


def encode_block(block: Block, number: int) -> bytes:
    """Return the record for a block, which is the `number`th of its file."""
    pieces = [term.to_bytes(_TERM_BYTES, "little") + record for record, _, term in block.entries]
    return encode_chunk(number, [block.state_hash, *pieces])[HEADER_SIZE:]
