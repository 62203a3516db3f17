#!/usr/bin/env python3
"""Disks that are slow, that fail, that are full, and that rot.

Syncs and writes fail in the disk seam of the node's test entry point, which can delay a
sync and knows what it had not saved; a node must stop with 6 then. Full is really full:
each node has a small file system of its own (tmpfs), and a file takes the rest of it.
Nobody may stop for that, and it must end by itself. A node with a rotten file must
refuse with 3; it is wiped, as it advises, and refilled by a snapshot.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "slow-sync", "failing-sync", "failing-write", "full-disk", "wiped-disk",
    "rotten-disk",
)  # fmt: skip
