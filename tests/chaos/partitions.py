#!/usr/bin/env python3
"""Partitions real nodes: isolated leader, one-way cut, bridge, ring, flapping and lossy links.

Each node has its own network namespace. A cut silently drops the packets of one direction, so
connections stay open. Lossy links delay, drop, duplicate and reorder packets. Clients can always
reach every node, including an isolated leader.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "leader-alone", "one-way", "bridge", "majority-ring", "flapping", "bad-links",
    nodes=5,
)  # fmt: skip
