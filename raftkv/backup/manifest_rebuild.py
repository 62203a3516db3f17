"""Derives a manifest from the backups and log files of a history. Writes nothing."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator

from msgspec.structs import replace

from raftkv.backup import archive
from raftkv.backup.archive import Block, Location, LogHeader, Manifest, Span
from raftkv.backup.backup_file import BackupHeader, BackupReader
from raftkv.backup.offline.replay import ReplayError, replay
from raftkv.backup.records import BackupError, EarlyEndError, FileKind, RecordReader
from raftkv.errors import DamagedDataError
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys


def rebuild_manifest(directory: Location, keys: DataKeys) -> Manifest | None:
    """Return a manifest for all that can be read; None if no file tells its cluster.

    Revisions are known only to a replay, so this needs as much memory as a node.

    Raises:
        BackupError: A key is missing, or the files are of several clusters.
    """
    headers = []
    for index in archive.indexes_of(directory, archive.BACKUP_PREFIX):
        with contextlib.suppress(DamagedDataError), _reader(directory, index, keys) as reader:
            if reader.header.meta.index == index:
                headers.append(reader.header)
    ids = sorted({one.cluster_id for one in headers} | set(_ids_of_logs(directory, keys)))
    if len(ids) > 1:
        raise BackupError(f"{directory} has files of the clusters {' and '.join(ids)}")
    if not ids:
        return None
    spans: list[Span] = []
    for header in reversed(headers):
        if spans and _reaches(directory, keys, header, spans[0].base_index):
            spans[0] = replace(spans[0], base_index=header.meta.index)
        else:
            with contextlib.suppress(DamagedDataError):
                spans.insert(0, _replayed_span(directory, keys, header))
    claimed = archive.last_named_index(directory)
    if spans and spans[-1].last_index < claimed:
        # Files follow that cannot be reached. A restore must not take the last good entry for the
        # newest one.
        spans[-1] = replace(spans[-1], last_index=claimed, last_term=0, state_hash=b"")
    return Manifest(cluster_id=ids[0], spans=tuple(spans))


@contextlib.contextmanager
def _reader(directory: Location, index: int, keys: DataKeys) -> Iterator[BackupReader]:
    path = directory / archive.file_name(archive.BACKUP_PREFIX, index)
    with archive.open_file(path) as stream:
        yield BackupReader(stream, str(path), keys)


def _ids_of_logs(directory: Location, keys: DataKeys) -> Iterator[str]:
    for index in archive.indexes_of(directory, archive.LOG_PREFIX):
        path = directory / archive.file_name(archive.LOG_PREFIX, index)
        with contextlib.suppress(DamagedDataError), archive.open_file(path) as stream:
            yield RecordReader(stream, str(path), FileKind.LOG, keys).read_as(LogHeader).cluster_id


def _blocks_after(directory: Location, keys: DataKeys, header: BackupHeader) -> Iterator[Block]:
    first = header.meta.index + 1
    with contextlib.suppress(EarlyEndError):
        yield from archive.read_blocks(directory, keys, header.cluster_id, first, sys.maxsize)


def _reaches(directory: Location, keys: DataKeys, header: BackupHeader, index: int) -> bool:
    try:
        return any(one.entries[-1][1] >= index for one in _blocks_after(directory, keys, header))
    except DamagedDataError:
        # The span includes the damage, so that it is reported.
        return True


def _replayed_span(directory: Location, keys: DataKeys, header: BackupHeader) -> Span:
    with _reader(directory, header.meta.index, keys) as reader:
        store = reader.load()
    span, is_good = Span.at(header), True
    try:
        for block in _blocks_after(directory, keys, header):
            _, index, term = block.entries[-1]
            span = replace(span, last_index=index, last_term=term, state_hash=block.state_hash)
            if is_good := is_good and _applies(store, block):
                until_ms = max(span.until_ms, store.log_time_ms - 1)
                span = replace(
                    span,
                    until_ms=until_ms,
                    revision=store.revision,
                    wall_offset_ms=store.wall_offset_ms,
                )
    except DamagedDataError:
        # Unless it lies in a file that ended before this backup, it hides at least one entry.
        first = header.meta.index + 1
        if span.last_index >= first or first in archive.indexes_of(directory, archive.LOG_PREFIX):
            return replace(span, last_index=span.last_index + 1, last_term=0, state_hash=b"")
    return span


def _applies(store: KvStore, block: Block) -> bool:
    try:
        replay(store, block.entries)
    except ReplayError:
        return False
    return block.state_hash in (b"", store.state_hash)
