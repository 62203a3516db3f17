"""raftkv's own client and commands, given one address that looks like a single Redis."""

import json
import subprocess

import pytest

from raftkv import Client
from tests.support.cli.runner import run_command
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import running_raftkv
from tests.support.cluster.stalls import STEADY

pytestmark = pytest.mark.slow

running = shared_cluster(*STEADY, "clients.redis_mode=standalone", upgraded=True)


def command(address, *arguments):
    result = run_command([*arguments, "--nodes", address], env={"RAFTKV_PROFILE": "none"})
    assert result.exit_code == 0, result.output
    return result.stdout


def test_the_commands_reach_every_node(cluster, tmp_path):
    address = cluster.followers()[0].client
    command(address, "set", "greeting", "hello")
    status = command(address, "status")
    assert all(node.client in status for node in cluster.nodes)
    assert len(json.loads(command(address, "top", "--json"))["nodes"]) == 3
    command(address, "export", str(tmp_path / "keys.jsonl"))
    assert "greeting" in (tmp_path / "keys.jsonl").read_text()


def test_the_client_and_the_commands_stay_with_a_resuming_gateway(cluster, tmp_path):
    nodes = ",".join(cluster.addresses)
    arguments = ["--json", "gateway", "--nodes", nodes, "--listen", "127.0.0.1:0"]
    with running_raftkv(*arguments, stdout=subprocess.PIPE) as gateway:
        address = json.loads(gateway.stdout.readline())["url"].removeprefix("redis://")
        with Client(address) as client:
            assert client.incr("visits") == 1
            for _ in range(2):
                client.execute("RAFT", "TRANSFER")
            assert client.incr("visits") == 2
            assert client.addresses == (address,)
        command(address, "backup", "create", str(tmp_path / "backup"))
        assert len(json.loads(command(address, "top", "--json"))["nodes"]) == 3


def test_a_script_sees_one_redis(cluster):
    reply = cluster.followers()[0].call("EVAL", "return redis.call('INFO', 'cluster')", 0)
    assert b"cluster_enabled:0" in reply


def test_a_client_and_a_watch_outlive_their_only_address(cluster):
    leader = cluster.wait_for_leader()
    with (
        Client(leader.client) as client,
        Client(leader.client) as watcher,
        watcher.watch("count") as changes,
    ):
        assert client.incr("count") == 1
        first = next(changes)
        assert set(client.addresses) == set(watcher.addresses) == set(cluster.addresses)
        leader.kill()
        assert client.incr("count") == 2
        assert next(changes).revision > first.revision
