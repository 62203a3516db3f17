"""Mounts a small file system, or skips the test if mounting is not permitted."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.deploy.cluster_files import ALL_VOTERS, RoleCounts
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY


def mount(path: Path, size_bytes: int) -> None:
    path.mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(path)]
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("mount is not installed")
    if result.returncode != 0:
        pytest.skip(f"a small file system cannot be mounted: {result.stderr.strip()}")


@contextlib.contextmanager
def on_small_disks(
    directory: Path, overrides: tuple[str, ...], disk_bytes: int, roles: RoleCounts = ALL_VOTERS
) -> Iterator[RealCluster]:
    with contextlib.ExitStack() as stack:
        cluster = RealCluster(directory, overrides=(*STEADY, *overrides), roles=roles)
        mounted: list[Path] = []
        stack.callback(lambda: [subprocess.run(["umount", str(path)]) for path in mounted])
        stack.enter_context(cluster)
        for node in cluster.nodes:
            mount(node.data_dir, disk_bytes)
            mounted.append(node.data_dir)
        yield cluster


def ballast(node: ClusterNode) -> Path:
    return node.data_dir / "ballast"


def fill_disk(node: ClusterNode) -> None:
    """Take every byte that is left."""
    with ballast(node).open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(b"\1" * 4096)
