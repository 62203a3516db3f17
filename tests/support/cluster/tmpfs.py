"""Mounts a small file system, or skips the test if mounting is not permitted."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest


def mount(path: Path, size_bytes: int) -> None:
    path.mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(path)]
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("mount is not installed")
    if result.returncode != 0:
        pytest.skip(f"a small file system cannot be mounted: {result.stderr.strip()}")
