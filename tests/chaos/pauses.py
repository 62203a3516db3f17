#!/usr/bin/env python3
"""Pauses and resumes nodes (SIGSTOP, SIGCONT), mostly the leader.

Reads are sent to the paused leader over existing connections: at once, and again just before it
resumes, after a new leader has accepted writes. It must not reply with stale data; these reads are
part of the checked history.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "pause-leader", "pause-some", "suspended")
