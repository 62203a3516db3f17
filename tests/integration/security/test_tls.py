"""Clients over TLS, and whoever has no business on such a port."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import uvloop

from raftkv import AsyncClient, Client, ConnectFailedError
from tests.support.cluster.processes import PATIENT, RealCluster, run_raftkv
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.tls import CLIENT, address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import Wire, encode, split_address
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, certificates: Path) -> Iterator[RealCluster]:
    with RealCluster(tmp_path_factory.mktemp("tls"), overrides=PATIENT) as made:
        encrypt(made, certificates, "tls.client_certificates=optional")
        made.start()
        yield made


def test_the_same_keys_are_there_on_both_ports(cluster: RealCluster, certificates: Path) -> None:
    context = client_context(certificates)
    value = bytes(range(256)) * 4096
    for node in cluster.nodes:
        with Wire(address_of(node), context) as wire:
            assert wire.call("RAFT", "ROUTING", "proxy") == b"OK"
            assert wire.call("SET", f"from {node.id}", value) == b"OK"
            assert wire.call("GET", f"from {node.id}") == value
        assert cluster.wait_for_leader().call("GET", f"from {node.id}") == value


def test_redis_cli_connects(cluster: RealCluster, certificates: Path) -> None:
    host, port = split_address(address_of(cluster.followers()[0]))
    command = [require_tool("redis-cli"), "-c", "-h", host, "-p", str(port), "--tls"]
    trusting = [*command, "--cacert", str(certificates / "ca.pem")]
    done = subprocess.run([*trusting, "SET", "a", "1"], capture_output=True, text=True, check=True)
    assert done.stdout == "OK\n"
    refused = subprocess.run([*command, "PING"], capture_output=True, text=True, check=False)
    assert "certificate verify failed" in refused.stderr


def test_redis_py_connects_by_an_address_alone(cluster: RealCluster, certificates: Path) -> None:
    url = f"rediss://{address_of(cluster.followers()[0])}"
    client = redis.RedisCluster.from_url(url, ssl_ca_certs=str(certificates / "ca.pem"))
    try:
        assert client.set("a", "1")
    finally:
        client.close()


def test_our_tools_connect(cluster: RealCluster, certificates: Path, tmp_path: Path) -> None:
    nodes = ",".join(map(address_of, cluster.nodes))
    authority = ("--cacert", str(certificates / "ca.pem"))
    own = ("--cert", f"{certificates}/{CLIENT}.pem", "--key", f"{certificates}/{CLIENT}-key.pem")
    for words, said in (
        (("set", "a", "tools", "--nodes", nodes, *authority, *own), "OK\n"),
        (("--nodes", f"rediss://{nodes}", *authority, "get", "a"), "tools\n"),
    ):
        done = run_raftkv(*words, directory=tmp_path)
        assert (done.stdout, done.stderr) == (said, "")
    load = ("--clients", "3", "--requests", "30", "--json", "--nodes", nodes)
    assert json.loads(run_raftkv("bench", *load, *authority, directory=tmp_path).stdout)[
        "succeeded"
    ]
    distrusting = run_raftkv("get", "a", "--nodes", nodes, "--tls", directory=tmp_path)
    assert distrusting.returncode == 1
    assert "server's certificate is not trusted: " in distrusting.stderr
    missing = run_raftkv("get", "a", "--cacert", "none.pem", directory=tmp_path)
    assert (missing.returncode, "none.pem: No such file" in missing.stderr) == (2, True)


def test_the_python_clients_connect(cluster: RealCluster, certificates: Path) -> None:
    nodes = [f"rediss://{address_of(node)}" for node in cluster.nodes]
    authority = str(certificates / "ca.pem")
    large = bytes(3_000_000)

    async def asynchronous() -> None:
        async with AsyncClient(nodes, cacert=authority) as client:
            watch = await client.watch(prefix="tls:")
            await asyncio.gather(*[client.set(f"tls:{number}", large) for number in range(5)])
            seen: set[bytes] = set()
            while len(seen) < 5:
                seen.update(event.key for event in (await anext(watch)).events)

    asyncio.run(asynchronous())
    with Client(nodes, cacert=authority) as client:
        with client.watch("tls:0") as watch:
            assert client.get("tls:0") == large
            client.set("tls:0", "x")
            assert next(watch).events[0].value == b"x"
        assert client.mget(*[f"tls:{number}" for number in range(1, 5)]) == [large] * 4
        with pytest.raises(ConnectFailedError, match="server does not use TLS on this port"):
            client.node(cluster.nodes[0].client).get("tls:0")


@pytest.mark.parametrize("make_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_closed_client_has_no_socket_left_though_its_node_is_silent(
    cluster: RealCluster, certificates: Path, make_loop
) -> None:
    leader = cluster.wait_for_leader()

    sessions = []

    async def use() -> list[bool]:
        address, authority = f"rediss://{address_of(leader)}", str(certificates / "ca.pem")
        async with AsyncClient(address, cacert=authority) as client:
            await client.incr("closing")
            sessions.append(leader.call("KV", "SESSION", "LIST"))
            connections = client._pool._open.all()
            leader.pause()
        return [connection.closed.done() for connection in connections]

    with asyncio.Runner(loop_factory=make_loop) as runner:
        try:
            assert set(runner.run(use())) == {True}
        finally:
            leader.resume()
    cluster.wait_until(
        lambda: leader.call("KV", "SESSION", "LIST") != sessions[0], "its session is closed"
    )


def test_each_client_is_told_the_ports_that_it_can_use(
    cluster: RealCluster, certificates: Path
) -> None:
    leader = cluster.wait_for_leader()
    follower = cluster.others(leader)[0]
    context = client_context(certificates)
    with Wire(follower.client) as plain, Wire(address_of(follower), context) as encrypted:
        for wire, address in ((plain, lambda node: node.client), (encrypted, address_of)):
            of_leader = address(leader)
            (slots,) = wire.call("CLUSTER", "SLOTS")
            host, port = split_address(of_leader)
            assert slots[2][:2] == [host.encode(), port]
            known = {f"{node[0].decode()}:{node[1]}" for node in slots[2:]}
            assert known == {address(node) for node in cluster.nodes}
            for node in cluster.nodes:
                assert address(node) in wire.call("CLUSTER", "NODES").decode()
            found = wire.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "raftkv")
            assert found == [host.encode(), b"%d" % port]
            status = wire.call("RAFT", "STATUS")
            assert status[status.index(b"raft_leader_addr") + 1] == of_leader.encode()
            assert wire.call("ROLE")[1:3] == [host.encode(), port]
            # Last: while the leader is new, a redirected client is closed soon.
            assert str(wire.call("SET", "a", "1")).endswith(of_leader)


def test_a_follower_proxies_tls_clients_if_the_leader_has_no_tls_port(
    tmp_path: Path, certificates: Path
) -> None:
    """As while a cluster gets TLS node by node, and later loses its port without."""
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        node = cluster.others(leader)[0]
        encrypt(cluster, certificates)
        node.stop()
        node.start()
        cluster.wait_until_caught_up(node)
        context = client_context(certificates)
        with Wire(address_of(node), context) as wire:
            assert wire.call("SET", "a", "1") == b"OK"
            assert wire.call("GET", "a") == b"1"
            (slots,) = wire.call("CLUSTER", "SLOTS")
            assert [place[1] for place in slots[2:]] == [split_address(address_of(node))[1]]


def test_a_cluster_works_with_only_tls_ports(tmp_path: Path, certificates: Path) -> None:
    with RealCluster(tmp_path) as cluster:
        encrypt(cluster, certificates, "tls.client_certificates=required", "tls.peers=required")
        for node in cluster.nodes:
            # The address that the members know is the one with TLS.
            node.overrides += ("listen.client=", f"listen.client_tls={node.client}")
            node.spawn()
        files = {
            "cacert": str(certificates / "ca.pem"),
            "cert": str(certificates / f"{CLIENT}.pem"),
            "key": str(certificates / f"{CLIENT}-key.pem"),
        }
        with Client(cluster.addresses, deadline_s=60.0, **files) as client:
            assert client.set("a", "1")
            leader = next(node for node in cluster.nodes if node.client == client.leader)
            leader.kill()
            assert client.incr("a") == 2
            assert {bool(status.error) for status in client.status()} == {True, False}
            assert client.execute("ACL", "SETUSER", "default", "off") == b"OK"
        # Its owner gets in again by what the node has: secret, certificate and key.
        node, password = cluster.others(leader)[0], tmp_path / "password"
        password.write_text("new")
        settings = [word for one in node.overrides for word in ("--set", one)]
        done = run_raftkv(
            *("acl", "reset", "--config", str(node.config), "--password-file", str(password)),
            *settings, directory=tmp_path,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        with Client(cluster.addresses, deadline_s=60.0, password="new", **files) as client:
            assert client.get("a") == b"2"
        with Client(cluster.addresses, deadline_s=1.0, cacert=files["cacert"]) as stranger:
            with pytest.raises(ConnectFailedError):
                stranger.get("a")


def test_a_client_that_reads_nothing_is_cut_off(cluster: RealCluster, certificates: Path) -> None:
    leader = cluster.wait_for_leader()
    with Wire(address_of(leader), client_context(certificates)) as wire:
        assert wire.call("SET", "large", bytes(2_000_000)) == b"OK"
        wire.socket.sendall(encode("GET", "large") * 200)
        cluster.wait_until(lambda: "client_too_slow" in leader.log_text(), "it is cut off")
    assert leader.memory_bytes() < 400 << 20


def test_import_reads_from_a_tls_server(
    cluster: RealCluster, certificates: Path, tmp_path: Path
) -> None:
    leader = cluster.wait_for_leader()
    cluster.wait_until_upgraded()
    leader.call("SET", "to copy", "1")
    source = f"rediss://{address_of(leader)}/0?ssl_ca_certs={certificates}/ca.pem"
    done = run_raftkv(
        "import", source, "--into", "5", "--nodes", ",".join(cluster.addresses), directory=tmp_path
    )
    assert done.returncode == 0, done.stderr
    with Client([f"redis://{leader.client}/5"]) as client:
        assert client.get("to copy") == b"1"


def test_a_client_may_show_a_certificate_but_no_other_one(
    cluster: RealCluster, certificates: Path, tmp_path: Path
) -> None:
    address = address_of(cluster.nodes[0])
    with Wire(address, client_context(certificates, name=CLIENT)) as wire:
        assert wire.call("PING") == b"PONG"
    stranger = client_context(certificates)
    others = make_certificates(tmp_path)
    stranger.load_cert_chain(others / f"{CLIENT}.pem", others / f"{CLIENT}-key.pem")
    with pytest.raises(OSError), Wire(address, stranger) as wire:
        wire.call("PING")


def test_removing_a_ca_disconnects_only_its_clients(tmp_path: Path) -> None:
    ours, theirs = (make_certificates(tmp_path / name) for name in ("ours", "theirs"))
    authorities = ours / "ca.pem"
    both = authorities.read_text() + (theirs / "ca.pem").read_text()
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        encrypt(cluster, ours, "tls.client_certificates=required")
        server = authorities.read_text()
        authorities.write_text(both)
        cluster.start()
        address = address_of(cluster.wait_for_leader())
        trusted, withdrawn = client_context(ours, name=CLIENT), client_context(theirs, name=CLIENT)
        withdrawn.load_verify_locations(authorities)
        plain = Wire(cluster.wait_for_leader().client)
        with Wire(address, trusted) as kept, Wire(address, withdrawn) as ended:
            assert kept.call("SET", "a", "1") == ended.call("SET", "a", "1") == b"OK"
            authorities.write_text(server)
            assert ended.read_to_end(60) == b""
            assert kept.call("GET", "a") == plain.call("GET", "a") == b"1"
            with pytest.raises(OSError), Wire(address, withdrawn) as refused:
                refused.call("PING")
        plain.close()


def test_a_tls_mismatch_is_logged_once_per_port(cluster: RealCluster, certificates: Path) -> None:
    node = cluster.nodes[1]
    for _ in range(3):
        with Wire(address_of(node)) as wire, pytest.raises(OSError):
            wire.call("PING")
        with pytest.raises(ssl.SSLError):
            Wire(node.client, client_context(certificates))
    cluster.wait_until(lambda: "tls_on_plain_port" in node.log_text(), "a line in the log")
    log = node.log_text()
    assert log.count("this port requires TLS") == 1
    assert log.count("tls_on_plain_port") == 1


def test_half_open_connections_do_not_block_new_clients(cluster: RealCluster, certificates: Path):
    node = cluster.nodes[2]
    address = split_address(address_of(node))
    silent = [socket.create_connection(address) for _ in range(400)]
    try:
        for one in silent[::2]:
            one.sendall(b"\x16\x03\x01")
        with Wire(address_of(node), client_context(certificates)) as wire:
            assert wire.call("PING") == b"PONG"
    finally:
        for one in silent:
            one.close()
    cluster.wait_until(lambda: int(node.info("clients")["connected_clients"]) < 10, "they are gone")
