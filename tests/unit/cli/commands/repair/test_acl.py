"""The parts of `raftkv acl reset` that need no node."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.deploy.cluster_files import write_cluster
from tests.support.cli.runner import Run
from tests.support.free_ports import free_port


@pytest.fixture
def reset(tmp_path: Path) -> tuple[str, ...]:
    """The command for a node that does not run."""
    files = write_cluster(tmp_path, nodes=1, working_directory=tmp_path)
    port = free_port()
    settings = (f"listen.client=127.0.0.1:{port}", f"security.peer_secret_file={files.peer_secret}")
    given = [word for one in settings for word in ("--set", one)]
    return ("acl", "reset", "--config", str(files.configs[0]), *given)


def test_acl_reset_names_each_missing_requirement(run: Run, reset: tuple[str, ...], tmp_path: Path):
    password = tmp_path / "password"
    nobody = run(*reset)
    assert (nobody.exit_code, "with --password-file" in nobody.stderr) == (2, True)
    gone = run(*reset, "--password-file", str(password))
    assert (gone.exit_code, "No such file" in gone.stderr) == (2, True)
    password.write_text("\n")
    empty = run(*reset, "--password-file", str(password))
    assert (empty.exit_code, "must contain a password" in empty.stderr) == (2, True)
    password.write_text("new\n")
    alone = run(*reset, "--password-file", str(password))
    assert (alone.exit_code, "the node must be running" in alone.stderr) == (1, True)


def test_acl_reset_requires_a_peer_secret(run: Run, reset: tuple[str, ...]) -> None:
    refused = run(*reset, "--set", "security.peer_secret_file=")
    assert refused.exit_code == 2
    assert "security.peer_secret_file: is required" in refused.stderr
