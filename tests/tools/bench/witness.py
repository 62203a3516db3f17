"""Measures the peak memory of a witness beside two data nodes with default settings.

python -m tests.tools.bench.witness --megabytes 300
"""

from __future__ import annotations

import argparse
import os
import tempfile
from pathlib import Path

from raftkv import Client
from raftkv.deploy.cluster_files import RoleCounts
from tests.support.cluster.processes import PATIENT, RealCluster

_VALUE_BYTES = 10_000
_VALUES_AT_ONCE = 100
_LIMIT_S = 600.0


def fill(client: Client[bytes], prefix: str, megabytes: int) -> None:
    for block in range(megabytes):
        names = (f"{prefix}:{block}:{number}" for number in range(_VALUES_AT_ONCE))
        client.mset({name: os.urandom(_VALUE_BYTES) for name in names})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="written in each of two phases")
    megabytes = parser.parse_args().megabytes
    with (
        tempfile.TemporaryDirectory() as directory,
        RealCluster(Path(directory), roles=RoleCounts(witnesses=1), overrides=PATIENT) as cluster,
        Client(cluster.addresses, deadline_s=_LIMIT_S) as client,
    ):
        cluster.start()
        witness = cluster["n3"]

        def report(phase: str) -> None:
            disk_bytes = sum(path.stat().st_size for path in witness.data_dir.rglob("*"))
            peak_mb = witness.memory_peak_bytes() / 1e6
            print(f"{phase}: peak {peak_mb:.0f} MB of memory, {disk_bytes / 1e6:.0f} MB of files")
            witness.forget_memory_peak()

        report("empty")
        fill(client, "first", megabytes)
        report(f"{megabytes} MB of data")
        leader = cluster.wait_for_leader()
        (behind,) = cluster.others(leader, witness)
        behind.kill()
        fill(client, "second", megabytes)
        report(f"{megabytes} MB more while a data node is down")
        witness.kill()
        witness.start()
        cluster.wait_until_caught_up(witness)
        report("restarted meanwhile")
        leader.kill()
        behind.spawn()
        cluster.wait_until(lambda: cluster.leader() is behind, "the handover", _LIMIT_S)
        assert client.dbsize() == 2 * megabytes * _VALUES_AT_ONCE
        report("elected, and sending those writes to the data node")


if __name__ == "__main__":
    main()
