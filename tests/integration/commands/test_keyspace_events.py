"""Keyspace notifications on real nodes, through a change of leader and restarts."""

from __future__ import annotations

import pytest
import redis

from raftkv.testing import LocalCluster

NAME = "notify-keyspace-events"
RETRIED = (redis.ResponseError, redis.ConnectionError)


def retried(call):
    for _ in range(20):
        try:
            return call()
        except RETRIED as error:
            last = error
    raise last


@pytest.mark.slow
def test_the_setting_holds_on_every_node_and_survives_restarts():
    with LocalCluster(settings=["notifications.keyspace_events=Ex"]) as cluster:
        nodes = [redis.Redis.from_url(f"redis://{one}") for one in cluster.addresses.values()]
        assert retried(lambda: nodes[1].config_set(NAME, "El"))
        assert nodes[1].config_get(NAME) == {NAME: "lE"}
        retried(lambda: nodes[0].execute_command("RAFT", "SNAPSHOT"))
        cluster.kill_leader()
        cluster.restart(*cluster.addresses)
        listeners = [node.pubsub() for node in nodes]
        for listener in listeners:
            retried(lambda listener=listener: listener.psubscribe("__keyevent@0__:*"))
            assert listener.get_message(timeout=30)["type"] == "psubscribe"
        retried(lambda: nodes[2].lpush("jobs", "a"))
        for listener in listeners:
            assert listener.get_message(timeout=30)["channel"] == b"__keyevent@0__:lpush"
        retried(lambda: nodes[0].execute_command("RAFT", "CONFIG", "RESET", NAME))
        retried(lambda: nodes[0].set("session", "x", px=1))
        for listener in listeners:
            while (message := listener.get_message(timeout=30))["data"] != b"session":
                pass
            assert message["channel"] == b"__keyevent@0__:expired"
            listener.close()
        for node in nodes:
            node.close()
