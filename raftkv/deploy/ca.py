"""Keeps the directory of a cluster's CA: issues and renews node and client certificates.

`ca.pem` and `ca-key.pem` are the CA. A member that is named by its id gets a directory of that
name, with the files called as on its machine. Members that are only numbered get `node1.pem`,
`node1-key.pem` and so on, and a client gets `NAME.pem` and `NAME-key.pem`.

Invariants: an existing CA is kept. No certificate is replaced unless OpenSSL accepts all the new
ones of nodes. Each file is replaced atomically, the key before its certificate; a reader between
the two steps finds a mismatched pair and must retry.
"""

from __future__ import annotations

import ipaddress
import re
import tempfile
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from raftkv.config.addresses import ANY_HOST
from raftkv.config.schema import is_node_id, split_address
from raftkv.deploy.git_ignore import ignore
from raftkv.deploy.signing import KeyPair, create_authority, load_authority
from raftkv.errors import ConfigError
from raftkv.system.file_writing import replace_file
from raftkv.system.text_files import first_not_plain
from raftkv.transport.tls_certificates import NODE_URI, why_untrusted
from raftkv.transport.tls_chain import parse_certificates

CA_NAME = "ca"
NODE_NAME = "node"
CLUSTER_DEFAULT = "raftkv"
_LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """Paths of a certificate and its private key."""

    certificate: Path
    key: Path


class NodeCertificate(NamedTuple):
    """What a node's certificate names, and where it is kept."""

    id: str
    hosts: tuple[str, ...]
    files: CertificateFiles


def files_of(directory: Path, name: str) -> CertificateFiles:
    return CertificateFiles(directory / f"{name}.pem", directory / f"{name}-key.pem")


def for_member(directory: Path, node_id: str, hosts: Sequence[str]) -> NodeCertificate:
    """Describe the certificate of a member that has a directory of its own."""
    return NodeCertificate(node_id, tuple(hosts), files_of(directory / node_id, NODE_NAME))


def for_hosts(directory: Path, hosts: Sequence[str]) -> list[NodeCertificate]:
    """Describe the certificates of n1, n2, ... on these hosts."""
    return [
        NodeCertificate(f"n{number}", (host,), files_of(directory, f"{NODE_NAME}{number}"))
        for number, host in enumerate(hosts, start=1)
    ]


def issued_in(directory: Path) -> list[tuple[str, NodeCertificate]]:
    """Return the node certificates in a CA's directory, each with its cluster's name."""
    paths = [*directory.glob(f"{NODE_NAME}*.pem"), *directory.glob(f"*/{NODE_NAME}.pem")]
    found = filter(None, map(read_node_certificate, sorted(paths)))
    # A file under any other name is somebody's copy.
    return [
        (cluster, node)
        for cluster, node in found
        if node.files.key.parent == directory / node.id
        or node.files == files_of(directory, NODE_NAME + node.id.removeprefix("n"))
    ]


def read_node_certificate(path: Path) -> tuple[str, NodeCertificate] | None:
    """Return the cluster and the node that a file names; None if it is no node's certificate."""
    try:
        extensions = parse_certificates(path.read_bytes())[0].extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, IndexError, ValueError, x509.ExtensionNotFound:
        return None
    hosts = [str(one.value) for one in names if isinstance(one, x509.DNSName | x509.IPAddress)]
    for uri in names.get_values_for_type(x509.UniformResourceIdentifier):
        if uri.startswith(NODE_URI):
            cluster, _, node_id = uri.removeprefix(NODE_URI).partition("/")
            return cluster, NodeCertificate(node_id, tuple(hosts), files_of(path.parent, path.stem))
    return None


def cluster_of(directory: Path) -> str | None:
    """Return the cluster that the node certificates in a directory name, if there are any."""
    return next((cluster for cluster, _ in issued_in(directory)), None)


