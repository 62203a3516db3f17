"""The cluster's side of a restore in place: a backup of it, read one value at a time.

Unlike a scan, a backup shows all keys and their leases at one revision, and no ACL hides any.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import BinaryIO

from raftkv.backup.backup_file import BackupReader
from raftkv.backup.records import BackupError
from raftkv.kv.snapshot.key_reader import KeyReader
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.migrate.in_place.markers import is_marker, read_marker
from raftkv.seams import DataKeys


class ClusterSnapshot:
    """A backup in an open file. All keys have their stored names.

    Attributes:
        markers: The unfinished restores, by key.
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
        self.markers = {
            key: marker
            for key, entry in survey.entries(backup.pieces())
            if (marker := read_marker(key, entry[VALUE]))
        }
        self.leased = survey.leased
        self.caches = survey.caches
        self.scripts = survey.scripts

    def entries(self, is_wanted: Callable[[bytes], bool]) -> Iterator[tuple[bytes, Entry]]:
        """Yield the wanted keys, expired or not."""
        return KeyReader(is_wanted).entries(self._open().pieces())

    def _open(self) -> BackupReader:
        self._file.seek(0)
        return BackupReader(self._file, self._name, self._keys)
