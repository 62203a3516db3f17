#!/usr/bin/env python3
"""Simulates power cuts on one node or on all; no acknowledged write may be lost.

The nodes run with a substitute disk that keeps a copy of the synced file contents and directory
entries. After the kill, that copy replaces the data directory. In half of the cuts, random sectors
of unsynced writes survive as torn writes.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "power-cut-one", "power-cut-all")
