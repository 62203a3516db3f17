#!/usr/bin/env python3
"""The members of the cluster change: demoted, promoted, removed, added; leadership handed over.

A removed node ends with 7, loses its disk, and comes back as a new one. In between nodes
are killed and lose their disks, and links are cut.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "transfer-leadership", "demoted-member", "removed-member", "kill-one", "wiped-disk",
    "leader-alone",
)  # fmt: skip
