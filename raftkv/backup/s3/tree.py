"""Presents objects as files and directories, and fetches only the ranges that are read."""

from __future__ import annotations

import errno
import io
import posixpath
import weakref
from collections.abc import Iterator
from dataclasses import dataclass
from typing import BinaryIO, Final, cast

from raftkv.backup.records import BackupError
from raftkv.backup.s3.bucket import NoSuchObjectError, ObjectStoreError, Prefix, unquoted
from raftkv.backup.s3.index import (
    CATALOG_NAME,
    INDEX_NAME,
    ArchiveIndex,
    Piece,
    StoredFile,
    decode_index,
    files_of_listing,
)
from raftkv.errors import DamagedDataError

# The first request covers the header of a backup, which is all that is needed of most.
_FIRST_READ_BYTES: Final = 260 * 1024
_READ_BYTES: Final = 8 * 1024 * 1024


class Tree:
    """The files below a prefix. Methods raise `ObjectStoreError`.

    Attributes:
        index: As it was last read; empty if there is none.
        etag: That of the index, or empty.
        etags: Those of the files that are one object, which must not change while they are read.
    """

    def __init__(self, prefix: Prefix) -> None:
        self.prefix = prefix
        self.files: dict[str, StoredFile] = {}
        self.index = ArchiveIndex()
        self.etag = ""
        self.etags: dict[str, str] = {}
        weakref.finalize(self, prefix.close)

    @property
    def root(self) -> StoredPath:
        return StoredPath(self, "")

    def fetch_index(self, name: str = INDEX_NAME) -> tuple[ArchiveIndex, str]:
        """Return the index or a catalog, and its ETag; both are empty if it does not exist."""
        try:
            data, etag = self.prefix.get(name)
        except NoSuchObjectError:
            return ArchiveIndex(), ""
        return decode_index(data, self.prefix.url_of(name)), etag

    def load_index(self) -> bool:
        """Take the files from the index; return whether it exists. Raises like `RecordReader`."""
        missing = ""
        while True:
            index, etag = self.fetch_index()
            name, files = CATALOG_NAME + index.catalog, index.files
            if name == missing:
                raise DamagedDataError(self.prefix.url_of(name), 0, "the object is missing")
            if index.catalog:
                catalog, exists = self.fetch_index(name)
                if not exists:
                    # The writer may have just replaced it.
                    missing = name
                    continue
                files = catalog.files | files
            self.index, self.etag = index, etag
            self.files = {name: file for name, file in files.items() if file is not None}
            return bool(etag)

    def load_listing(self, *, pins: bool) -> None:
        listed = dict(self.prefix.objects())
        self.files = files_of_listing({name: one.size for name, one in listed.items()})
        self.etags = {name: one.etag for name, one in listed.items()} if pins else {}

    def load_object(self) -> bool:
        """Make the root a file, if the URL names an object."""
        found = self.prefix.own_object() if self.prefix.names_object else None
        if found:
            self.files, self.etags = {"": StoredFile((Piece("", found.size),))}, {"": found.etag}
        return found is not None

    def refresh(self) -> None:
        """Learn what a writer has merged or deleted meanwhile."""
        if self.etag:
            self.load_index()

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Return up to `size` bytes, and none only at the end; or raise `FileNotFoundError`."""
        missing = None
        while file := self.files.get(name):
            start = offset
            for piece in file.pieces:
                if start < piece.size:
                    break
                start -= piece.size
            else:
                return file.tail[start:]
            if piece == missing:
                name += piece.suffix
                break
            try:
                return self._get(name + piece.suffix, start, min(start + size, piece.size))
            except NoSuchObjectError:
                missing = piece
                self.refresh()
        raise FileNotFoundError(errno.ENOENT, f"{self.prefix.url_of(name)} is missing or truncated")

    def _get(self, name: str, start: int, end: int) -> bytes:
        # Not with If-Match, on whose form the stores disagree.
        data, etag = self.prefix.get(name, Range=f"bytes={start}-{end - 1}")
        # A listing may lack the ETag; the file's checksums then find a replacement.
        if unquoted(self.etags.get(name, "")) not in ("", unquoted(etag)):
            url = self.prefix.url_of(name)
            raise ObjectStoreError(f"{url} was replaced while it was being read")
        return data


@dataclass(frozen=True, slots=True)
class StoredPath:
    """An `archive.Location` in a tree."""

    tree: Tree
    relative: str

    def __str__(self) -> str:
        return self.tree.prefix.url_of(self.relative)

    def __truediv__(self, name: str) -> StoredPath:
        return StoredPath(self.tree, posixpath.join(self.relative, name))

    @property
    def name(self) -> str:
        return self.relative.rpartition("/")[2]

    @property
    def parent(self) -> StoredPath:
        return StoredPath(self.tree, posixpath.dirname(self.relative))

    def iterdir(self) -> Iterator[StoredPath]:
        return (self / name for name in set(self._children()))

    def _children(self) -> Iterator[str]:
        start = posixpath.join(self.relative, "")
        below = (name for name in self.tree.files if name.startswith(start))
        return filter(None, (name[len(start) :].partition("/")[0] for name in below))

    def is_file(self) -> bool:
        return self.relative in self.tree.files

    def is_dir(self) -> bool:
        return any(self._children())

    def is_symlink(self) -> bool:
        return False

    def exists(self) -> bool:
        return self.is_file() or self.is_dir()

    def open(self, _mode: str, /) -> BinaryIO:
        if not self.is_file():
            raise FileNotFoundError(errno.ENOENT, "no such object")
        return cast(BinaryIO, _Download(self))

    def unlink(self) -> None:
        """Delete a file that is one object."""
        self.tree.prefix.delete(self.relative)
        del self.tree.files[self.relative]


class _Download(io.BufferedIOBase):
    """Reads a file in order. No request stays open while the caller works."""

    def __init__(self, path: StoredPath) -> None:
        self._path = path
        self._offset = 0
        self._buffer = io.BytesIO()

    def read(self, size: int | None = -1) -> bytes:
        if size is None or size < 0:
            return b"".join(iter(lambda: self.read(_READ_BYTES), b""))
        if data := self._buffer.read(size):
            return data
        wanted = _READ_BYTES if self._offset else _FIRST_READ_BYTES
        data = self._path.tree.read(self._path.relative, self._offset, wanted)
        self._offset += len(data)
        self._buffer = io.BytesIO(data)
        return self._buffer.read(size)


def open_url(url: str, *, lists: bool = False, deadline_s: float = 0) -> StoredPath:
    """Return the object, else the archive, else the objects at a URL; with `lists`, the latter."""
    tree = Tree(Prefix(url, deadline_s))
    try:
        is_loaded = not lists and (tree.load_object() or tree.load_index())
    except DamagedDataError:
        # The manifest is lost with the index, and readers report that.
        is_loaded = False
    if not is_loaded:
        tree.load_listing(pins=lists)
    if not tree.files:
        raise BackupError(f"{url} {'has no backup yet' if is_loaded else 'does not exist'}")
    return tree.root
