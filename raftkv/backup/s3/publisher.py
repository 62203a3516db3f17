"""Brings a stored archive up to its working copy, which is being written meanwhile.

Invariants: a stored manifest refers only to stored bytes; a local file is deleted only once it is
stored; a damaged local file never replaces a stored one.
"""

from __future__ import annotations

import contextlib
import posixpath
import zlib
from collections.abc import Callable, Container, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftkv.backup import archive, retention
from raftkv.backup.archive import BACKUP_PREFIX, LOG_PREFIX, MANIFEST_NAME, Manifest
from raftkv.backup.records import UNREADABLE
from raftkv.backup.s3.index import StoredFile
from raftkv.backup.s3.tree import StoredPath
from raftkv.backup.s3.tree_writer import TreeWriter
from raftkv.backup.s3.working_copy import WorkingCopy
from raftkv.backup.source import BackupFile
from raftkv.seams import DataKeys

PIECE_BYTES: Final = 8 * 1024 * 1024
# A log file of this size is closed, and its pieces are merged into one.
LOG_FILE_BYTES: Final = PIECE_BYTES // 2
# Up to this much of the log travels in the index, which saves a request.
TAIL_BYTES: Final = 16 * 1024


class _History(NamedTuple):
    """A history of the working copy, with the files that its manifest covers.

    Attributes:
        bases: The index of each base, by name.
        logs: The last entry of each log file, by name.
    """

    directory: str
    manifest: Manifest
    bases: dict[str, int]
    logs: dict[str, int]


