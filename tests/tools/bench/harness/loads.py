"""Runs load generators, and defines the keys that they use."""

from __future__ import annotations

import subprocess
import sys

from tests.support.repo import ROOT

KEYS = 100_000
VALUE_BYTES = 100
TIMEOUT_S = 300
# The key prefix of redis-benchmark; twelve digits follow.
KEY_PREFIX = "key:"


def run_program(
    command: list[str], timeout_s: float = TIMEOUT_S, environment: dict[str, str] | None = None
) -> str:
    """Run a load generator and return its output.

    Raises:
        RuntimeError: The generator failed.
    """
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=timeout_s, check=False, cwd=ROOT,
        stdin=subprocess.DEVNULL, env=environment,
    )  # fmt: skip
    if done.returncode != 0 or not done.stdout.strip():
        raise RuntimeError(f"{command[0]} failed: {done.stdout[-500:]}{done.stderr[-1500:]}")
    return done.stdout


def bench_command(kind: str, address: str, keys: int, options: str) -> list[str]:
    """Return a `raftkv bench` command line for the keys that redis-benchmark uses."""
    return [
        sys.executable, "-m", "raftkv", "bench", kind, "--json", "--nodes", address,
        "--keys", str(keys), "--prefix", KEY_PREFIX, "--value-size", str(VALUE_BYTES),
        *options.split(),
    ]  # fmt: skip
