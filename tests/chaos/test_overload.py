"""Short runs of the scripts for overload and hanging disks."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.chaos import hanging_disk, overload
from tests.support.programs import report_absence, require_tool

pytestmark = pytest.mark.slow


@pytest.mark.long_except("connections")
@pytest.mark.parametrize("shape", ["connections", "scripts"])
def test_five_times_the_peak_load(shape: str, tmp_path: Path, capsys) -> None:
    code = overload.main(f"--dir {tmp_path} --duration 1.5 --shapes {shape}".split())
    assert code == 0, capsys.readouterr()


def test_a_leader_whose_sync_hangs_hands_over(tmp_path: Path, capsys) -> None:
    code = hanging_disk.main(f"--dir {tmp_path} --duration 2 --faults sync thread-sync".split())
    assert code == 0, capsys.readouterr()


@pytest.mark.long
def test_a_leader_whose_file_system_is_frozen_hands_over(tmp_path: Path, capsys) -> None:
    for tool in ("unshare", "mkfs.ext4", "fsfreeze"):
        require_tool(tool)
    if not os.access("/dev/loop-control", os.W_OK):
        report_absence("a loop device that this user may set up")
    code = hanging_disk.main(f"--dir {tmp_path} --duration 2 --faults frozen".split())
    assert code == 0, capsys.readouterr()
