#!/usr/bin/env python3
"""Stops and continues processes (SIGSTOP, SIGCONT), the leader above all.

Reads are sent to the paused leader over connections it had before, at once and again
just before it wakes, when others have long written. It must not answer them with what
was true when it fell asleep: the reads are part of the judged history.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "pause-leader", "pause-some", "suspended")