class Publisher:
    """Uploads in steps, any of which may fail with `ObjectStoreError` and be repeated.

    Attributes:
        keys: Those of the working copy's writer.
        unneeded_index: Local log up to this entry is deleted once it is stored, even if no base
            follows it. The last file always stays.
    """

    def __init__(self, copy: WorkingCopy, tree: TreeWriter, keys: DataKeys) -> None:
        self.keys = keys
        self.unneeded_index = 0
        self._copy = copy
        self._tree = tree
        self._histories: list[_History] = []
        self._manifests: dict[str, Manifest] = {}
        # Uploaded, but not yet given to the tree.
        self._logs: dict[str, StoredFile] = {}
        self._bases: dict[tuple[str, int], StoredFile] = {}
        # Local files that need no further upload, with their times of modification.
        self._finished: dict[str, int] = {}

    def claim(self) -> None:
        """Become the writer. Raises `StaleCopyError`, or like `TreeWriter.commit`."""
        copy, tree = self._copy, self._tree
        tree.load_index()
        if tree.index.writer != tree.id:
            origin = copy.origin_in(tree, self.keys)
            tree.check_conditional_writes()
            copy.set_origins(origin, tree.id)
        tree.commit()
        copy.set_origins(tree.id)

    def publish(self, needed_base: int, meanwhile: Callable[[], None]) -> None:
        """Store the whole log, the first base of each span, and the base at the given index."""
        histories = list(self._local_histories())
        for history in histories:
            needed = {needed_base, *(span.base_index for span in history.manifest.spans)}
            for name, index in history.bases.items():
                while index in needed and self._send_base(name):
                    meanwhile()
            for name, last in history.logs.items():
                is_open = history is histories[-1] and last == history.manifest.spans[-1].last_index
                self._send_log(name, TAIL_BYTES if is_open else 0, meanwhile)
        uploaded = dict(base for one in histories for base in self._uploaded_bases(one))
        manifests = {one.directory: self._next_manifest(one, uploaded) for one in histories}
        # Nothing may fail between these changes, or a later commit would store a part of them.
        self._tree.change(self._logs | {key[0]: self._bases.pop(key) for key in uploaded.items()})
        self._logs.clear()
        self._finished |= uploaded
        for directory, manifest in manifests.items():
            self._set_manifest(directory, manifest)
        self._tree.commit()
        self._histories = histories
        self._trim()

    def has_base(self, index: int) -> bool:
        """Whether the last `publish` has stored a base, which was taken before it."""
        return all(
            name in self._finished
            for history in self._histories
            for name, found in history.bases.items()
            if found == index
        )

    def send_more(self) -> bool:
        """Send one piece of what `publish` has left for later; return whether there was any."""
        for history in self._histories:
            if any(map(self._send_base, history.bases)):
                return True
            for name, last in history.logs.items():
                is_closed = last < history.manifest.spans[-1].last_index
                if name not in self._finished and (is_closed or self._is_old(history, last - 1)):
                    self._merge(name)
                    return True
        return False

    def prune(self, since_ms: int, meanwhile: Callable[[], None]) -> list[StoredPath]:
        """Have the next commit drop the files that no restore to this time or later needs."""
        if not self._histories:
            return []
        name = self._histories[-1].directory
        directory, manifest = self._tree.root / name, self._manifests[name]
        index = retention.oldest_needed_base(directory, self.keys, manifest, since_ms, meanwhile)
        if index == manifest.kept_from:
            return []
        files = []
        for path in retention.expired_files(directory, self.keys, manifest.keeping_from(index)):
            files.append(path)
            meanwhile()
        self._set_manifest(name, self._manifests[name].keeping_from(index))
        self._tree.change({path.relative: None for path in files})
        for path in files:
            self._remove(self._histories[-1], path.relative)
        return files

    def audit(self, meanwhile: Callable[[], None]) -> int:
        """Upload again what is lost of the local files, and sweep; return the number of objects."""
        tree, sizes = self._tree, {}
        local = [name for one in self._local_histories() for name in (*one.bases, *one.logs)]
        files = {name: tree.files[name] for name in local if name in tree.files}
        for name, listed in tree.prefix.objects():
            sizes[name] = listed.size
            meanwhile()
        for name, file in files.items():
            offset = 0
            for piece in file.pieces:
                if sizes.get(name + piece.suffix) != piece.size:
                    with contextlib.suppress(FileNotFoundError):
                        data = self._copy.read(name, offset, piece.size)
                        if zlib.crc32(data) == piece.crc:
                            tree.prefix.put(name + piece.suffix, data)
                offset += piece.size
        bases = ((name, file) for (name, _), file in self._bases.items())
        tree.sweep(sizes, (*self._logs.items(), *bases))
        return len(sizes)

    # ------------------------------------------------------------ files

    def _stamp(self, name: str) -> int:
        return (self._copy.directory / name).stat().st_mtime_ns

    def _size(self, name: str) -> int:
        return (self._copy.directory / name).stat().st_size

    def _send_base(self, name: str) -> bool:
        """Send the next piece; return False if none is left."""
        stamp, stored = self._stamp(name), self._tree.files.get(name)
        if self._finished.get(name) == stamp:
            return False
        # A damaged base of an idle cluster is replaced by one with the same name.
        if stored and (name, stamp) not in self._bases:
            if self._copy.begins_with(name, stored) or not self._is_intact(name):
                self._finished[name] = stamp
                return False
        self._finished.pop(name, None)
        file = self._bases.setdefault((name, stamp), StoredFile())
        if data := self._copy.read(name, file.size, PIECE_BYTES):
            piece = self._tree.put_piece(name, file.size, data)
            self._bases[name, stamp] = StoredFile((*file.pieces, piece))
        return bool(data)

    def _is_intact(self, name: str) -> bool:
        try:
            BackupFile(self._copy.directory / name, self.keys).verify()
        except UNREADABLE:
            return False
        return True

    def _send_log(self, name: str, tail_bytes: int, meanwhile: Callable[[], None]) -> None:
        file = self._logs.get(name) or self._tree.files.get(name, StoredFile())
        size = self._size(name)
        while data := self._copy.read(name, file.size, max(0, min(PIECE_BYTES, size - file.size))):
            offset, data = file.size - len(file.tail), file.tail + data
            if len(data) <= tail_bytes:
                file = StoredFile(file.pieces, data)
            else:
                file = StoredFile((*file.pieces, self._tree.put_piece(name, offset, data)))
            self._logs[name] = file
            meanwhile()

    def _merge(self, name: str) -> None:
        file = self._tree.files.get(name, StoredFile())
        is_scattered = file.tail or len(file.pieces) > 1
        if is_scattered and file.size <= PIECE_BYTES and self._copy.begins_with(name, file):
            piece = self._tree.put_piece(name, 0, self._copy.read(name, 0, file.size))
            self._tree.change({name: StoredFile((piece,))})
        self._finished[name] = self._stamp(name)

    # ------------------------------------------------------------ histories

    def _local_histories(self) -> Iterator[_History]:
        for number, path in archive.histories_of(self._copy.directory).items():
            if not archive.has_files(path):
                continue
            manifest = archive.read_manifest(path, self.keys)
            if not manifest.spans:
                continue
            span, directory = manifest.spans[-1], path.name if number > 1 else ""
            bases = {
                posixpath.join(directory, archive.file_name(BACKUP_PREFIX, index)): index
                for index in archive.indexes_of(path, BACKUP_PREFIX)
                if index <= span.newest_base
            }
            starts = archive.log_starts(path, 0, span.last_index)
            logs = {
                posixpath.join(directory, archive.file_name(LOG_PREFIX, start)): following - 1
                for start, following in pairwise([*starts, span.last_index + 1])
            }
            yield _History(directory, manifest, bases, logs)

    def _uploaded_bases(self, history: _History) -> Iterator[tuple[str, int]]:
        for name in history.bases:
            key = (name, self._stamp(name))
            if key in self._bases and self._bases[key].size == self._size(name):
                yield key

    def _next_manifest(self, history: _History, uploaded: Container[str]) -> Manifest:
        """Return the local manifest, without the bases that the store lacks or has given up."""
        tree, (*earlier, span) = self._tree, history.manifest.spans
        bases = [at for name, at in history.bases.items() if name in tree.files or name in uploaded]
        stored, directory = self._manifests.get(history.directory), tree.root / history.directory
        if stored is None and (directory / MANIFEST_NAME).is_file():
            stored = archive.read_manifest(directory, self.keys)
        if stored is not None:
            bases.append(stored.spans[-1].newest_base)
        span = replace(span, newest_base=max([span.base_index, *bases]))
        manifest = replace(history.manifest, spans=(*earlier, span))
        return manifest.keeping_from((stored or manifest).kept_from)

    def _set_manifest(self, directory: str, manifest: Manifest) -> None:
        self._manifests[directory] = manifest
        file = StoredFile(tail=archive.encode_manifest(manifest, self.keys))
        self._tree.change({posixpath.join(directory, MANIFEST_NAME): file})

    def _is_old(self, history: _History, index: int) -> bool:
        """Whether an entry precedes the newest stored base."""
        newest = self._manifests[history.directory].spans[-1].newest_base
        return history is not self._histories[-1] or index < newest

    def _remove(self, history: _History, name: str) -> None:
        (self._copy.directory / name).unlink(missing_ok=True)
        for known in (history.bases, history.logs, self._finished):
            known.pop(name, None)

    def _trim(self) -> None:
        for history in self._histories:
            names = [name for name, index in history.bases.items() if self._is_old(history, index)]
            names += [
                name
                for name, last in history.logs.items()
                if self._is_old(history, last - 1) or last <= self.unneeded_index
            ]
            for name in names:
                if name in self._finished:
                    self._remove(history, name)
            if history is not self._histories[-1] and not history.bases and not history.logs:
                directory = self._copy.directory / history.directory
                # Any others are interrupted writes.
                for path in (*directory.glob("*.raftkv"), directory / MANIFEST_NAME):
                    path.unlink()