def write_certificates(
    directory: Path,
    nodes: Sequence[NodeCertificate] | Sequence[str],
    *,
    cluster: str,
    clients: Sequence[str] = (),
    days: int,
    now: datetime,
) -> datetime:
    """Write node and client certificates, creating the CA if it does not exist.

    Args:
        directory: The CA's directory; created if missing.
        nodes: The nodes' certificates, or just the hosts of n1, n2, ...
        cluster: Cluster name. Nodes accept only peers with the same name.
        clients: Names of clients or users.
        days: Validity period of the certificates.
        now: The current time.

    Returns:
        When the CA expires.

    Raises:
        ConfigError: A name or the CA is invalid, or a file cannot be read or written.
    """
    wanted = [one for one in nodes if isinstance(one, NodeCertificate)]
    wanted += for_hosts(directory, [one for one in nodes if isinstance(one, str)])
    _check(directory, wanted, cluster, clients)
    ca = files_of(directory, CA_NAME)
    try:
        ignore(directory, "*-key.pem")
        if not (ca.certificate.exists() or ca.key.exists()):
            _write(ca, create_authority(cluster, now))
        authority = load_authority(ca.certificate, ca.key, now)
        pairs = {}
        for node in wanted:
            hosts, uri = (*node.hosts, *_LOCAL_HOSTS), f"{NODE_URI}{cluster}/{node.id}"
            pairs[node.files] = authority.sign(node.id, now, days, hosts=hosts, uri=uri)
            _check_trusted(pairs[node.files], ca.certificate)
        pairs |= {files_of(directory, name): authority.sign(name, now, days) for name in clients}
        for files, pair in pairs.items():
            if (home := files.key.parent) != directory:
                home.mkdir(mode=0o700, exist_ok=True)
                replace_file(home / ca.certificate.name, ca.certificate.read_bytes(), mode=0o644)
            _write(files, pair)
    except OSError as error:
        where = error.filename or directory
        raise ConfigError([f"{where}: {error.strerror or error}"]) from None
    return authority.ends


def _check(
    directory: Path, nodes: Sequence[NodeCertificate], cluster: str, clients: Sequence[str]
) -> None:
    problems = []
    for host in dict.fromkeys(host for node in nodes for host in node.hosts):
        try:
            _check_host(host)
        except ValueError:
            problems.append(f"{host}: is not a valid host name or IP address for a certificate")
    names = (cluster, *(node.id for node in nodes), *clients)
    problems += [f"{name}: is not a valid name" for name in names if not is_node_id(name)]
    counts = Counter(node.files for node in nodes)
    problems += sorted({f"{node.id}: is listed twice" for node in nodes if counts[node.files] > 1})
    reserved = [files_of(directory, CA_NAME), *counts]
    reserved += [node.files for _, node in issued_in(directory)] if clients else []
    taken = {path for files in reserved for path in (files.certificate, files.key)}
    problems += [
        f"{name}: is reserved for a CA or node certificate"
        for name in clients
        if files_of(directory, name).certificate in taken
    ]
    if problems:
        raise ConfigError(problems)


def _check_host(host: str) -> None:
    """Raise `ValueError` for a host that TLS clients would match with no certificate."""
    split_address(f"[{host.strip('[]')}]:1" if ":" in host else f"{host}:1")
    if host == ANY_HOST:
        raise ValueError(f"has an invalid host name {host!r}")
    host.encode("idna")  # Refuses empty and long labels.
    if re.fullmatch(r"(\d+\.){3}\d+\.?", host):
        ipaddress.IPv4Address(host)
    if "%" in host:
        raise ValueError("a certificate cannot name the zone of an IPv6 address")


def _check_trusted(pair: KeyPair, ca_file: Path) -> None:
    """Refuse a CA that may not sign this certificate, for example because of its constraints."""
    # OpenSSL takes a key only from a file.
    with tempfile.NamedTemporaryFile(dir=ca_file.parent, prefix=".") as file:
        file.write(pair.certificate + pair.key)
        file.flush()
        if why := why_untrusted(file.name, str(ca_file)):
            problem = f"{ca_file}: certificates from this CA would be refused: {why}"
            raise ConfigError([first_not_plain(ca_file) or problem])


def _write(files: CertificateFiles, pair: KeyPair) -> None:
    replace_file(files.key, pair.key)
    replace_file(files.certificate, pair.certificate, mode=0o644)
