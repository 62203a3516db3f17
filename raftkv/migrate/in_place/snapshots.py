"""The cluster's side of a restore in place: a backup of it, read one value at a time.

Unlike a scan, a backup shows all keys and their leases at one revision, and no ACL hides any.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import BinaryIO

from raftkv.backup.backup_file import BackupReader
from raftkv.backup.records import BackupError
from raftkv.kv.catalog.databases import UNFINISHED_RESTORE, client_name
from raftkv.kv.snapshot.key_reader import KeyReader
from raftkv.kv.state.entries import VALUE, Entry, is_string
from raftkv.migrate.in_place.markers import is_marker, is_progress, read_marker
from raftkv.seams import DataKeys


class ClusterSnapshot:
    """A backup in an open file. All keys have their stored names.

    Attributes:
        markers: The unfinished restores, by key.
        flags: The keys that make the nodes warn of them.
        progress: The keys that record what they have written, with their values.
        leased: The keys of all leases.
    """

    def __init__(self, file: BinaryIO, name: str, keys: DataKeys) -> None:
        """Read and verify the whole file.

        Raises:
            BackupError, DamagedDataError: This version could not restore it.
        """
        self._file, self._name, self._keys = file, name, keys
        backup, survey = self._open(), KeyReader(is_marker)
        self.header = backup.header
        if self.header.origin.is_later:
            advice = self.header.origin.upgrade_advice
            raise BackupError(f"a backup of the cluster might not undo the restore; {advice}")
        found = {key: entry[VALUE] for key, entry in survey.entries(backup.pieces())}
        self.markers = {key: one for key in found if (one := read_marker(key, found[key]))}
        self.flags = [key for key in found if client_name(key) == UNFINISHED_RESTORE]
        self.progress = {
            key: bytes(value) if is_string(value) else b""
            for key, value in found.items()
            if is_progress(key)
        }
        self.leased = survey.leased
        self.caches = survey.caches
        self.scripts = survey.scripts
        self.indexes = survey.indexes

    def entries(self, is_wanted: Callable[[bytes], bool]) -> Iterator[tuple[bytes, Entry]]:
        """Yield the wanted keys, expired or not."""
        return KeyReader(is_wanted).entries(self._open().pieces())

    def _open(self) -> BackupReader:
        self._file.seek(0)
        return BackupReader(self._file, self._name, self._keys)
