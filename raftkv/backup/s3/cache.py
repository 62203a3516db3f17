"""What a machine remembers of object stores: its directory, and which backups it has verified.

A receipt is an empty file, named after an object and its ETag. Losing one only costs a download.
"""

from __future__ import annotations

import contextlib
import math
import os
from hashlib import blake2b
from pathlib import Path

from raftkv.backup.archive import Location
from raftkv.backup.s3.bucket import unquoted
from raftkv.backup.s3.tree import StoredPath


def cache_directory() -> Path:
    if given := os.environ.get("CACHE_DIRECTORY"):
        return Path(given.partition(":")[0])
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "raftkv")


class Receipt:
    """Says that an object was read in full, and was intact. Nothing else ever has one."""

    def __init__(self, path: Location) -> None:
        self._file: Path | None = None
        if isinstance(path, StoredPath) and (etag := path.tree.etags.get(path.relative)):
            size = path.tree.files[path.relative].size
            version = f"{path.tree.prefix.endpoint} {path} {unquoted(etag)} {size}"
            name = blake2b(version.encode(), digest_size=16).hexdigest()
            self._file = cache_directory() / f"verified-{name}"

    def age_s(self, now_s: float) -> float:
        """Return its age at a Unix time; it is infinite if there is no receipt."""
        with contextlib.suppress(OSError):
            if self._file:
                return abs(now_s - self._file.stat().st_mtime)
        return math.inf

    def write(self) -> None:
        with contextlib.suppress(OSError):
            if self._file:
                self._file.parent.mkdir(0o700, parents=True, exist_ok=True)
                self._file.touch(0o600)

    def delete(self) -> None:
        with contextlib.suppress(OSError):
            if self._file:
                self._file.unlink()
