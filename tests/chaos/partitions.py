#!/usr/bin/env python3
"""Cuts the links between real nodes: leader alone, one-way, bridge, ring, flapping; bad links.

Each node has a network namespace; cuts drop packets of one direction, so connections
stay and nobody is told. Bad links hold packets back, lose, double and reorder them.
Clients reach every node all the time, also a leader that nobody else reaches.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "leader-alone", "one-way", "bridge", "majority-ring", "flapping", "bad-links",
    nodes=5,
)  # fmt: skip
