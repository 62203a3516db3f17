"""Writes the golden files of the backup format: a backup and a log archive, plain and encrypted.

    python -m tests.tools.golden.write_backups DIRECTORY

Never rewrite the files of a released version. tests/unit/backup/test_golden.py reads them.
"""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.follow import ArchiveFollower, Followed, Policy
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import LoggedStore, StoreNodes, sample, sample_keys, write_sample_archive


def write_histories(directory: Path) -> None:
    """Write a history that retention has shortened, and a second one that skips entry 8."""
    nodes = StoreNodes(LoggedStore())
    with contextlib.closing(ArchiveWriter(directory, sample_keys())) as writer:
        clocks = {"now_s": lambda: nodes.logged.time_ms / 1000, "wall_ms": lambda: 2**50}
        follower = ArchiveFollower(nodes, writer, Policy(keep_ms=5000), **clocks)
        for number in range(10):
            if number == 8:
                nodes.logged = nodes.logged.replayed(9, skipped=8)
            nodes.logged.write(f"INCRBY n {10**number}")
            while not isinstance(follower.step(), Followed):
                pass


def write_stepped(directory: Path) -> None:
    """Write two spans. The clock goes back an hour in the gap, and again in the second span."""
    logged = sample()
    with contextlib.closing(ArchiveWriter(directory, NO_KEYS)) as writer:
        for _ in range(2):
            logged.start_span(writer)
            logged.step(-3_600_000, "INCR n")
        logged.append_to(writer)


def main(directory: Path) -> None:
    write_stepped(directory / "stepped")
    write_histories(directory / "histories")
    for name, keys in (("plain", NO_KEYS), ("encrypted", sample_keys())):
        write_sample_archive(directory / name, keys)
        (directory / f"{name}.backup").write_bytes(sample().backup(keys))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
