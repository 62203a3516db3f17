"""Reads a log archive: a directory of backups, the committed log after them, and a manifest.

The manifest says how far the log reaches. Whatever a log file holds beyond that, or beyond the
start of the next file, is an interrupted write and is never read. Anything missing before that is
damage. docs/reference/backup-format.md has the layout; `archive_writer` writes it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import msgspec

from raftkv.backup.records import BackupError, FileKind, RecordReader
from raftkv.encoding.framing import HEADER_SIZE
from raftkv.engine.ready import KINDS, LogEntry
from raftkv.errors import DamagedDataError
from raftkv.seams import DataKeys
from raftkv.storage.snapshot_format import SnapshotFormatError, decode_chunk, encode_chunk

# Sorts before the other names, so a tool that copies in order never copies a manifest that is newer
# than the log files.
MANIFEST_NAME: Final = "archive.manifest"
BACKUP_PREFIX: Final = "backup-"
LOG_PREFIX: Final = "log-"
_TERM_BYTES: Final = 8


class Block(NamedTuple):
    """Consecutive committed entries.

    Attributes:
        entries: At least one, as in the WAL. An entry that the cluster skips is a no-op.
        state_hash: The state hash after the last of them; empty if the node no longer knew it.
    """

    entries: list[LogEntry]
    state_hash: bytes


class Span(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the cluster's log that the archive holds without a gap.

    Attributes:
        base_index: Index of the backup with which it began.
        last_index: Index of its last entry; `base_index` if it has none.
        last_term: Term at `last_index`.
        until_ms: Every write acknowledged before this time is at or below `last_index`.
        revision: A revision that includes those writes, at or below the one at `last_index`.
    """

    base_index: int
    last_index: int
    last_term: int
    until_ms: int
    revision: int


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The only record of the manifest file; `spans` are in order, with gaps between them."""

    cluster_id: str
    spans: tuple[Span, ...]


class LogHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The first record of a log file."""

    cluster_id: str
    first_index: int


def file_name(prefix: str, index: int) -> str:
    return f"{prefix}{index:020d}.raftkv"


def indexes_of(directory: Path, prefix: str) -> list[int]:
    """Return the indexes in the names of the backups or of the log files, in order."""
    pattern = re.compile(prefix + r"([0-9]{20})\.raftkv")
    matches = (pattern.fullmatch(path.name) for path in directory.iterdir())
    return sorted(int(match[1]) for match in matches if match)


def open_file(path: Path) -> BinaryIO:
    """Open a file for reading, or raise `BackupError`."""
    try:
        return path.open("rb")
    except OSError as error:
        raise BackupError(f"cannot read {path}: {error.strerror}") from error


def read_manifest(directory: Path, keys: DataKeys) -> Manifest:
    """Read an archive's manifest. Raises like `RecordReader`."""
    path = directory / MANIFEST_NAME
    if not path.exists():
        raise BackupError(f"{directory} is not a log archive: it has no file {MANIFEST_NAME!r}")
    with open_file(path) as stream:
        reader = RecordReader(stream, str(path), FileKind.MANIFEST, keys)
        manifest = reader.read_as(Manifest)
        reader.expect_end()
    return manifest


def read_blocks(
    directory: Path, keys: DataKeys, cluster_id: str, first: int, last: int
) -> Iterator[Block]:
    """Yield the entries from `first` to `last`, which must lie in one span.

    Raises:
        BackupError: A key is missing, or a file is of a later version.
        DamagedDataError: An entry is damaged or missing.
    """
    if first > last:
        return
    starts = [start for start in indexes_of(directory, LOG_PREFIX) if start <= last]
    if not starts or starts[0] > first:
        path = directory / file_name(LOG_PREFIX, first)
        raise DamagedDataError(str(path), 0, f"the log file with entry {first} is missing")
    for start, end in zip(starts, [*starts[1:], last + 1], strict=True):
        if end > first:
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
