"""A node returns the job of its own worker, although it has lost leadership in the meantime."""

import pytest

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.wire import Wire, encode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

# The return of the last one is logged in chunks.
JOBS = [b"c", b"b", b"a" * 5_000_000]

running = shared_cluster()


@pytest.mark.parametrize("is_replaced", [False, True], ids=["any leader", "another leader"])
def test_a_job_returns_after_an_outage_longer_than_an_election(running, is_replaced):
    running.heal()
    running.wait_until_upgraded()
    leader = running.wait_until_settled()
    followers = running.others(leader)
    leader.call("DEL", "jobs")
    leader.call("RPUSH", "jobs", *JOBS)
    with Wire(leader.client) as worker:
        assert worker.call("PING") == b"PONG"
        for follower in followers:
            follower.pause()
        worker.send(encode("BRPOP", "jobs", 1))
        assert "UNKNOWN" in str(worker.read())
    if is_replaced:
        leader.pause()
    for follower in followers:
        follower.resume()
    if is_replaced:
        wait_until(lambda: any(one.info("replication")["role"] == "master" for one in followers))
        leader.resume()

    def jobs():
        return running.wait_until_settled().call("LRANGE", "jobs", 0, -1)

    wait_until(lambda: len(jobs()) >= len(JOBS), "the return", 15)
    running.wait_until_converged()
    assert jobs() == JOBS
    assert "pop_not_returned" not in leader.log_text()
