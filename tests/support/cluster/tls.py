"""Certificates and TLS listen addresses for test clusters."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path

from raftkv.deploy.ca import write_certificates
from tests.support.cluster.processes import Cluster, ClusterNode
from tests.support.cluster.wire import Wire

# Below the ports of clusters, and above those of labs.
_TLS_STEP = -2600
CLIENT = "ada"


def make_certificates(directory: Path, *, cluster: str = "test", days: int = 365) -> Path:
    """Write a CA and what it signs for three nodes and a client; renews those that exist."""
    write_certificates(
        directory, ["127.0.0.1"] * 3, cluster=cluster, clients=[CLIENT], days=days,
        now=datetime.now(UTC),
    )  # fmt: skip
    return directory


def address_of(node: ClusterNode) -> str:
    """Return where a node listens for clients with TLS."""
    host, _, port = node.client.rpartition(":")
    return f"{host}:{int(port) + _TLS_STEP}"


def certificate_settings(node: ClusterNode, certificates: Path) -> tuple[str, ...]:
    """Return the settings with which a node finds its certificate."""
    name = f"node{node.id.removeprefix('n')}"
    return (
        f"tls.cert_file={certificates / name}.pem",
        f"tls.key_file={certificates / name}-key.pem",
        f"tls.ca_file={certificates}/ca.pem",
    )


def encrypt(cluster: Cluster, certificates: Path, *overrides: str) -> None:
    """Let every node of a cluster that does not run yet listen for clients with TLS."""
    for node in cluster.nodes:
        node.overrides = (
            f"listen.client_tls={address_of(node)}",
            *certificate_settings(node, certificates),
            *overrides,
        )


def client_context(certificates: Path, *, name: str = "") -> ssl.SSLContext:
    """Return what a client needs that trusts the CA, perhaps with a certificate of its own."""
    context = ssl.create_default_context(cafile=certificates / "ca.pem")
    if name:
        context.load_cert_chain(certificates / f"{name}.pem", certificates / f"{name}-key.pem")
    return context


class EncryptedWire(Wire):
    """The same as `Wire`, over TLS."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        super().__init__(address)
        host = address.rpartition(":")[0]
        self.socket = context.wrap_socket(self.socket, server_hostname=host)
