"""Runs `tests.support.server.serve` in a subprocess, for clients that need sockets."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.free_ports import free_port
from tests.support.repo import ROOT

WAIT_S = 60.0


@contextmanager
def serving() -> Iterator[str]:
    """Serve one store without consensus; yield its address.

    Its time advances only with commands that go through the log.
    """
    port = free_port()
    program = [sys.executable, "-m", "tests.support.server.serve", str(port)]
    process = subprocess.Popen(program, stdout=subprocess.PIPE, cwd=ROOT)
    try:
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"ready")
        yield f"127.0.0.1:{port}"
    finally:
        process.terminate()
        process.communicate(timeout=WAIT_S)
