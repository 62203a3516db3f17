#!/usr/bin/env python3
"""Injects disk faults: slow and failing syncs, failing writes, full disks and corrupt files.

The nodes run with a substitute disk that can delay or fail a write or sync. After a failure, the
node must exit with code 6. Each node has a small tmpfs, which a file fills up: no node may exit
because of that, and writes must resume once there is space. A node with a corrupt file must exit
with code 3; it is then wiped and refilled from a snapshot.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "slow-sync", "failing-sync", "failing-write", "full-disk", "wiped-disk",
    "rotten-disk",
)  # fmt: skip
