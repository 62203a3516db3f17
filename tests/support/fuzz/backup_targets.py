"""Fuzz targets for backups and the files of a log archive."""

from __future__ import annotations

import contextlib
import functools
from io import BytesIO

import msgspec

from raftkv.backup.archive import Block, LogHeader, Manifest, Span, encode_block, read_log
from raftkv.backup.backup_file import BackupReader
from raftkv.backup.records import BackupError, FileKind, RecordReader, RecordWriter
from raftkv.backup.s3.index import (
    ARCHIVE_FILE,
    ArchiveIndex,
    Piece,
    StoredFile,
    decode_index,
    encode_index,
)
from raftkv.errors import DamagedDataError
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import CLUSTER_ID, sample, sample_keys
from tests.support.fuzz.target import Target, signed

_HEADER = LogHeader(cluster_id=CLUSTER_ID, first_index=1)
_sample = functools.cache(sample)


def run_backup(data: bytes) -> None:
    """A backup is refused, or holds the original state, even with recomputed checksums."""
    for content in (data, signed(data)):
        with contextlib.suppress(BackupError, DamagedDataError):
            store = BackupReader(BytesIO(content), "backup", sample_keys()).load()
            assert store.state_hash == _sample().store.state_hash
            assert store.status.key_count == _sample().store.status.key_count


def backup_seeds() -> list[bytes]:
    return [_sample().backup(), _sample().backup(sample_keys()), _sample().backup(block_bytes=4096)]


def run_archive(data: bytes) -> None:
    """A manifest or a log file is refused, or gives exactly the expected indexes."""
    for content in (data, signed(data)):
        with contextlib.suppress(BackupError, DamagedDataError):
            RecordReader(BytesIO(content), "m", FileKind.MANIFEST, sample_keys()).read_as(Manifest)
        with contextlib.suppress(BackupError, DamagedDataError):
            reader = RecordReader(BytesIO(content), "log", FileKind.LOG, sample_keys())
            entries = [one for block in read_log(reader, _HEADER, 4) for one in block.entries]
            assert [index for _, index, _ in entries] == [1, 2, 3]


def archive_seeds() -> list[bytes]:
    entries = _sample().entries
    span = Span(base_index=1, last_index=3, last_term=1, until_ms=5, revision=5)
    files = {
        FileKind.MANIFEST: [msgspec.msgpack.encode(Manifest(cluster_id=CLUSTER_ID, spans=(span,)))],
        FileKind.LOG: [
            msgspec.msgpack.encode(_HEADER),
            encode_block(Block(entries[:1], b""), 0),
            encode_block(Block(entries[1:], bytes(16)), 1),
        ],
    }
    seeds = []
    for keys in (NO_KEYS, sample_keys()):
        for kind, records in files.items():
            stream = BytesIO()
            writer = RecordWriter(stream, kind, keys)
            for record in records:
                writer.write(record)
            seeds.append(stream.getvalue())
    return seeds


def run_index(data: bytes) -> None:
    """An index is refused, or names only objects of an archive."""
    for content in (data, signed(data)):
        with contextlib.suppress(BackupError, DamagedDataError):
            for name, file in decode_index(content, "index").files.items():
                for piece in file.pieces if file else ():
                    assert ARCHIVE_FILE.fullmatch(name + piece.suffix)


def index_seeds() -> list[bytes]:
    suffix = ".000000000001-0-0123456789ab"
    files = {f"log-{1:020}.raftkv": StoredFile((Piece(suffix, 9, 7),), b"tail")}
    return [encode_index(ArchiveIndex(writer="ab", catalog=suffix, files=files))]


TARGETS = {
    "archive_index": Target(run_index, index_seeds),
    "backup": Target(run_backup, backup_seeds),
    "log_archive": Target(run_archive, archive_seeds),
}
