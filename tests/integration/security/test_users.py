"""Rights are the same on every node, at once, and through the loss of the leader."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import pytest

from raftkv import Client
from raftkv.errors import CommandError
from tests.support.cluster.gateways import serving
from tests.support.cluster.processes import ClusterNode, RealCluster, run_raftkv
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import ReplyError, Wire, encode

ROUNDS = 12
KILLS = 3
NO_SET = "NOPERM this user has no permissions to run the 'set' command"


def log_in(node: ClusterNode) -> Wire:
    wire = Wire(node.client)
    assert wire.call("AUTH", "ann", "pw") == b"OK"
    return wire


def tried(wire: Wire, value: str) -> Any:
    """Send a write; None where its node is gone."""
    try:
        return wire.call("SET", "key", value)
    except OSError:
        return None


@pytest.mark.slow
def test_an_acl_change_is_enforced_on_all_nodes_once_acknowledged(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=("writes.on_follower=proxy",)) as cluster:
        cluster.start_upgraded()
        first = cluster.nodes[0]
        assert first.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all") == b"OK"
        wires = {node.id: log_in(node) for node in cluster.nodes}
        for number in range(ROUNDS):
            admin = cluster.nodes[number % 3]
            assert admin.call("ACL", "SETUSER", "ann", "+set") == b"OK"
            assert wires[admin.id].call("SET", "key", "allowed") == b"OK"
            assert admin.call("ACL", "SETUSER", "ann", "-set") == b"OK"
            for wire in wires.values():
                assert str(tried(wire, "forbidden")) == NO_SET
        for _ in range(KILLS):
            leader = cluster.wait_for_leader()
            others = cluster.others(leader)
            assert others[0].call("ACL", "SETUSER", "ann", "+set") == b"OK"
            assert others[0].call("ACL", "SETUSER", "ann", "-set") == b"OK"
            leader.kill()
            for node in (*others, *others):
                reply = tried(wires[node.id], "forbidden")
                assert isinstance(reply, ReplyError), reply
            cluster.wait_for_leader(other_than=leader)
            leader.start()
            cluster.wait_until_caught_up(leader)
            for wire in wires.values():
                wire.close()
            wires = {node.id: log_in(node) for node in cluster.nodes}
        assert first.call("GET", "key") == b"allowed"
        assert first.call("ACL", "SETUSER", "default", ">first") == b"OK"
        for node in cluster.nodes:
            assert str(node.call("GET", "key")) == "NOAUTH Authentication required."
            assert wires[node.id].call("GET", "key") == b"allowed"
        for wire in wires.values():
            wire.close()
        assert "pw" not in cluster.nodes[0].log_text().split()


@pytest.mark.slow
def test_our_tools_and_the_library_log_in(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start_upgraded()
        cluster.wait_until_converged()
        nodes = ",".join(node.client for node in cluster.nodes)
        leader = cluster.wait_for_leader()
        assert leader.call("ACL", "SETUSER", "default", ">p,w@") == b"OK"
        (tmp_path / "password").write_text("p,w@\n")
        known = ("--nodes", nodes, "--password-file", str(tmp_path / "password"))
        assert run_raftkv("set", "a", "1", *known, directory=tmp_path).returncode == 0
        refused = run_raftkv("get", "a", "--nodes", nodes, directory=tmp_path)
        assert refused.returncode == 1
        assert "NOAUTH" in refused.stderr
        status = run_raftkv("status", *known, directory=tmp_path)
        assert status.returncode == 0
        assert status.stdout.count("follower") == 2
        load = ("bench", "set", "--clients", "2", "--duration", "0.2", *known)
        assert run_raftkv(*load, directory=tmp_path).returncode == 0
        with Client(f"redis://:p%2Cw%40@{leader.client}") as client:
            assert client.get("a") == b"1"
            assert client.incr("n") == 1
            with client.watch("a") as watch:
                client.set("a", "2")
                change = watch.next_change(timeout_s=10)
                assert change is not None
                assert [event.value for event in change.events] == [b"2"]
        with Client(nodes, password="wrong") as client, pytest.raises(CommandError, match="WRONG"):
            client.set("a", "3")


@pytest.mark.slow
def test_a_new_cluster_with_a_password_is_never_open(tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("first\n")
    password.chmod(0o600)
    overrides = (f"security.password_file={password}", "writes.on_follower=proxy")
    with RealCluster(tmp_path, overrides=overrides) as cluster:
        first, *others = cluster.nodes

        def answer(node: ClusterNode, *login: str) -> str:
            try:
                with Wire(node.client) as wire:
                    if login and (refused := wire.call("AUTH", *login)) != b"OK":
                        return str(refused)
                    return str(wire.call("SET", "a", "1"))
            except OSError:
                return ""

        first.spawn()
        assert cluster.wait_until(lambda: answer(first), "the first answer").startswith("NOAUTH")
        for node in others:
            node.spawn()
        for node in cluster.nodes:
            cluster.wait_until(lambda node=node: answer(node, "first") == "b'OK'", "a write")
            assert answer(node).startswith("NOAUTH")
        with Wire(first.client) as wire:
            assert wire.call("AUTH", "first") == b"OK"
            cluster.wait_until(
                lambda: b"nopass" not in wire.call("ACL", "GETUSER", "default")[1], "the log"
            )
            assert wire.call("ACL", "SETUSER", "default", "resetpass", ">second") == b"OK"
        for node in cluster.nodes:
            node.stop()
        for node in cluster.nodes:
            node.spawn()
        for node in cluster.nodes:
            cluster.wait_until(lambda node=node: answer(node, "second") == "b'OK'", "a write")
            with Wire(node.client) as wire:
                assert str(wire.call("AUTH", "first")).startswith("WRONGPASS")


@pytest.mark.slow
def test_acl_reset_restores_access_with_the_peer_secret(tmp_path: Path) -> None:
    new = tmp_path / "new"
    new.write_text("a new one\n")
    with RealCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        follower = cluster.others(cluster.wait_for_leader())[0]
        with Wire(cluster.wait_for_leader().client) as wire:
            assert wire.call("ACL", "SETUSER", "default", "off") == b"OK"
            assert str(wire.call("GET", "key")).startswith("NOAUTH")
        reset = ("acl", "reset", "--config", str(follower.config), "--password-file", str(new))

        other = tmp_path / "other.secret"
        other.write_text("0" * 64)
        other.chmod(0o600)
        refused = run_raftkv(
            *reset, "--set", f"security.peer_secret_file={other}", directory=tmp_path
        )
        assert refused.returncode == 1
        assert "made from this node's peer secret" in refused.stderr

        done = run_raftkv(*reset, directory=tmp_path)
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout == "default has the new password and full permissions, on all nodes\n"
        for node in cluster.nodes:
            with Wire(node.client) as wire:
                assert wire.call("AUTH", "a new one") == b"OK"
        cluster.wait_until(lambda: "(peer secret)" in follower.log_text(), "a line for the reset")
        (line,) = [line for line in follower.log_text().splitlines() if "(peer secret)" in line]
        assert 'action="ACL SETUSER default reset $(redacted) on ~* &* +@all" result=OK' in line


@pytest.mark.slow
def test_a_flushall_by_a_script_is_logged_by_the_leader(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=("writes.on_follower=proxy",)) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        node = cluster.others(leader)[0]
        assert node.call("EVAL", "return redis.call('FLUSHALL')", 0) == b"OK"
        line = f'user=default client={node.id} name="" action="FLUSHALL (by a script)" result=OK'
        cluster.wait_until(lambda: line in leader.log_text(), "a line for the script")


@pytest.mark.slow
def test_a_disabled_user_is_disconnected_on_every_node_and_gateway(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            RealCluster(tmp_path, overrides=("writes.on_follower=proxy",))
        )
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        assert leader.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "&*", "+@all") == b"OK"
        gateways = [
            stack.enter_context(serving(cluster.addresses, resume=one)) for one in (False, True)
        ]
        wires = []
        for address in (*cluster.addresses, *(gateway.address for gateway, _ in gateways)):
            idle, worker, subscriber = (stack.enter_context(Wire(address)) for _ in "123")
            wires += [idle, worker, subscriber]
            assert [wire.call("AUTH", "ann", "pw") for wire in wires[-3:]] == [b"OK"] * 3
            worker.send(encode("BLPOP", "jobs", 0))
            assert subscriber.call("SUBSCRIBE", "news")[0] == b"subscribe"
        # The sender is a client of the resuming gateway.
        assert wires[-3].call("ACL", "SETUSER", "ann", "off") == b"OK"
        assert leader.call("RPUSH", "jobs", "job") == 1
        for wire in wires:
            with contextlib.suppress(ConnectionError):
                while True:
                    assert isinstance(wire.read(), ReplyError)
        assert leader.call("LLEN", "jobs") == 1
