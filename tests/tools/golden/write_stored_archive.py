"""Writes the objects that `backup follow s3://...` stores for an archive with two histories.

    python -m tests.tools.golden.write_stored_archive DIRECTORY

It needs SEAWEEDFS_OF_TESTS. tests/integration/cli/test_backup_to_s3.py reads the files.
"""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path

from raftkv.backup.s3 import publisher, tree_writer
from raftkv.backup.s3.bucket import Prefix
from raftkv.backup.s3.working_copy import WorkingCopy
from tests.support.backups import sample_keys
from tests.support.object_store import object_store
from tests.tools.golden.write_backups import write_histories


def main(directory: Path) -> None:
    # So that there is a catalog, and files of several pieces.
    publisher.PIECE_BYTES, tree_writer.CHANGES_MAX = 600, 5
    with tempfile.TemporaryDirectory() as work, object_store(Path(work)) as store:
        os.environ.update(store.environment, CACHE_DIRECTORY=work)
        prefix, keys = Prefix(f"s3://{store.bucket}/golden"), sample_keys()
        copy, tree = WorkingCopy(prefix), tree_writer.TreeWriter(prefix)
        copy.fetch(tree, keys)
        write_histories(copy.directory)
        sender = publisher.Publisher(copy, tree, keys)
        sender.claim()
        sender.publish(0, lambda: None)
        while sender.send_more():
            pass
        sender.publish(0, lambda: None)
        for name, _ in prefix.objects():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(prefix.get(name)[0])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
