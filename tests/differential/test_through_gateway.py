"""Runs the other tests of this directory through a gateway, while the node's answers get lost."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.differential import through_gateway
from tests.support.repo import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("redis_server")]
DIRECTORY = Path(__file__).parent
SHORT = "test_transactions.py"
FILES = sorted({path.name for path in DIRECTORY.glob("test_*.py")} - set(through_gateway.LEFT_OUT))
LIMIT_S = 840


def run(name: str, tmp_path: Path, *options: str) -> subprocess.CompletedProcess[str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", through_gateway.__name__, "-qx", "-n0", "-m", "",
         f"--basetemp={tmp_path}", "--drop-seed=4500000", *options, DIRECTORY / name],
        cwd=ROOT, env=kept, capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip


@pytest.mark.parametrize(
    "name", [pytest.param(one, marks=() if one == SHORT else pytest.mark.long) for one in FILES]
)
def test_replies_are_still_those_of_redis(name: str, tmp_path: Path) -> None:
    done = run(name, tmp_path, "--gateway-tls")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
def test_a_plain_gateway_fails_the_comparison(tmp_path: Path) -> None:
    assert "1 failed" in run(SHORT, tmp_path, "--no-resume").stdout
