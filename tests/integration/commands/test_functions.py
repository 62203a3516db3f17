"""Functions of libraries outlive leaders, snapshots and restarts, with redis-py on every node."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import split_address

LIBRARY = """#!lua name=limits
redis.register_function('take', function(keys, arguments)
  if tonumber(redis.call('GET', keys[1]) or 0) >= tonumber(arguments[1]) then return 0 end
  return redis.call('INCR', keys[1])
end)
redis.register_function{function_name='taken', flags={'no-writes'},
  callback=function(keys) return redis.call('GET', keys[1]) end}"""


@pytest.mark.slow
def test_functions_stay_through_the_loss_of_a_leader_and_of_all_nodes(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=(*STEADY, "writes.on_follower=proxy")) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        clients = {
            node: redis.Redis(*split_address(node.client), db=number, socket_timeout=10)
            for number, node in enumerate(cluster.nodes)
        }
        follower = cluster.others(leader)[0]
        assert clients[follower].function_load(LIBRARY) == b"limits"
        for client in clients.values():
            answers = [client.fcall("take", 1, "jobs", 2) for _ in range(3)]
            assert answers == [1, 2, 0]
            assert client.fcall_ro("taken", 1, "jobs") == b"2"
        leader.kill()
        cluster.wait_for_leader(other_than=leader)
        assert clients[follower].fcall("take", 1, "other jobs", 2) == 1
        leader.start()
        cluster.wait_until_caught_up(leader)
        for node in cluster.nodes:
            assert node.call("RAFT", "SNAPSHOT") > 0
        for node in cluster.nodes:
            node.stop()
        for node in cluster.nodes:
            node.spawn()
        cluster.wait_until_settled()
        for client in clients.values():
            assert client.fcall("take", 1, "jobs", 3) == 3
            client.close()
        cluster.wait_until_converged()
