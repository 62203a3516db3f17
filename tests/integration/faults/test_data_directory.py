"""Data directories that cannot be: a node says so in a line and ends, before it listens."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.deploy.cluster_files import write_cluster
from tests.support.free_ports import free_base_port
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

DISK_FAILED = 6


@pytest.mark.parametrize("blocked", ["data/n1", "data/n1/wal", "data/n1/identity", "data/n1/lock"])
def test_a_wrong_file_type_in_the_data_directory_exits_6(tmp_path: Path, blocked: str) -> None:
    files = write_cluster(
        tmp_path, base_port=free_base_port(), data_directory=str(tmp_path / "data")
    )
    place = tmp_path / blocked
    place.parent.mkdir(parents=True, exist_ok=True)
    if blocked.endswith(("identity", "lock")):
        place.mkdir()
    else:
        place.write_bytes(b"")
    ended = subprocess.run(
        [sys.executable, "-m", "raftkv", "start", "--config", str(files.configs[0])],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert ended.returncode == DISK_FAILED, ended.stderr
    assert str(place) in ended.stderr
    assert "Traceback" not in ended.stderr
