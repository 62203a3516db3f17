"""Dashboards made for a release find every field and metric that they read.

Each list was written by its release: `python -m tests.integration.clients.test_old_fields
CHECKOUT`.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.cluster.processes import Cluster

RELEASED = sorted((Path(__file__).parents[2] / "golden").glob("fields-*.json"))


def fields(directory: Path, environment: dict[str, str]) -> dict[str, list[str]]:
    """Return the names that a leader with a little data and one follower shows."""
    with Cluster(directory, size=2) as cluster:
        for node in cluster.nodes:
            node.environment = environment
        cluster.start()
        leader = cluster.wait_until_settled()
        leader.call("SET", "k", "v", "EX", 1000)
        leader.call("GET", "k")
        metrics = leader.http("/metrics")[1].splitlines()
        status = json.loads(leader.http("/api/status")[1])
        return {
            "INFO": sorted(leader.info("everything")),
            "RAFT STATUS": sorted(leader.status() or {}),
            "CLIENT LIST": sorted(
                word.split("=")[0] for word in leader.call("CLIENT", "LIST").decode().split()
            ),
            "metrics": sorted({line.split()[2] for line in metrics if line.startswith("# TYPE")}),
            "api/status": sorted(status),
        }


@pytest.mark.slow
def test_no_field_of_a_release_is_missing(tmp_path: Path) -> None:
    found = fields(tmp_path, {})
    missing = {
        (released.stem, where): sorted(set(names) - set(found[where]))
        for released in RELEASED
        for where, names in json.loads(released.read_text()).items()
    }
    assert missing == {where: [] for where in missing}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        found = fields(Path(place), {"PYTHONPATH": sys.argv[1]})
    print(json.dumps(found, indent=1))
