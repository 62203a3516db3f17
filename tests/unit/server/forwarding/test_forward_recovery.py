"""A follower that takes lost replies from its log gives a client only that client's results."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.chunked_commands import KEPT_MAX
from tests.support.server.harness import Client
from tests.support.server.simulated import ServedCluster
from tests.support.sim.healthy_cluster import followers_of

LIMITS = Limits(batch_bytes_max=4096, append_bytes_max=4096)


@pytest.mark.slow
@pytest.mark.parametrize("count", [KEPT_MAX // 2, KEPT_MAX // 2 + 2, 2 * KEPT_MAX])
@pytest.mark.parametrize("neighbor", ["GETSET card secret", "EVAL return(ARGV[1]) 0 secret"])
def test_a_pipeline_of_chunked_commands_gets_true_replies_if_the_leader_dies(count, neighbor):
    cluster = ServedCluster(limits=LIMITS)
    client, store = cluster.client("follower"), cluster.server("leader").replica.store
    neighbors = [cluster.client("leader") for _ in range(6)]
    cluster.send(client, *[(b"HSET", b"hash", b"%d" % one, bytes(4200)) for one in range(count)])
    end_ms = cluster.sim.world.now_ms + 5000
    while store.held(b"hash") is None:
        assert cluster.sim.world.now_ms < end_ms, "the pipeline has not begun"
        # Their results share log entries with those of the pipeline.
        for idle in [one for one in neighbors if one.connection.pipeline.is_idle][:1]:
            cluster.send(idle, neighbor, neighbor)
        cluster.sim.run(0.2)
    cluster.kill_leader()
    replies = cluster.replies(client)
    (fields,) = cluster.ask(cluster.client("leader"), "HKEYS hash")
    assert sorted(map(int, fields)) == [*range(len(fields))]
    acknowledged = [one for one in replies if not str(one).startswith(("UNKNOWN", "NOTAPPLIED"))]
    assert acknowledged == [1] * min(len(acknowledged), len(fields))


@pytest.mark.slow
def test_requests_that_have_waited_for_a_long_script_are_rerouted_if_the_leader_dies():
    cluster = ServedCluster(limits=LIMITS)
    # Either follower may become the leader.
    servers = [cluster.servers[node.name] for node in followers_of(cluster.sim)]
    clients = [Client(server) for server in servers * 2]
    for node in cluster.sim.nodes.values():
        node.sync_delay_ms = 400
    cluster.ask(clients[0], "SET slow 1")
    text = b"redis.call('SET', 'large', ('x'):rep(1e6)) return redis.call('INCR', 'n')"
    for client in clients:
        cluster.send(client, (b"EVAL", text, b"0") if client is clients[0] else "INCR n")
        cluster.sim.run(50)
    cluster.sim.run(6000)
    assert cluster.server("leader").replica.writes.batches.is_held
    cluster.kill_leader()
    cluster.sim.run(30_000)
    assert {reply for client in clients for reply in cluster.replies(client)} == {1, 2, 3, 4}
