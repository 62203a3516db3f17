"""Clients, commands and the gateway between two clusters."""

import asyncio
import json

import pytest

from raftkv import AsyncClient, Client, ConnectFailedError
from raftkv.gateway.server import Gateway
from tests.support.cli.runner import run_command
from tests.support.cluster import tls
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import call
from tests.support.programs import require_release

pytestmark = pytest.mark.slow
APP = {"user": "app", "password": "secret"}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """The only nodes of two clusters. Each has `cluster_id`, and its name in `app:name`."""
    certificates = tls.make_certificates(tmp_path_factory.mktemp("certificates"))
    clusters = {name: RealCluster(tmp_path_factory.mktemp(name), size=1) for name in ("a", "b")}
    with clusters["a"], clusters["b"]:
        for name, cluster in clusters.items():
            tls.encrypt(cluster, certificates)
            cluster.start()
            node = cluster["n1"]
            node.cacert = str(certificates / "ca.pem")
            node.cluster_id = json.loads(node.http("/api/status")[1])["configuration"]["cluster_id"]
            node.call("SET", "app:name", name)
            rules = "on >secret ~app:* +@all -@admin -@dangerous"
            node.call("ACL", "SETUSER", "app", *rules.split())
        yield {name: cluster["n1"] for name, cluster in clusters.items()}


def test_a_restricted_client_finds_its_cluster_among_others(nodes):
    name = "b"
    addresses = [tls.address_of(node) for node in nodes.values()]
    options = {**APP, "cluster_id": nodes[name].cluster_id, "cacert": nodes[name].cacert}

    async def read():
        async with AsyncClient(addresses, **options) as client:
            return await client.get("app:name")

    for _ in range(4):
        assert asyncio.run(read()) == name.encode()
        with Client(addresses, **options) as client, client.watch("app:seen") as watch:
            client.set("app:seen", name)
            assert watch.next_change(timeout_s=30).events[0].value == name.encode()


def test_another_cluster_gets_no_request(nodes):
    other, pin = nodes["b"], nodes["a"].cluster_id
    with Client(other.client, cluster_id=pin, reach_s_max=0.1, **APP) as client:
        for attempt in (
            lambda: client.set("app:wrong", 1),
            lambda: client.node(other.client).ping(),
            lambda: client.watch("app:name", from_revision=1),
        ):
            with pytest.raises(ConnectFailedError, match=f"not to the pinned {pin}"):
                attempt()
    assert other.call("EXISTS", "app:wrong") == 0


def test_no_command_of_a_pinned_profile_reaches_another_cluster(nodes, tmp_path):
    a, b, profile = nodes["a"], nodes["b"], tmp_path / "profile.toml"
    profile.write_text(f'nodes = ["{b.client}"]\ncluster_id = "{a.cluster_id}"\n')
    before = b.status()["revision"]
    for line in ("set k v", "health", "status", "top --once", "bench", f"pin {profile}"):
        result = run_command([*line.split(), "--profile", str(profile), "--deadline", "0.5"])
        assert result.exit_code == 1, line
        assert a.cluster_id in result.output
        assert b.cluster_id in result.output
    assert b.status()["revision"] == before
    repin = ["pin", "--replace", str(profile), "--profile", str(profile)]
    assert "neither restored nor recovered" in run_command(repin).stderr
    assert run_command([*repin, "--cluster-id", nodes["b"].cluster_id]).exit_code == 0
    assert run_command(["bench", "--duration", "0.1", "--profile", str(profile)]).exit_code == 0


def test_tools_name_both_clusters(nodes):
    a, other = nodes["a"], nodes["b"]
    for line, code in (("health", 1), ("status", 0), ("top --once", 1), (f"pin {a.config}", 1)):
        result = run_command([*line.split(), "--nodes", f"{a.client},{other.client}"])
        assert (result.exit_code, "belong to 2 clusters" in result.output) == (code, True), line
        assert f"{a.cluster_id} at {a.client}" in result.output
    with Client([a.client, nodes["b"].client]) as client:
        assert len(client.status()) == 2


def test_a_file_is_not_pinned_to_a_cluster_that_it_does_not_describe(nodes):
    result = run_command(["pin", str(nodes["a"].config), "--nodes", nodes["b"].client])
    assert (result.exit_code, "cluster_id" in nodes["a"].config.read_text()) == (1, False)


def test_the_gateway_relays_only_to_its_cluster_and_does_not_guess(nodes):
    async def read(names, **options):
        async with Gateway([nodes[name].client for name in names], **options) as gateway:
            return await asyncio.to_thread(call, gateway.address, "GET", "app:name")

    for name, node in nodes.items():
        assert asyncio.run(read(nodes, cluster_id=node.cluster_id)) == name.encode()
    pin = nodes["a"].cluster_id
    assert pin in str(asyncio.run(read(["b"], cluster_id=pin, hold_s=0.5)))
    assert "belong to 2 clusters" in str(asyncio.run(read(["a", "b"], hold_s=0.5)))


def test_a_half_finished_upgrade_is_one_cluster_with_a_warning(tmp_path):
    source = require_release("0.7.0", tmp_path / "source")
    with RealCluster(tmp_path, size=2) as cluster:
        cluster["n2"].environment = {"PYTHONPATH": str(source)}
        cluster.start()
        cluster.wait_until_converged()
        health = ["health", "--nodes", ",".join(cluster.addresses)]
        assert run_command(health).exit_code == 0
        result = run_command([*health, "--strict"])
        assert (result.exit_code, "0.7.0 on n2" in result.stdout) == (1, True)
        cluster.make_leader(cluster["n1"])
        with Client(cluster.addresses, deadline_s=60) as client:
            client.execute("ACL", "SETUSER", "default", "-info")
        cluster.wait_until_converged()
        assert "it waits for n2" in run_command([*health, "--strict"]).stdout
