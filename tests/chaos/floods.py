#!/usr/bin/env python3
"""Floods the client and peer ports with connections that idle, or send junk or half a request.

Other clients must still be served.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.trial import run_script

run_script(__doc__, "connection-flood")
