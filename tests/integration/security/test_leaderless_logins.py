"""Status tools can log in while the majority is down, and applications work once it is back."""

import asyncio
import base64
import json
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import aiohttp
import pytest

from raftkv import Client
from raftkv.cli.target import Access, Target
from raftkv.client.protocol import encode_request
from raftkv.deploy.cluster_files import RoleCounts
from raftkv.errors import CommandError, ConnectFailedError
from tests.support.cli.runner import run_command
from tests.support.cluster import tls
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

# The default of `timing.leader_wait_ms`.
LEADER_WAIT_S = 2.0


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
    with RealCluster(tmp_path, size=2, overrides=("writes.on_follower=proxy",)) as cluster:
        cluster.start_upgraded()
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


async def by_console(node, request):
    async with (
        aiohttp.ClientSession() as session,
        session.ws_connect(f"http://{node.admin}/api/client") as console,
    ):
        await console.send_bytes(encode_request(request))
        return await console.receive_bytes(timeout=20)


def test_a_node_with_a_new_disk_serves_only_status_until_it_knows_the_users(tmp_path):
    change = [b"CONFIG", b"SET", b"slowlog-max-len", b"1"]
    with RealCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        cluster.wait_until_converged()
        assert cluster.wait_for_leader().call("ACL", "SETUSER", "default", ">pw") == b"OK"
        for one in cluster.nodes:
            one.kill()
        node, *others = cluster.nodes
        node.wipe()
        node.start("timing.leader_wait_ms=700")
        with Wire(node.client) as wire:
            assert str(wire.call(*change)).startswith("CLUSTERDOWN")
            assert asyncio.run(by_console(node, change)).startswith(b"-CLUSTERDOWN")
            assert wire.call("RAFT", "READS", "STALE") == b"OK"
            for one in others:
                one.spawn()
            refusal = cluster.wait_until(
                lambda: "CLUSTERDOWN" not in (reply := str(wire.call("GET", "key"))) and reply,
                "the users",
            )
            assert refusal.startswith("NOAUTH")
            assert node.http("/api/status")[0] == 401
            assert wire.call("AUTH", "pw") == b"OK"
            cluster.wait_until(lambda: wire.call(*change) == b"OK", "the login to be confirmed")


def test_a_node_that_holds_logins_for_a_leader_is_not_reported_as_down(tmp_path):
    with RealCluster(tmp_path, size=2, overrides=("writes.on_follower=proxy",)) as cluster:
        cluster.start_upgraded()
        node, other = cluster.nodes
        rules = ("ACL", "SETUSER", "ann", "on", ">pw", "+@all")
        cluster.wait_until(lambda: node.call(*rules) == b"OK", "the user")
        cluster.wait_until_converged()
        other.kill()
        words = ["status", "--json", "--nodes", node.client, "--user", "ann"]
        environment = {"RAFTKV_PROFILE": "none", "RAFTKV_PASSWORD": "pw"}

        def by_command():
            return json.loads(run_command(words, env=environment).stdout)[0]["error"]

        def by_client():
            with Client([node.client], user="ann", password="pw") as client:
                return client.node_status(node.client).error

        def gives_up_early(ask):
            # On a stalled machine the node may really be too slow.
            end_s = time.monotonic() + LEADER_WAIT_S
            return bool(ask()) and time.monotonic() < end_s

        with ThreadPoolExecutor() as threads:
            assert [*threads.map(gives_up_early, (by_command, by_client))] == [False, False]
        cluster.wait_until(lambda: not by_command() and not by_client(), "a status")


