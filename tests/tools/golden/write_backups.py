"""Writes the golden files of the backup format: a backup and a log archive, plain and encrypted.

    python -m tests.tools.golden.write_backups DIRECTORY

Never rewrite the files of a released version. tests/unit/backup/test_golden.py reads them.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import sample, sample_keys, write_sample_archive


def main(directory: Path) -> None:
    for name, keys in (("plain", NO_KEYS), ("encrypted", sample_keys())):
        write_sample_archive(directory / name, keys)
        (directory / f"{name}.backup").write_bytes(sample().backup(keys))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
