"""`raftkv.testing.LocalCluster`, used through its URL by a plain client."""

import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from raftkv import Client
from raftkv.deploy.processes import load_record
from raftkv.errors import ConfigError
from raftkv.testing import LocalCluster, LocalClusterError
from tests.support.cli.process import WAIT_S
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow


def eventually(url, *command):
    """Send a command that may be repeated until it succeeds, and return its reply."""
    end_s = time.monotonic() + WAIT_S
    while True:
        try:
            with redis.from_url(url, socket_timeout=2, retry=Retry(ConstantBackoff(0), 0)) as store:
                return store.execute_command(*command)
        except redis.RedisError:
            if time.monotonic() > end_s:
                raise
            time.sleep(0.05)


def processes_of(directory):
    return [load_record(path) for path in directory.glob("*.pid") if path.stem != "lab"]


def test_one_node_is_small_and_leaves_nothing_behind():
    with LocalCluster(nodes=1) as cluster:
        assert eventually(cluster.url, "SET", "a", "1")
        directory, (process,) = cluster.directory, processes_of(cluster.directory)
        assert sum(path.stat().st_size for path in directory.glob("data/n1/wal/*")) < 5_000_000
        with pytest.raises(ValueError, match="must be one of n1, got 'n2'"):
            cluster.kill("n2")
        with pytest.raises(ValueError, match="a node on each side"):
            cluster.partition()
        assert cluster.kill_leader() == "n1"
        with pytest.raises(LocalClusterError, match="1 of 1 nodes must run"):
            cluster.leader()
    assert not directory.exists()
    assert not process.is_alive()
    assert "raftkv-testing" not in [thread.name for thread in threading.enumerate()]
    with pytest.raises(LocalClusterError, match="not running"):
        cluster.leader()


@pytest.mark.parametrize("arguments", [{"nodes": 2}, {"password": ""}, {"password": "a\nb"}])
def test_invalid_arguments_are_refused(arguments):
    with pytest.raises(ValueError, match="must be"):
        LocalCluster(**arguments)


