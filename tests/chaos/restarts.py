#!/usr/bin/env python3
"""Kills one node, a majority or all (kill -9); also restarts nodes cleanly and wipes disks.

Unlike in kill_storm.py, clients share keys and every operation is checked for linearizability.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "kill-one", "kill-majority", "kill-all", "restart-storm", "clean-restart",
    "wiped-disk",
)  # fmt: skip
