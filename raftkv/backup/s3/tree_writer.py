"""Changes the files below a prefix atomically, as its only writer.

Invariants: the index is replaced only if it is the one that this writer knows, and after the pieces
that it names; no other name ever gets a different content; an object is deleted only once a stored
index does not name it, and no later one can. So a writer that has lost the prefix harms nothing.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Iterable, Mapping
from typing import Final

from raftkv.backup.records import BackupError
from raftkv.backup.s3.bucket import (
    NoSuchObjectError,
    ObjectStoreError,
    OutageError,
    PreconditionError,
    Prefix,
)
from raftkv.backup.s3.conditions import EtagForm, probe_conditions, quoted
from raftkv.backup.s3.index import (
    CATALOG_NAME,
    DISPOSABLE,
    INDEX_NAME,
    ArchiveIndex,
    Piece,
    StoredFile,
    encode_index,
)
from raftkv.backup.s3.tree import Tree

# More changed files than this go into a new catalog, so that the index stays small.
CHANGES_MAX: Final = 32


def other_writer(prefix: Prefix) -> BackupError:
    return BackupError(f"another process is writing to {prefix.url}")


class TreeWriter(Tree):
    """Continues the index that `load_index` has read; the first `commit` takes it over.

    `files` is what the next commit stores, and a failed one may have stored.

    Attributes:
        garbage: Objects that may be deleted now.
    """

    def __init__(self, prefix: Prefix) -> None:
        super().__init__(prefix)
        self.id = os.urandom(16).hex()
        self.garbage: set[str] = set()
        self._dropped: set[str] = set()
        self._changes: dict[str, StoredFile | None] = {}
        self._catalog = ""
        self._sequence = 0
        self._etag_form: EtagForm = quoted

    def load_index(self) -> bool:
        exists = super().load_index()
        self._changes, self._catalog = dict(self.index.files), self.index.catalog
        self._sequence = max(self._sequence, self.index.sequence)
        return exists

    def refresh(self) -> None:
        """Do nothing: nobody knows the files better."""

    def check_conditional_writes(self) -> None:
        """Prepare for the first commit. Raises like `probe_conditions`."""
        self._etag_form = probe_conditions(self.prefix)

    def put_piece(self, name: str, offset: int, data: bytes) -> Piece:
        self._sequence += 1
        suffix = f".{self._sequence:012d}-{offset}-{os.urandom(6).hex()}"
        self.prefix.put(name + suffix, data)
        return Piece(suffix, len(data), zlib.crc32(data))

    def change(self, changes: Mapping[str, StoredFile | None]) -> None:
        """Replace files, or delete them with None, at the next commit."""
        for name, file in changes.items():
            dropped = set(self.files.pop(name, StoredFile()).pieces)
            if file is not None:
                self.files[name] = file
                dropped -= set(file.pieces)
            self._dropped.update(name + piece.suffix for piece in dropped)
        self._changes.update(changes)

    def commit(self, *, releases: bool = False) -> None:
        """Store the index; raise `BackupError` if another writer has replaced it."""
        if len(self._changes) > CHANGES_MAX:
            self._write_catalog()
        self._sequence += 1
        index = ArchiveIndex(
            writer=self.id, sequence=self._sequence, is_released=releases, catalog=self._catalog,
            files=dict(self._changes),
        )  # fmt: skip
        condition = {"IfMatch": self._etag_form(self.etag)} if self.etag else {"IfNoneMatch": "*"}
        try:
            self.etag = self.prefix.put(INDEX_NAME, encode_index(index), **condition)
        except (PreconditionError, NoSuchObjectError) as error:
            found, etag = self.fetch_index()
            if not etag:
                raise BackupError(f"{self.prefix.url_of(INDEX_NAME)} was deleted") from None
            if etag == self.etag:
                raise ObjectStoreError(
                    f"{self.prefix.url_of(INDEX_NAME)}: the object store refuses to replace it, "
                    "although it has not changed; start `follow` again to test its conditions"
                ) from error
            if found.writer != self.id:
                raise other_writer(self.prefix) from None
            # A write of ours has arrived, whose reply was lost.
            self.etag = etag
            if found.sequence != index.sequence:
                raise OutageError(f"{self.prefix.url}: an earlier write arrived late") from error
        self.index = index
        self.garbage |= self._dropped
        self._dropped.clear()

    def _write_catalog(self) -> None:
        piece = self.put_piece(CATALOG_NAME, 0, encode_index(ArchiveIndex(files=dict(self.files))))
        if self._catalog:
            self._dropped.add(CATALOG_NAME + self._catalog)
        self._catalog, self._changes = piece.suffix, {}

    def sweep(self, listed: Iterable[str], unfinished: Iterable[tuple[str, StoredFile]]) -> None:
        """Give up what interrupted writers have left, if the next commit succeeds."""
        names, catalog = set(filter(DISPOSABLE.fullmatch, listed)), CATALOG_NAME + self._catalog
        files = (*self.files.items(), *unfinished)
        used = {name + piece.suffix for name, file in files for piece in file.pieces}
        self._dropped |= names - used - {catalog}
        if self._catalog and catalog not in names:
            self._write_catalog()
