#!/usr/bin/env python3
"""Processes that end: kill -9 of one, of a majority, of all; storms; clean restarts; lost disks.

Unlike kill_storm.py the history of every operation is judged, and clients share keys.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "kill-one", "kill-majority", "kill-all", "restart-storm", "clean-restart",
    "wiped-disk",
)  # fmt: skip
