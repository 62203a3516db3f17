"""`raftkv member add` with a config and a wait, and what an observer and a witness serve."""

import json
import subprocess
from functools import partial

import pytest

from raftkv import Client
from raftkv.testing import LocalCluster
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster, running_raftkv
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow


@pytest.fixture
def alone(tmp_path_factory):
    """One voter, which no election can disturb."""
    directory = tmp_path_factory.mktemp("alone")
    with RealCluster(directory, size=1, overrides=["limits.maxmemory=50mb"]) as cluster:
        cluster.start_upgraded()
        yield cluster


def member(cluster, *words):
    return run_command(["member", *words, "--nodes", cluster.nodes[0].client, "--deadline", "60"])


def test_a_config_that_cannot_be_written_or_is_invalid_adds_no_member(alone, tmp_path):
    add = ("add", "n9", "127.0.0.1:1", "127.0.0.1:2", "--write-config")
    path = tmp_path / "node.toml"
    refused = member(alone, *add, str(path), "--role", "witness")
    assert (refused.exit_code, "form a quorum" in refused.stderr) == (2, True)
    refused = member(alone, *add, str(path), "--set", "listen.admin=127.0.0.1:1")
    assert (refused.exit_code, "is already used" in refused.stderr) == (2, True)
    path.write_text("mine")
    refused = member(alone, *add, str(path))
    assert (refused.exit_code, path.read_text()) == (2, "mine")
    assert "n9" not in member(alone, "list").stdout


def test_a_wait_that_times_out_says_how_to_go_on(alone):
    result = member(
        alone, "add", "n9", "127.0.0.1:1", "127.0.0.1:2", "--write-config", "-", "--promote",
        "--timeout", "0.2",
    )  # fmt: skip
    assert result.exit_code == 1
    assert "promote it later with `raftkv member promote n9`" in result.stderr
    assert result.stdout == member(alone, "config", "n9").stdout
    assert "maxmemory = 52428800" in result.stdout
    assert alone.peer_secret.read_text().strip() not in result.stdout + result.stderr
    assert member(alone, "remove", "n9").exit_code == 0


def test_a_node_joins_in_one_step(alone, tmp_path):
    node = ClusterNode(alone, 2, tmp_path / "n2.toml")
    node.fork_server = 1
    words = ("member", "add", "n2", node.client, node.peer, "--promote", "--json")
    options = ("--write-config", str(node.config), "--nodes", alone.nodes[0].client)
    with running_raftkv(*words, *options, stdout=subprocess.PIPE) as command:
        alone.wait_until(lambda: node.config.exists() and node.config.read_text(), "a config")
        alone.nodes.append(node)
        node.start()
        said = json.loads(command.communicate(timeout=WAIT_S)[0])
    assert (said["promoted"], said["config"]) == (True, node.config.read_text())
    listed = json.loads(member(alone, "list", "--json").stdout)
    assert [(one["id"], one["role"]) for one in listed] == [("n1", "voter"), ("n2", "voter")]


def test_an_observer_and_a_witness_serve_clients_according_to_their_roles(alone):
    with (
        LocalCluster(4, observers=1, witnesses=1, password="first") as cluster,
        Client(cluster.addresses["n1"], password="first", deadline_s=WAIT_S) as client,
    ):
        observer, witness = cluster.addresses["n3"], cluster.addresses["n4"]
        roles = [status.member_role for status in client.status()]
        assert roles == ["voter", "voter", "observer", "witness"]

        with (
            Client(witness, password="first", deadline_s=WAIT_S) as through_witness,
            through_witness.watch("k") as watch,
        ):
            assert client.node(observer).set("k", "v")
            assert watch.next_change(timeout_s=WAIT_S) is not None
            assert through_witness.node(witness).reading("stale").get("k") == b"v"
        for level, bound in (
            ("linearizable", None),
            ("lease", None),
            ("bounded", 9000),
            ("stale", None),
        ):
            view = client.node(observer).reading(level, bound_ms=bound)
            assert alone.wait_until(partial(view.get, "k"), f"a {level} read") == b"v"

        with Wire(observer) as subscriber:
            subscriber.call("AUTH", "first")
            subscriber.call("SUBSCRIBE", "news")
            for name, address in cluster.addresses.items():
                # The count is complete once this node has heard of the subscription.
                publish = client.node(address).publish
                alone.wait_until(partial(publish, "news", name), "the observer is counted")
                while subscriber.read()[2] != name.encode():
                    pass

        client.execute("ACL", "SETUSER", "default", "resetpass", ">second")
        with Wire(witness) as wire:
            assert str(wire.call("AUTH", "first")).startswith("WRONGPASS")
            assert wire.call("AUTH", "second") == b"OK"
