"""A signal handler that uses the client that it interrupts, or raises, stops nothing for ever."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.repo import ROOT
from tests.support.server.serving import serving

WAIT_S = 120.0


@pytest.mark.slow
@pytest.mark.long_except("1-*")
@pytest.mark.parametrize("handler", ["calls", "raises"])
@pytest.mark.parametrize("seconds", [1, 3])
def test_a_signal_handler_may_do_anything(handler: str, seconds: int) -> None:
    with serving() as address:
        program = [sys.executable, "-m", "tests.support.client.interrupted"]
        done = subprocess.run(
            [*program, address, handler, str(seconds)],
            cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
    assert done.returncode == 0, done.stderr[-3000:]
