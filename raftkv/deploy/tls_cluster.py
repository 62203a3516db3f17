"""Writes the files of a new cluster that uses TLS on every port: one directory per machine.

The output directory is also that of the CA (`deploy.ca`), and has the profiles of the operator and
of the gateways.

Invariants: the CA's key is in no machine's directory, and a node's key only in its own. Existing
secrets and an existing CA are kept.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from raftkv.config.writer import quoted
from raftkv.deploy import ca, cluster_files
from raftkv.deploy.cluster_files import HOST_DIRECTORY, PROFILE_NAME, ClusterFiles, RoleCounts


def write_with_tls(
    directory: Path,
    hosts: Sequence[str],
    *,
    cluster: str | None,
    extra_hosts: Sequence[str],
    days: int,
    roles: RoleCounts,
    base_port: int,
    routing: str,
    standalone: bool = False,
    durable_pubsub: bool | None = None,
    overwrite: bool,
) -> ClusterFiles:
    """Like `cluster_files.write_for_hosts`, with certificates for `hosts` and `extra_hosts`.

    Without `cluster`, the name is that of the certificates in the directory, or the default.

    Raises:
        ConfigError: A name or the CA is invalid, or a file exists or cannot be written.
    """
    if cluster is None:
        cluster = ca.cluster_of(directory) or ca.CLUSTER_DEFAULT
    members = cluster_files.host_members(hosts, roles=roles, base_port=base_port)
    homes = [directory / member.id for member in members]
    configs = {
        home / "node.toml": cluster_files.render_host_config(
            member,
            members,
            routing=routing,
            standalone=standalone,
            durable_pubsub=durable_pubsub,
            tls=True,
        )
        + _tls_table(cluster)
        for home, member in zip(homes, members, strict=True)
    }
    profile = cluster_files.render_profile(members, cacert=f"{ca.CA_NAME}.pem")
    texts = {home / PROFILE_NAME: profile for home in (directory, *homes)} | configs
    texts[directory / cluster_files.GATEWAY_PROFILE_NAME] = cluster_files.render_profile(
        members, user=cluster_files.GATEWAY_USER, cacert=f"{ca.CA_NAME}.pem"
    )
    if not overwrite:
        cluster_files.check_absent(texts)
    nodes = [
        ca.for_member(directory, member.id, (host, *extra_hosts))
        for member, host in zip(members, hosts, strict=True)
    ]
    ca.write_certificates(directory, nodes, cluster=cluster, days=days, now=datetime.now(UTC))
    peer_secret = directory / cluster_files.PEER_SECRET_NAME
    password = directory / cluster_files.PASSWORD_NAME
    cluster_files.write_files(texts, peer_secret, password, overwrite=True)
    return ClusterFiles(
        configs=tuple(configs),
        peer_secret=peer_secret,
        members=members,
        used_data_directories=(),
        password=password,
    )


def _tls_table(cluster: str) -> str:
    node = ca.files_of(Path(HOST_DIRECTORY), ca.NODE_NAME)
    authority = ca.files_of(Path(HOST_DIRECTORY), ca.CA_NAME)
    return f"""
[tls]
cert_file = {quoted(node.certificate.as_posix())}
key_file = {quoted(node.key.as_posix())}
ca_file = {quoted(authority.certificate.as_posix())}
cluster_name = {quoted(cluster)}
peers = "required"
admin = "required"  # HTTPS
client_certificates = "off"  # off | optional | required
"""
