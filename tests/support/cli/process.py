"""Runs the `raftkv` command in a subprocess."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.support.repo import ROOT

WAIT_S = 60.0


def raftkv(*arguments: str, nodes: str = "", timeout_s: float = WAIT_S) -> tuple[int, str, str]:
    """Run one command; return its exit code, stdout and stderr."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "RAFTKV_PROFILE": "none"}
    if nodes:
        environment["RAFTKV_NODES"] = nodes
    result = subprocess.run(
        [sys.executable, "-m", "raftkv", *arguments],
        capture_output=True, text=True, timeout=timeout_s, env=environment, check=False,
    )  # fmt: skip
    return result.returncode, result.stdout, result.stderr
