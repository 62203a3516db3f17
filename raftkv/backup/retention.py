"""Decides which files of an archive, and which single backups, are no longer needed.

Invariants: a file is given up only for a newer backup of the same cluster that has just been
verified; a file of another cluster, in cold storage, or whose key is missing, is never given up.
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from raftkv.backup import archive
from raftkv.backup.archive import Location, LogHeader, Manifest
from raftkv.backup.records import UNREADABLE, BackupError, FileKind, RecordReader
from raftkv.backup.s3.bucket import ColdObjectError, ObjectStoreError, OutageError
from raftkv.backup.s3.cache import Receipt
from raftkv.backup.source import BackupFile, open_base
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.seams import DataKeys

# For this long, a receipt counts as "just verified".
FRESH_S: Final = 3600.0


def oldest_needed_base(
    directory: Location,
    keys: DataKeys,
    manifest: Manifest,
    since_ms: int,
    meanwhile: Callable[[], None],
) -> int:
    """Return the index of the newest intact base from before a time, or `manifest.kept_from`."""
    earlier = []
    for index in archive.indexes_of(directory, archive.BACKUP_PREFIX):
        if index > manifest.kept_from and manifest.span_of(index):
            with contextlib.suppress(*UNREADABLE, ColdObjectError):
                base = open_base(directory, keys, manifest.cluster_id, index)
                if base.header.time_ms > since_ms:
                    break
                earlier.append(base)
    for base in reversed(earlier):
        with contextlib.suppress(*UNREADABLE, ColdObjectError):
            base.verify(meanwhile)
            return base.header.meta.index
    return manifest.kept_from


def expired_files[AnyLocation: Location](
    directory: AnyLocation, keys: DataKeys, manifest: Manifest
) -> Iterator[AnyLocation]:
    """Yield the files before `manifest.kept_from`; bases first, so that none lacks its log."""
    kept_from = manifest.kept_from
    for index in archive.indexes_of(directory, archive.BACKUP_PREFIX):
        path = directory / archive.file_name(archive.BACKUP_PREFIX, index)
        if index < kept_from and _belongs(path, keys, manifest.cluster_id):
            yield path
    starts = archive.indexes_of(directory, archive.LOG_PREFIX)
    for start, following in pairwise([*starts, manifest.spans[-1].last_index + 1]):
        path = directory / archive.file_name(archive.LOG_PREFIX, start)
        if start < following <= kept_from + 1 and _belongs(path, keys, manifest.cluster_id):
            yield path


def _belongs(path: Location, keys: DataKeys, cluster_id: str) -> bool:
    try:
        if path.name.startswith(archive.BACKUP_PREFIX):
            return BackupFile(path, keys).header.cluster_id == cluster_id
        with archive.open_file(path) as stream:
            reader = RecordReader(stream, str(path), FileKind.LOG, keys)
            return reader.read_as(LogHeader).cluster_id == cluster_id
    except DamagedDataError:
        return True
    except BackupError, ColdObjectError:
        return False


class Surplus(NamedTuple):
    """How a set of single backups exceeds a number.

    Attributes:
        files: The backups to delete.
        kept: By cluster id, how many intact ones remain; the newest cluster is first.
        problems: One for each file that cannot be read, which is neither counted nor deleted.
    """

    files: list[Location]
    kept: Counter[str]
    problems: list[RaftKvError]


def surplus_backups(paths: Iterable[Location], keys: DataKeys, count: int, now_s: float) -> Surplus:
    """Find the backups of which `count` newer intact ones of the same cluster exist."""
    surplus, backups = Surplus([], Counter(), []), []
    for path in paths:
        with noting_failure(surplus.problems):
            backups.append(BackupFile(path, keys))
    totals = Counter(one.header.cluster_id for one in backups)
    for backup in sorted(backups, key=lambda one: (one.header.time_ms, one.name), reverse=True):
        cluster_id = backup.header.cluster_id
        if surplus.kept[cluster_id] >= count:
            surplus.files.append(backup.path)
            continue
        # The newest and the oldest that stay, so that a deletion shortens neither end unseen.
        must_be_fresh = surplus.kept[cluster_id] in (0, count - 1) and totals[cluster_id] > count
        with noting_failure(surplus.problems):
            if Receipt(backup.path).age_s(now_s) >= (FRESH_S if must_be_fresh else math.inf):
                verify_with_receipt(backup)
            surplus.kept[cluster_id] += 1
    return surplus


def verify_with_receipt(backup: BackupFile) -> None:
    """Verify a backup, and spare `surplus_backups` the download. Raises like `Backup.verify`."""
    receipt = Receipt(backup.path)
    receipt.delete()
    backup.verify()
    receipt.write()


def delete_backup(path: Location) -> None:
    receipt = Receipt(path)
    path.unlink()
    receipt.delete()


@contextlib.contextmanager
def noting_failure(problems: list[RaftKvError]) -> Iterator[None]:
    """Catch a failure that may concern only one file; an outage concerns all."""
    try:
        yield
    except OutageError:
        raise
    except (*UNREADABLE, ObjectStoreError) as error:
        problems.append(error)
