"""Locates the external programs that some tests need: redis-server, redis-cli, node.

A test is skipped if its program is missing, so the suite runs with Python alone. In CI that is a
failure; see `selection`.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

import pytest

from tests.support.loopback import loopback_address
from tests.support.releases import RELEASES, check_out
from tests.support.repo import ROOT

PYTHON_OF_SEARCH_APPS = os.environ.get("PYTHON_OF_SEARCH_APPS", sys.executable)
# Keeps LangGraph from sending traces to a developer's account. It overrides the similar variables.
NO_TRACING = {"LANGSMITH_TRACING_V2": "false"}

# The reason for a skip, by the variable that holds the path of a server.
MISSING_SERVERS = {
    variable: f"{variable} does not name a {server}"
    for variable, server in (
        ("REDIS_7_4_OF_TESTS", "redis-server 7.4"),
        ("REDIS_8_OF_TESTS", "redis-server 8.8"),
        ("VALKEY_OF_TESTS", "valkey-server 9.1"),
        ("SEAWEEDFS_OF_TESTS", "weed 4.18"),
        ("HELM_OF_TESTS", "helm 4.2"),
        ("GITEA_OF_TESTS", "gitea 1.25"),
        ("KUBERNETES_OF_TESTS", "directory in which to build Kubernetes"),
    )
}


def require_tool(name: str) -> str:
    """Return the path of a program, or skip the test."""
    path = shutil.which(name)
    if path is None:
        report_absence(name)
    return path


def require_redis_7_4() -> str:
    return _require_server("REDIS_7_4_OF_TESTS")


def require_redis_8() -> str:
    return _require_server("REDIS_8_OF_TESTS")


def require_valkey() -> str:
    return _require_server("VALKEY_OF_TESTS")


def require_seaweedfs() -> str:
    return _require_server("SEAWEEDFS_OF_TESTS")


def require_helm() -> str:
    return _require_server("HELM_OF_TESTS")


def require_gitea() -> str:
    return _require_server("GITEA_OF_TESTS")


def _require_server(variable: str) -> str:
    """Return the path in an environment variable, or skip the test."""
    path = os.environ.get(variable)
    if not path:
        pytest.skip(MISSING_SERVERS[variable])
    assert shutil.which(path), f"{variable} must name a program, not {path!r}"
    return path


def require_loopback_address(number: int) -> str:
    """Return `loopback_address(number)`, or skip the test if this system lacks that address."""
    address = loopback_address(number)
    try:
        socket.create_server((address, 0)).close()
    except OSError:
        pytest.skip(f'{address} needs an alias; see "Loopback addresses" in docs/contributing.md')
    return address


def require_commit(commit: str) -> None:
    """Skip the test unless git has the commit; shallow clones and the sdist do not."""
    command = [require_tool("git"), "cat-file", "-e", f"{commit}^{{commit}}"]
    if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        pytest.skip(f"this copy of the repository lacks commit {commit}")


def require_release(version: str, directory: Path) -> Path:
    """Write the source of a release to a directory and return it, or skip the test."""
    commit = RELEASES[version].commit
    require_commit(commit)
    return check_out(commit, directory)


def require_node_package(name: str) -> None:
    """Skip the test unless Node.js and this package are installed."""
    if not has_node_package(name):
        report_absence(name)


def require_application(name: str, python: str = "") -> None:
    """Skip the test unless `python`, by default `PYTHON_OF_APPS`, can import this module."""
    command = [python or os.environ.get("PYTHON_OF_APPS", sys.executable), "-c", f"import {name}"]
    if subprocess.run(command, capture_output=True, check=False).returncode != 0:
        report_absence(name)


def report_absence(name: str) -> NoReturn:
    """Skip the test because something is not installed."""
    pytest.skip(f"{name} is not installed")


def node_path() -> dict[str, str]:
    """Return the variable that lets Node.js find the packages in `NODE_MODULES_OF_TESTS`."""
    modules = os.environ.get("NODE_MODULES_OF_TESTS")
    return {"NODE_PATH": modules} if modules else {}


def has_node_package(name: str) -> bool:
    """Whether Node.js and one of its packages are installed."""
    node = shutil.which("node")
    if node is None:
        return False
    found = subprocess.run(
        [node, "-e", f"require.resolve('{name}')"], cwd=Path(__file__).parent,
        env={**os.environ, **node_path()}, capture_output=True, check=False,
    )  # fmt: skip
    return found.returncode == 0
