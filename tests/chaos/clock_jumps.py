#!/usr/bin/env python3
"""Makes clocks jump: the wall clock by up to a day, the boot clock forward by up to an hour.

The nodes run with a substitute clock. Keys without a TTL must be unaffected, and the cluster must
recover when a jump makes the election timeout expire.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "wall-clock-jump", "suspended")