def test_the_cli_waits_for_an_election_that_delays_its_login(tmp_path):
    certificates = tls.make_certificates(tmp_path / "certificates")
    (tmp_path / "cluster").mkdir()
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        (node,) = cluster.nodes
        tls.encrypt(cluster, certificates)
        cluster.start_upgraded()
        assert node.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all") == b"OK"
        assert node.call("SET", "key", "value") == b"OK"
        password = Access(user="ann", password="pw")
        with_tls = replace(password, cacert=f"{certificates}/ca.pem")
        plain = Target(addresses=(node.client,), json=False, deadline_s=WAIT_S, access=password)
        targets = [
            plain,
            replace(plain, cluster_id=node.call("HELLO", "CLUSTERID").decode()),
            replace(plain, addresses=(tls.address_of(node),), access=with_tls),
        ]
        node.stop()
        node.start("timing.leader_wait_ms=3000", "timing.election_timeout_ms=[3000, 3500]")

        def get(target):
            with target.open() as client:
                return client.get("key")

        with plain.open() as client, ThreadPoolExecutor() as threads:
            calls = [threads.submit(get, target) for target in targets]
            assert client.node(node.client).ping()
        assert [call.exception() or call.result() for call in calls] == [b"value"] * 3

        # The kernel accepts connections for a frozen node too.
        node.pause()
        with pytest.raises(ConnectFailedError, match="no node answers"):
            get(plain)


def test_a_client_that_fails_fast_gets_the_delayed_refusal_of_a_wrong_password(tmp_path):
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        # Enough failures for the longest delay.
        with ThreadPoolExecutor(10) as threads:
            refusals = threads.map(lambda _: node.call("AUTH", "ann", "wrong"), range(10))
            assert all(str(one).startswith("WRONGPASS") for one in refusals)
        with (
            Client(node.client, user="ann", password="wrong", reach_s_max=2.0) as client,
            pytest.raises(CommandError, match="WRONGPASS"),
        ):
            client.get("key")


@pytest.mark.long  # repeats tests/unit/server/auth/test_provisional.py
def test_every_role_answers_over_tls_and_a_certificate_is_provisional_without_a_leader(tmp_path):
    certificates = tls.make_certificates(tmp_path / "certificates")
    context = tls.client_context(certificates, name=tls.CLIENT)
    overrides = (*PATIENT, "writes.on_follower=proxy")
    (tmp_path / "cluster").mkdir()
    with RealCluster(
        tmp_path / "cluster", size=4, roles=RoleCounts(1, 1), overrides=overrides
    ) as cluster:
        *_, observer, witness = cluster.nodes
        tls.encrypt(cluster, certificates, "tls.client_certificates=optional")
        # Clients verify only the address, which all nodes share.
        witness.overrides += tls.certificate_settings(observer, certificates)
        cluster.start_upgraded()
        rules = ("ACL", "SETUSER", tls.CLIENT, "on", "~*", "+@all")
        cluster.wait_until(lambda: observer.call(*rules) == b"OK", "the user")
        cluster.wait_until(lambda: observer.call("SET", "key", "value") == b"OK", "the key")
        cluster.wait_until_converged()

        def all_report_to(node):
            with Wire(tls.address_of(node), context) as wire:
                reply = wire.call("RAFT", "ON", "*", "RAFT", "TOP")
            return isinstance(reply, list) and [*map(type, reply[1::2])] == [list] * 4

        cluster.wait_until(lambda: all_report_to(observer) and all_report_to(witness), "reports")
        for node, role in ((observer, b"observer"), (witness, b"witness")):
            with Wire(tls.address_of(node), context) as wire:
                fields = wire.call("RAFT", "TOP")
            assert fields[fields.index(b"role") + 1] == role
        for node in cluster.nodes:
            node.kill()
        observer.start()
        with Wire(tls.address_of(observer), context) as wire:
            assert wire.call("ACL", "WHOAMI") == tls.CLIENT.encode()
            assert wire.call("RAFT", "READS", "STALE") == b"OK"
            assert str(wire.call("GET", "key")).startswith("CLUSTERDOWN no leader has confirmed")
            cluster.start()
            cluster.wait_until(lambda: wire.call("GET", "key") == b"value", "the second check")
