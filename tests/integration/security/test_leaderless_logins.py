"""Status tools can log in while the majority is down, and applications work once it is back."""

import base64
import json
import urllib.error
import urllib.request

import pytest

from tests.support.cluster.processes import Cluster
from tests.support.cluster.wire import Wire

pytestmark = [pytest.mark.slow, pytest.mark.long]


def http_status(node, password):
    login = base64.b64encode(f"default:{password}".encode()).decode()
    request = urllib.request.Request(
        f"http://{node.admin}/api/status", headers={"Authorization": f"Basic {login}"}
    )
    try:
        with urllib.request.urlopen(request, timeout=20) as response:
            return json.load(response)["node_id"]
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_a_node_that_restarts_alone_knows_the_last_password_in_its_log(tmp_path):
    with Cluster(tmp_path, size=2, overrides=("writes.on_follower=proxy",)) as cluster:
        cluster.start()
        cluster.wait_until_upgraded()
        node, other = cluster.nodes
        with Wire(node.client) as admin:
            assert admin.call("SET", "key", "value") == b"OK"
            assert admin.call("ACL", "SETUSER", "default", ">old") == b"OK"
            assert admin.call("AUTH", "old") == b"OK"
            # Both voters have this entry, and no later write records that it is committed.
            assert admin.call("ACL", "SETUSER", "default", "resetpass", ">new") == b"OK"
        other.kill()
        node.kill()
        node.spawn()
        cluster.wait_until(lambda: "started" in node.log_since_start(), "the node to start")
        with Wire(node.client) as wire:
            assert str(wire.call("INFO")).startswith("NOAUTH")
            assert str(wire.call("AUTH", "old")).startswith("CLUSTERDOWN invalid username-password")
            assert wire.call("AUTH", "new") == b"OK"
            assert b"raft_leader_id:\r\n" in wire.call("INFO", "raft")
            assert (http_status(node, "old"), http_status(node, "new")) == (401, node.id)
            assert wire.call("RAFT", "READS", "STALE") == b"OK"
            assert str(wire.call("GET", "key")).startswith("CLUSTERDOWN no leader has confirmed")
            other.spawn()
            cluster.wait_until(lambda: wire.call("GET", "key") == b"value", "the second check")
