"""Real clusters with observers and a witness, while members come and go and disks are lost."""

import contextlib
import os
import random

import pytest

from raftkv import Client
from raftkv.deploy.cluster_files import RoleCounts
from tests.support.chaos.load import Load
from tests.support.chaos.verdict import read_everything
from tests.support.cluster.members import change_until, join, remove
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, RealCluster
from tests.support.cluster.stalls import STEADY, fill_cluster, set_all, wait_for_log
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.free_ports import claim_ports
from tests.support.linearizability.checker import check
from tests.support.linearizability.history import History
from tests.support.threads import Threads

pytestmark = pytest.mark.slow

SETTINGS = (*STEADY, *SMALL_LOG, *SMALL_SEGMENTS)
# Set it higher for a longer run with more load.
SCALE = int(os.environ.get("SCALE_OF_ROLE_TESTS", "1"))


@contextlib.contextmanager
def checked_load(cluster):
    """Run recording clients on all nodes; afterwards read every key and check the history."""
    with Load(cluster.addresses, clients=6, dice=random.Random(1), think_s=0.02 / SCALE) as load:
        yield load
    read_everything(cluster, load)
    result = check(History(operations=tuple(load.recorder.operations), model="store"))
    assert result.is_ok, str(result)
    print(f"{load.acknowledged} acknowledged writes; {str(result).splitlines()[0]}")


def let_writes_pass(cluster, load):
    goal = load.acknowledged + 20 * SCALE
    cluster.wait_until(lambda: load.acknowledged >= goal, "writes are acknowledged")


def test_every_node_is_replaced_under_load(tmp_path):
    spare_port, claim = claim_ports()
    with claim, RealCluster(tmp_path, overrides=SETTINGS) as cluster:
        cluster.start_upgraded()
        first, second, third = cluster.nodes
        kept = fill_cluster(cluster, prefix="kept", count=40, value_bytes=30_000)
        with checked_load(cluster) as load:

            def grow(number, role):
                node = join(cluster, number, role, client_port=spare_port + number - 4)
                load.addresses.append(node.client)
                let_writes_pass(cluster, load)
                return node

            def shrink(node):
                remove(cluster, node)
                let_writes_pass(cluster, load)

            observer = grow(4, "observer")
            grow(5, "voter")
            grow(6, "witness")
            assert cluster.wait_for_leader().info("raft")["raft_quorum"] == "3"
            change_until(
                cluster, first.id, lambda it: it.member_demote(first.id),
                lambda member: member["role"] == "learner",
            )  # fmt: skip
            shrink(first)
            grow(7, "voter")
            shrink(second)
            shrink(third)
            grow(8, "observer")
            shrink(observer)
        cluster.wait_until_converged()
        with Client(cluster.addresses, deadline_s=60) as client:
            roles = {member["id"]: member["role"] for member in client.members()}
            assert roles == {"n5": "voter", "n6": "witness", "n7": "voter", "n8": "observer"}
            assert client.node(cluster["n8"].client).reading("stale").mget(*kept) == [
                *kept.values()
            ]


@contextlib.contextmanager
def stale_reads(node, key):
    """Collect the distinct replies of a node to stale reads, which it proxies if it must."""
    replies = set()

    def read():
        while not threads.ended.wait(0.005):
            with contextlib.suppress(OSError), Wire(node.client, timeout_s=0.2) as wire:
                setup = [("RAFT", "ROUTING", "proxy"), ("RAFT", "READS", "stale")]
                reply = wire.pipeline([*setup, ("GET", key)])[-1]
                replies.add("error" if isinstance(reply, ReplyError) else reply)

    threads = Threads([read])
    with threads:
        yield replies


def test_two_data_nodes_and_a_witness_survive_the_loss_of_any_disk(tmp_path):
    with RealCluster(tmp_path, roles=RoleCounts(witnesses=1), overrides=SETTINGS) as cluster:
        cluster.start_upgraded()
        witness = cluster["n3"]
        set_all(cluster, {"constant": b"value"})
        kept = {}

        def lose_disk(node):
            node.kill()
            node.wipe()

        def bring_back(node):
            node.start()
            cluster.wait_until_caught_up(node)

        with checked_load(cluster) as load, stale_reads(witness, "constant") as replies:
            for turn in range(SCALE):
                for lost in ("leader", "follower", "witness"):
                    leader = cluster.wait_for_leader()
                    (follower,) = cluster.others(leader, witness)
                    victim = {"leader": leader, "follower": follower, "witness": witness}[lost]
                    lose_disk(victim)
                    let_writes_pass(cluster, load)
                    bring_back(victim)
                # Only the leader and the witness get these writes, enough for several snapshots.
                leader = cluster.wait_for_leader()
                (behind,) = cluster.others(leader, witness)
                behind.kill()
                kept |= fill_cluster(cluster, prefix=f"{turn}:", count=60, value_bytes=30_000)
                let_writes_pass(cluster, load)
                lose_disk(leader)
                behind.start()
                assert cluster.wait_for_leader() is behind
                wait_for_log(witness, "role=leader")
                let_writes_pass(cluster, load)
                bring_back(leader)
        assert replies - {"error"} == {b"value"}
        cluster.wait_until_converged()
        with Client(witness.client, deadline_s=60) as client:
            assert client.mget(*kept) == [*kept.values()]
        assert witness.info("memory")["used_memory_dataset"] == "0"
