#!/usr/bin/env python3
"""Followers are filled by snapshots, while the transfer, both its ends and the members are hurt.

Nodes take snapshots all the time and keep as little log as they may, so whoever has
lost its disk, or was removed and added again, gets one, in pieces of 16 KiB over slow
links. In the middle of a transfer the follower or the leader is killed, or their link
is cut; leaders change and links are bad. snapshot_catchup.py does it with more data.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "interrupted-snapshot", "wiped-disk", "removed-member", "kill-one",
    "transfer-leadership", "bad-links",
)  # fmt: skip
