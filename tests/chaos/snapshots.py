#!/usr/bin/env python3
"""Injects faults into snapshot transfers, their senders and their receivers.

Nodes take snapshots continuously and keep as little log as possible, so a node that was wiped, or
removed and added again, needs a snapshot. It arrives in chunks of 16 KiB over slow links. During a
transfer, the follower or the leader is killed, or their link is cut; leaders change and links are
lossy. snapshot_catchup.py does the same with more data.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "interrupted-snapshot", "wiped-disk", "removed-member", "kill-one",
    "transfer-leadership", "bad-links",
)  # fmt: skip
