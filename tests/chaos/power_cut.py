#!/usr/bin/env python3
"""The power goes: what was not synced is not in the files any more.

The disk seam of the node's test entry point keeps beside the data directory what was
synced, file contents and names apart. After the kill that takes the directory's place;
in half of the cuts any sectors of unsynced writes are left, torn. One node, or all at
once: no acknowledged write may be missing.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "power-cut-one", "power-cut-all")