@pytest.mark.parametrize("setting", ["limits.maxmemry=1", "node.data_dir=elsewhere"])
def test_an_invalid_setting_is_named_and_leaves_no_files(setting, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with (
        pytest.raises(ConfigError, match=setting.partition("=")[0]),
        LocalCluster(settings=[setting]),
    ):
        pass
    assert not list(tmp_path.iterdir())


def test_a_node_that_cannot_start_is_reported_with_its_last_words():
    with (
        pytest.raises(LocalClusterError, match=r"n1 exited unexpectedly with code 2: .*absent"),
        LocalCluster(nodes=1, settings=["security.data_key_file=absent"]),
    ):
        pass


def test_the_url_survives_every_fault_and_the_loss_of_each_node():
    with LocalCluster(password="p@ss/w:rd #1") as cluster:
        url = cluster.url
        with (
            pytest.raises(redis.AuthenticationError),
            redis.from_url(f"redis://{url.rpartition('@')[2]}") as anonymous,
        ):
            anonymous.get("a")
        for node in cluster.addresses:
            cluster.kill(node)
            assert eventually(url, "SET", node, "1")
            cluster.restart()

        frozen = cluster.pause()
        assert cluster.leader() != frozen
        assert eventually(url, "SET", "paused", "1")
        cluster.resume()

        (alone,) = cluster.partition()
        assert cluster.leader() != alone
        assert eventually(url, "SET", "partitioned", "1")
        cluster.heal()

        cluster.restart(*cluster.addresses)
        assert eventually(url, "DBSIZE") == 5

        cluster.kill_leader()
        cluster.partition()
        cluster.reset()
        assert cluster.url == url
        assert eventually(url, "DBSIZE") == 0


def test_both_urls_survive_a_failover_while_the_clock_is_frozen(monkeypatch):
    with LocalCluster(password="secret") as cluster:
        with monkeypatch.context() as frozen:
            frozen.setattr(time, "monotonic", lambda: 2e9)  # As freezegun does.
            assert eventually(cluster.url, "PING")
            with redis.from_url(cluster.resuming_url, socket_timeout=WAIT_S) as store:
                store.client_setname("kept")
                assert store.incr("visits") == 1
                with redis.from_url(cluster.resuming_url) as other, other.pubsub() as subscriber:
                    subscriber.subscribe("news")
                    assert subscriber.get_message(timeout=WAIT_S)["type"] == "subscribe"
                    cluster.kill_leader()
                    store.publish("news", "after")
                    assert subscriber.get_message(timeout=WAIT_S)["data"] == b"after"
                assert (store.incr("visits"), store.client_getname()) == (2, "kept")
            with redis.from_url(cluster.url, socket_timeout=WAIT_S) as store:
                assert store.get("visits") == b"2"
            cluster.restart()
        cluster.restart(*cluster.addresses)
        processes = processes_of(cluster.directory)
    assert [process.is_alive() for process in processes] == [False] * 5


def test_the_resuming_url_of_one_node_survives_a_reset_and_a_restart(monkeypatch):
    monkeypatch.setenv("RAFTKV_CACERT", "ignored.pem")
    with LocalCluster(nodes=1) as cluster:
        cluster.kill("n1")
        url = cluster.resuming_url
        cluster.reset()
        with redis.from_url(url, socket_timeout=WAIT_S) as store:
            store.client_setname("kept")
            assert store.config_get("durable-pubsub") == {"durable-pubsub": "yes"}
            assert store.incr("visits") == 1
            cluster.restart("n1")
            assert (store.incr("visits"), store.client_getname()) == (2, "kept")


def test_the_gateway_and_a_python_client_go_on_after_a_reset_that_empties_the_nodes():
    with LocalCluster(witnesses=1) as cluster, Client(cluster.url, deadline_s=WAIT_S) as client:
        for _ in range(2):
            assert client.incr("visits") == 1
            cluster.kill_leader()
            cluster.reset()
        assert client.incr("visits") == 1


def test_reset_removes_whatever_a_test_left():
    with LocalCluster(nodes=1) as cluster, redis.from_url(f"{cluster.url}/3") as store:
        (process,) = processes_of(cluster.directory)
        store.set("a", "1")
        script = store.script_load("return 1")
        store.function_load("#!lua name=one\nredis.register_function('f', function() end)")
        cluster.reset()
        assert process.is_alive()
        assert (store.dbsize(), store.script_exists(script)) == (0, [False])
        assert store.function_list() == []
        for change, question in [
            ("ACL SETUSER default >secret", "ACL LIST"),
            ("ACL SETUSER other on", "ACL LIST"),
            ("CONFIG SET notify-keyspace-events KA", "CONFIG GET notify-keyspace-events"),
            ("KV LEASE GRANT 60000", "KV LEASE LIST"),
            ("RAFT CACHE ADD 0 page: 1048576", "RAFT CACHES"),
        ]:
            before = eventually(cluster.url, *question.split())
            eventually(cluster.url, *change.split())
            cluster.reset()
            assert eventually(cluster.url, *question.split()) == before, change


FORKING_OWNER = """
import os, signal, sys
from raftkv.testing import LocalCluster

with LocalCluster(nodes=1) as cluster:
    if os.fork() == 0:
        signal.alarm(20)
        sys.exit()
    assert os.wait()[1] == 0
    assert cluster.leader() == "n1"
"""


def test_a_forked_child_exits_and_leaves_the_cluster_running():
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-c", FORKING_OWNER], env=environment, check=True, timeout=90)


def test_one_node_takes_the_settings_that_a_config_file_may_have():
    settings = ["limits.batch_bytes_max=4mb", "timing.heartbeat_ms=100"]
    with LocalCluster(nodes=1, settings=settings) as cluster:
        assert eventually(cluster.url, "SET", "a", "1")


OWNER = """
import json, sys
from raftkv.testing import LocalCluster

with LocalCluster() as cluster:
    cluster.resuming_url
    cluster.pause("n2")
    print(json.dumps(str(cluster.directory)), flush=True)
    sys.stdin.read()
"""


def test_nodes_and_gateways_end_with_their_killed_owner_even_if_frozen(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-c", OWNER], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)},
    ) as owner:  # fmt: skip
        directory = Path(json.loads(owner.stdout.readline()))
        processes = processes_of(directory)
        assert [process.is_alive() for process in processes] == [True] * 5
        owner.kill()
        end_s = time.monotonic() + WAIT_S
        while directory.exists() or any(process.is_alive() for process in processes):
            assert time.monotonic() < end_s
            time.sleep(0.05)
