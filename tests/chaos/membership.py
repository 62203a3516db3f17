#!/usr/bin/env python3
"""Demotes, promotes, removes and adds members, and transfers leadership.

A removed node exits with code 7, is wiped, and joins as a new member. Meanwhile nodes are killed or
wiped, and links are cut.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(
    __doc__, "transfer-leadership", "demoted-member", "removed-member", "kill-one", "wiped-disk",
    "leader-alone",
)  # fmt: skip
