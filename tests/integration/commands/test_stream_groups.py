"""Consumers of a stream live through the death of the leader, and every job is done."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.errors import RaftKvError
from tests.support.cluster.processes import RealCluster

JOBS = 300
CONSUMERS = 3


class Consumer(threading.Thread):
    """Does what it gets, and what it had got when a connection ended."""

    def __init__(self, name: str, addresses: list[str], done: set[bytes]) -> None:
        super().__init__(name=name)
        self.addresses = addresses
        self.done = done
        self.ending = threading.Event()

    def run(self) -> None:
        with Client(self.addresses, deadline_s=30) as client:
            start = "0"
            while not self.ending.is_set():
                try:
                    found = client.execute(
                        "XREADGROUP", "GROUP", "workers", self.name, "COUNT", 5, "BLOCK", 500,
                        "STREAMS", "jobs", start,
                    )  # fmt: skip
                    entries = [entry for entries in dict(found or ()).values() for entry in entries]
                    for id_, fields in entries:
                        self.done.add(fields[1])
                        client.execute("XACK", "jobs", "workers", id_)
                    start = ">" if not entries else start
                except RaftKvError:
                    # It may have got something that did not arrive.
                    start = "0"


@pytest.mark.slow
def test_no_job_is_lost_with_the_leader(tmp_path: Path) -> None:
    done: set[bytes] = set()
    with RealCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        with Client(cluster.addresses, deadline_s=30) as client:
            client.execute("XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM")
            consumers = [Consumer(f"c{n}", cluster.addresses, done) for n in range(CONSUMERS)]
            for consumer in consumers:
                consumer.start()
            try:
                for number in range(JOBS):
                    if number == JOBS // 2:
                        leader = cluster.wait_for_leader()
                        leader.kill()
                    client.execute("XADD", "jobs", "*", "job", number)
                expected = {b"%d" % number for number in range(JOBS)}
                cluster.wait_until(lambda: done >= expected, "every job is done")
                cluster.wait_until(
                    lambda: client.execute("XPENDING", "jobs", "workers")[0] == 0,
                    "everything is acknowledged",
                )
            finally:
                for consumer in consumers:
                    consumer.ending.set()
                for consumer in consumers:
                    consumer.join()
        leader.start()
        cluster.wait_until_converged()
