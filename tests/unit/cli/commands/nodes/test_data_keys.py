from __future__ import annotations

import json
from pathlib import Path

from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.storage.identity import save_identity
from tests.support.cli.runner import Run
from tests.tools.golden import write_storage as golden


def test_a_data_key_can_be_added_rotated_and_disabled(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "data.keys"
    first = run("data-key", "add", str(file))
    assert first.exit_code == 0, first.stderr
    assert "Keep a copy" in first.stdout
    assert file.stat().st_mode & 0o777 == 0o600
    old = load_data_keys(str(file)).newest_id
    assert f"key {old} " in first.stdout
    second = run("data-key", "add", str(file))
    new = load_data_keys(str(file)).newest_id
    assert new != old
    assert f"key {new} " in second.stdout
    assert "Keep a copy" not in second.stdout
    assert run("data-key", "plain", str(file)).exit_code == 0
    assert load_data_keys(str(file)).newest_id == "plain"
    for line in file.read_text().splitlines()[3:]:
        assert line.split()[1] not in first.stdout + second.stdout


def test_a_damaged_key_file_is_reported_and_left_unchanged(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "data.keys"
    file.write_text("no key\n")
    file.chmod(0o600)
    for action in ("add", "plain"):
        result = run("data-key", action, str(file))
        assert result.exit_code == 2
        assert "is damaged in line 1" in result.stderr
        assert file.read_text() == "no key\n"


def test_data_key_used_lists_the_keys_that_the_files_need(run: Run, tmp_path: Path) -> None:
    assert "not a node's data directory" in run("data-key", "used", str(tmp_path)).stderr
    disk = RealDisk(str(tmp_path))
    save_identity(disk, golden.IDENTITY)
    golden.write_wal(disk)
    disk.keys = golden.golden_keys()
    golden.write_snapshot(disk)
    name = golden.KEY.id.hex()
    result = run("data-key", "used", str(tmp_path), "--json")
    assert {key: len(files) for key, files in json.loads(result.stdout).items()} == {
        "plain": 2, name: 1,
    }  # fmt: skip
    lines = run("data-key", "used", str(tmp_path)).stdout.splitlines()
    assert [line.split()[:2] for line in lines[1:]] in (
        [[name, "1"], ["plain", "2"]],
        [["plain", "2"], [name, "1"]],
    )
