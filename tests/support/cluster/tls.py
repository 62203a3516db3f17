"""Certificates and TLS listen addresses for test clusters."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path

from raftkv.deploy.ca import write_certificates
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.free_ports import TLS_PORT_STEP

CLIENT = "ada"


def make_certificates(directory: Path, *, cluster: str = "test", days: int = 365) -> Path:
    """Write a CA and certificates for three nodes and a client, renewing existing ones."""
    write_certificates(
        directory, ["127.0.0.1"] * 3, cluster=cluster, clients=[CLIENT], days=days,
        now=datetime.now(UTC),
    )  # fmt: skip
    return directory


def address_of(node: ClusterNode) -> str:
    """Return a node's TLS address for clients."""
    host, _, port = node.client.rpartition(":")
    return f"{host}:{int(port) + TLS_PORT_STEP}"


def certificate_settings(node: ClusterNode, certificates: Path) -> tuple[str, ...]:
    """Return the settings that point a node to its certificate."""
    name = f"node{node.id.removeprefix('n')}"
    return (
        f"tls.cert_file={certificates / name}.pem",
        f"tls.key_file={certificates / name}-key.pem",
        f"tls.ca_file={certificates}/ca.pem",
    )


def encrypt(cluster: RealCluster, certificates: Path, *overrides: str) -> None:
    """Enable TLS for clients on every node of a cluster that has not started."""
    for node in cluster.nodes:
        node.overrides = (
            f"listen.client_tls={address_of(node)}",
            *certificate_settings(node, certificates),
            *overrides,
        )


def client_context(certificates: Path, *, name: str = "") -> ssl.SSLContext:
    """Return a client context that trusts the CA, optionally with a client certificate."""
    context = ssl.create_default_context(cafile=certificates / "ca.pem")
    if name:
        context.load_cert_chain(certificates / f"{name}.pem", certificates / f"{name}-key.pem")
    return context
