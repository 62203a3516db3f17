"""The releases that later versions must stay compatible with, and their source from git."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.support.repo import GOLDEN, ROOT


class Release(NamedTuple):
    # Empty in the release itself, which cannot know its own id.
    commit: str
    cluster_version: int


# Oldest first.
RELEASES = {
    "0.1.0": Release("789b236", 2),
    "0.2.0": Release("0f19fb9", 3),
    "0.3.0": Release("9d04597", 4),
    "0.4.0": Release("4f08238f", 5),
    "0.5.0": Release("c87894df", 6),
    "0.6.0": Release("72319784", 7),
    "0.7.0": Release("67c2f51f", 8),
    "0.8.0": Release("", 9),
}
# The last commit with cluster version 1. It has no release number, but its data must still open.
FIRST_FORMATS = Release("18492b0", 1)


def commands_of(cluster_version: int) -> set[str]:
    """Return the commands of a version's release, on which a logged ACL DRYRUN depends."""
    lines = (GOLDEN / "kv" / "command-names.txt").read_text(encoding="utf-8").splitlines()
    added = {int(version): names for version, *names in map(str.split, lines)}
    return {name for version in range(2, cluster_version + 1) for name in added[version]}


def check_out(commit: str, directory: Path) -> Path:
    """Write the source of a commit to a directory and return it.

    Raises:
        AssertionError: This repository does not have the commit.
    """
    archive = subprocess.run(
        ["git", "archive", commit, "raftkv"], cwd=ROOT, capture_output=True, check=False
    )
    assert archive.returncode == 0, archive.stderr.decode()
    directory.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    return directory


def source_tree(commit_or_path: str, directory: Path) -> Path:
    """Return a path that has a raftkv package, or else check the commit out to a directory."""
    if (Path(commit_or_path) / "raftkv").is_dir():
        return Path(commit_or_path).resolve()
    return check_out(commit_or_path, directory)
