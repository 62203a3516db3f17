"""Prints the INFO fields and metric names of the release in a checkout.

    python -m tests.tools.golden.write_fields CHECKOUT > tests/golden/fields-VERSION.json

Run it at each release; the next one must keep these names, or announce their removal.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path

from tests.support.cluster.processes import RealCluster


def fields(directory: Path, environment: dict[str, str]) -> dict[str, list[str]]:
    """Return the names reported by a leader that has a little data, an index and one follower."""
    with RealCluster(directory, size=2) as cluster:
        for node in cluster.nodes:
            node.environment = environment
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        leader.call("SET", "k", "v", "EX", 1000)
        leader.call("GET", "k")
        leader.call("FT.CREATE", "i", "SCHEMA", "t", "TAG")
        leader.call("FT.SEARCH", "i", "*")
        metrics = leader.http("/metrics")[1].splitlines()
        status = json.loads(leader.http("/api/status")[1])
        return {
            "INFO": sorted(leader.info("everything")),
            "RAFT STATUS": sorted(leader.status() or {}),
            "CLIENT LIST": sorted(
                {word.split("=")[0] for word in leader.call("CLIENT", "LIST").decode().split()}
            ),
            "FT.INFO": sorted(name.decode() for name in leader.call("FT.INFO", "i")[::2]),
            "metrics": sorted({line.split()[2] for line in metrics if line.startswith("# TYPE")}),
            "api/status": sorted(status),
        }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        found = fields(Path(place), {"PYTHONPATH": sys.argv[1]})
    print(json.dumps(found, indent=1))
