"""`status`, `health` and the errors of other commands, against real nodes in trouble."""

from __future__ import annotations

import json
import signal
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

import raftkv
from raftkv.deploy.ca import write_certificates
from raftkv.system.resolver import HOST_CACHE
from raftkv.types.build import BUILD
from tests.support.cli.runner import run_command
from tests.support.cluster import tls
from tests.support.cluster.processes import RealCluster
from tests.support.tls_server import serving_tls

pytestmark = pytest.mark.slow

MONITOR = ("monitor", "on", ">secret", "+raft|status", "+raft|members", "+info", "+exec")


def run(*words: object, password: str | None = "secret") -> Result:
    return run_command([str(word) for word in words], env={"RAFTKV_PASSWORD": password})


def protect(cluster: RealCluster) -> None:
    """Start the cluster, add users and require a password."""
    cluster.start_upgraded()
    cluster.wait_until_converged()
    with raftkv.Client(cluster.addresses, password="secret", deadline_s=60) as client:
        client.execute("ACL", "SETUSER", *MONITOR)
        client.execute("ACL", "SETUSER", "app", "on", ">secret", "+get", "~*")
        client.execute("ACL", "SETUSER", "default", ">secret")


def test_each_failure_to_reach_a_node_has_its_own_cause(tmp_path: Path) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        ours = tls.make_certificates(tmp_path / "ours")
        theirs = tls.make_certificates(tmp_path / "theirs")
        tls.encrypt(cluster, ours, "tls.client_certificates=required")
        protect(cluster)
        (node,) = cluster.nodes
        secure, ca = tls.address_of(node), ("--cacert", ours / "ca.pem")
        stranger = ("--cert", theirs / "ada.pem", "--key", theirs / "ada-key.pem")

        def expect(cause: str, remedy: str, *words: object, **login: Any) -> None:
            def found() -> bool:
                result = run("status", "--json", "-n", *words, **login)
                (row,) = json.loads(result.stdout)
                return (result.exit_code, row["cause"]) == (1, cause) and remedy in row["remedy"]

            cluster.wait_until(found, cause)

        expect("no_password", "--password-file", node.client, password=None)
        expect("wrong_password", "--password-file", node.client, password="wrong")
        expect("no_permission", "ACL SETUSER", node.client, "--user", "app")
        expect("tls_required", "--cacert", secure)
        expect("no_tls", "listen.client_tls", node.client, *ca)
        expect("unknown_ca", "--cacert", secure, "--tls")
        expect("unknown_ca", "--cacert", secure, "--cacert", theirs / "ca.pem")
        expect("client_certificate_required", "--cert", secure, *ca)
        expect("client_certificate_refused", "--cert", secure, *ca, *stranger)
        for options in ((), ca):
            expect("other_port", "peer port", node.peer, *options)
            expect("http_port", "listen.client", node.admin, *options)
        for words in (("get", "a"), ("backup", "create", tmp_path / "backup"), ("export",)):
            cluster.wait_until(
                lambda words=words: (
                    "--password-file" in run(*words, "-n", node.client, password=None).stderr
                ),
                f"{words[0]} names the remedy",
            )
        node.signal(signal.SIGSTOP)
        expect("no_reply", "paused", node.client, "--deadline", 0.5)
        node.kill()
        expect("refused", "systemctl status", node.client)


@pytest.mark.parametrize(
    ("host", "age_days", "cause"),
    [
        ("other.invalid", 0, "wrong_host_name"),
        ("127.0.0.1", 30, "certificate_expired"),
        ("127.0.0.1", -30, "certificate_not_yet_valid"),
    ],
)
def test_status_names_the_cause_of_a_certificate_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, age_days: int, cause: str
) -> None:
    loopback = socket.getaddrinfo("127.0.0.1", None, type=socket.SOCK_STREAM)
    monkeypatch.setattr(HOST_CACHE, "resolve", lambda *_, **__: loopback)
    issued = datetime.now(UTC) - timedelta(days=age_days)
    write_certificates(tmp_path, ["127.0.0.1"], cluster="test", clients=[], days=7, now=issued)
    with serving_tls(tmp_path / "node1.pem", tmp_path / "node1-key.pem") as port:
        address = f"{host}:{port}"
        result = run("status", "--json", "-n", address, "--cacert", tmp_path / "ca.pem")
    assert [row["cause"] for row in json.loads(result.stdout)] == [cause]


def test_status_and_health_follow_a_cluster_with_a_password_into_an_outage(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=["limits.maxmemory=2000000"]) as cluster:
        protect(cluster)
        nodes = ("--nodes", ",".join(cluster.addresses))

        def health(code: int, text: str, *words: object) -> None:
            def found() -> bool:
                result = run("health", *nodes, "--user", "monitor", *words)
                return result.exit_code == code and text in result.stdout

            cluster.wait_until(found, f"health exits with {code} and says {text}")

        health(0, '"tested": true', "--strict", "--json")
        with raftkv.Client(cluster.addresses, password="secret", deadline_s=60) as client:
            client.set("large", b"x" * 2_100_000)
            health(1, "takes no writes: maxmemory is reached")
            client.delete("large")
        health(0, "healthy")

        def transferred() -> bool:
            leader = json.loads(run("health", *nodes, "--json").stdout)["leader"]
            return (
                bool(leader) and run("transfer", leader, *nodes).stdout == f"{leader} leads now\n"
            )

        cluster.wait_until(transferred, "a transfer to the leader")
        assert json.loads(run("info", "server", *nodes, "--json").stdout)["raftkv_build"] == BUILD
        survivor, second, third = cluster.nodes
        third.kill()
        health(0, "degraded")
        health(1, "n3: connection refused", "--strict")
        # Its links stay open, so only the test write shows at once that the majority is gone.
        second.signal(signal.SIGSTOP)
        assert run("health", *nodes, "--deadline", 2).exit_code == 1
        second.kill()
        # After a restart, a node is as cut off as after ten seconds without a leader.
        survivor.kill()
        survivor.spawn()

        def shown() -> bool:
            result = run("status", *nodes)
            return result.exit_code == 0 and "Bring back n2 or n3" in result.stdout

        cluster.wait_until(shown, "the survivor's status")
        rows = json.loads(run("status", *nodes, "--json").stdout)
        assert [(row["member"], row["cause"], row["version"]) for row in rows] == [
            ("n1", None, raftkv.__version__), ("n2", "refused", None), ("n3", "refused", None),
        ]  # fmt: skip
        assert rows[0]["fields"]["build"] == BUILD
        cluster.wait_until(lambda: f"build={BUILD}" in survivor.log_since_start(), "the log line")
        health(1, "takes no writes: no leader; 1 of 3 nodes answer")
        cluster.wait_until(lambda: "n1 has no leader" in run("ping", *nodes).stderr, "a warning")
        second.spawn()
        health(0, "degraded")
