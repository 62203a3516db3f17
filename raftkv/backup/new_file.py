"""Creates a file that gets its name only once it is complete and durable."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from raftkv.storage.disk import sync_data
from raftkv.system.file_writing import create_file, sync_directory

PARTIAL_SUFFIX: Final = ".partial"


@contextlib.contextmanager
def new_file(path: Path, *, replace: bool) -> Iterator[BinaryIO]:
    """Yield a file of mode 0600, which becomes `path` if the block succeeds.

    Raises:
        FileExistsError: `path` exists at the end of the block, and `replace` is false.
        OSError: The file cannot be written.
    """
    temporary = path.with_name(f".raftkv-{os.urandom(8).hex()}{PARTIAL_SUFFIX}")
    try:
        with create_file(temporary) as file:
            yield file
            sync_file(file)
        if replace:
            temporary.replace(path)
        else:
            _link(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(path.parent)


def _link(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:
        if os.path.lexists(target):
            raise
        # The file system has no hard links.
        source.rename(target)


def sync_file(file: BinaryIO) -> None:
    file.flush()
    sync_data(file.fileno())
