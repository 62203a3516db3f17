#!/usr/bin/env python3
"""Floods of connections to client and peer ports: idle, half a request, junk.

The other clients must be served all the same.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "connection-flood")
