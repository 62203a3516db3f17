#!/usr/bin/env python3
"""Clocks that jump: the wall clock by up to a day, the boot clock ahead by up to an hour.

Through the clock seam of the node's test entry point. Keys without a deadline must not
care; elections and leaders must survive a clock that says the election timeout passed.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "wall-clock-jump", "suspended")
