"""Nodes that know each other by certificates, and files that change under them."""

from __future__ import annotations

import json
import shutil
import signal
import ssl
import urllib.request
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raftkv.deploy.ca import write_certificates
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import wait_for_log
from tests.support.cluster.tls import (
    address_of,
    certificate_settings,
    client_context,
    encrypt,
    make_certificates,
)
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow


def test_nodes_that_start_on_expired_certificates_need_only_a_renewal(tmp_path: Path) -> None:
    certificates, then = tmp_path / "certificates", datetime.now(UTC) - timedelta(days=2)
    write_certificates(certificates, ["127.0.0.1"] * 3, cluster="test", days=1, now=then)
    with RealCluster(tmp_path, size=2) as cluster:
        first, second = cluster.nodes
        for node in cluster.nodes:
            node.overrides = (*certificate_settings(node, certificates), "tls.peers=required")
        # Its peer's certificate is valid.
        valid = shutil.copytree(certificates, tmp_path / "valid")
        first.overrides += certificate_settings(first, make_certificates(valid))
        first.start()
        second.spawn("listen.client=", f"listen.client_tls={second.client}")
        wait_for_log(second, "INFO started")
        wait_for_log(first, "certificate has expired")
        status, body = second.http("/readyz")
        assert status == 503
        assert "node2.pem has expired" in json.loads(body)["reasons"][0]
        assert first.status()["waiting_for"] == "n2"
        make_certificates(certificates)
        second.signal(signal.SIGHUP)
        cluster.wait_until(lambda: second.http("/readyz")[0] == 200, "n2 is ready")


def test_nodes_know_each_other_by_certificate(tmp_path: Path) -> None:
    certificates = make_certificates(tmp_path / "certificates")
    with RealCluster(tmp_path) as cluster:
        encrypt(cluster, certificates, "tls.peers=required", "tls.admin=required")
        cluster.start()
        leader = cluster.wait_for_leader()
        assert leader.call("SET", "a", "1") == b"OK"
        assert cluster.wait_until_converged()["admitted"] == 1
        with urllib.request.urlopen(
            f"https://{leader.admin}/readyz", context=client_context(certificates), timeout=10
        ) as response:
            assert json.load(response)["ready"]
        with pytest.raises(OSError):
            leader.http("/livez")
        cluster.wait_until(lambda: "this port requires TLS" in leader.log_text(), "HTTP is named")
        assert "unexpected_error" not in "".join(node.log_text() for node in cluster.nodes)

        # n3 has the right secret and CA, and the certificate of n2.
        impostor = cluster["n3"]
        impostor.stop()
        right = impostor.overrides
        impostor.overrides = (*right, *certificate_settings(cluster["n2"], certificates))
        code, said = impostor.run_to_exit()
        assert code == 2
        assert "lacks the subject alternative name URI:raftkv://CLUSTER/n3" in said

        # Another cluster of the same CA.
        other = tmp_path / "other"
        other.mkdir()
        for name in ("ca.pem", "ca-key.pem"):
            (other / name).write_bytes((certificates / name).read_bytes())
            (other / name).chmod(0o600)
        make_certificates(other, cluster="other")
        impostor.overrides = (*right, *certificate_settings(impostor, other))
        impostor.spawn()
        cluster.wait_until(
            lambda: "its certificate is for another node or cluster" in impostor.log_since_start(),
            "the node is told why",
        )
        assert cluster.wait_for_leader().call("RAFT", "STATUS")
        impostor.kill()


def test_a_cluster_gets_tls_node_by_node(tmp_path: Path) -> None:
    certificates = make_certificates(tmp_path / "certificates")
    with RealCluster(tmp_path) as cluster:
        cluster.start()
        for stage in ("optional", "required"):
            encrypt(cluster, certificates, f"tls.peers={stage}")
            for node in cluster.nodes:
                node.stop()
                node.start()
                cluster.wait_until_caught_up(node)
                assert cluster.wait_for_leader().call("SET", stage, node.id) == b"OK"


def served_by(node: ClusterNode, context: ssl.SSLContext) -> int:
    """Return the serial number of the certificate that clients are shown."""
    with Wire(address_of(node), context) as wire:
        certificate = wire.socket.getpeercert()  # type: ignore[attr-defined]
        return int(certificate["serialNumber"], 16)


def test_a_changed_certificate_is_taken_and_a_broken_one_is_not(tmp_path: Path) -> None:
    certificates = make_certificates(tmp_path / "certificates", days=5)
    with RealCluster(tmp_path, size=1) as cluster:
        encrypt(cluster, certificates)
        cluster.start()
        (node,) = cluster.nodes
        status = node.status()
        assert status is not None
        assert status["certificate_warning"] == ""
        context = client_context(certificates)
        first = served_by(node, context)

        key = certificates / "node1-key.pem"
        good = key.read_bytes()
        key.write_bytes((certificates / "node2-key.pem").read_bytes())
        node.signal(1)
        cluster.wait_until(lambda: "credentials_refused" in node.log_text(), "a complaint")
        assert "node1-key.pem is not the key of the certificate in" in node.log_text()
        warned = cluster.wait_until(lambda: (node.status() or {}).get("certificate_warning"), "")
        assert "changed files are not in use: tls.key_file" in warned
        assert served_by(node, context) == first
        metrics = node.http("/metrics")[1]
        assert "raftkv_tls_files_refused 1.0" in metrics

        key.write_bytes(good)
        write_certificates(
            certificates, ["127.0.0.1"], cluster="test", days=365, now=datetime.now(UTC)
        )
        cluster.wait_until(lambda: served_by(node, context) != first, "the new certificate")
        cluster.wait_until(lambda: (node.status() or {}).get("certificate_warning") == "", "peace")
