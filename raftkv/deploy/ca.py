"""Creates a cluster's private CA and issues node and client certificates.

An existing CA is kept, so repeating a call renews the certificates. Each file is replaced
atomically, the key before its certificate. A reader between the two steps finds a mismatched pair
and must retry.
"""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.config.schema import is_node_id, split_address
from raftkv.errors import ConfigError
from raftkv.file_writing import replace_file
from raftkv.transport.tls_certificates import NODE_URI

CA_NAME = "ca"
CA_DAYS = 3650
# Certificates are backdated because other machines' clocks may be behind.
_BACKDATE = timedelta(hours=1)


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """Paths of a certificate and its private key."""

    certificate: Path
    key: Path


def files_of(directory: Path, name: str) -> CertificateFiles:
    return CertificateFiles(directory / f"{name}.pem", directory / f"{name}-key.pem")


def node_uri(cluster: str, node_id: str) -> str:
    """Return the URI that identifies a node to its peers; see `transport.tls_certificates`."""
    return f"{NODE_URI}{cluster}/{node_id}"


def cluster_of(directory: Path) -> str | None:
    """Return the cluster name in the first node's certificate; None if there is no valid one."""
    try:
        pem = files_of(directory, "node1").certificate.read_bytes()
        extensions = x509.load_pem_x509_certificate(pem).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound):
        return None
    for uri in names.get_values_for_type(x509.UniformResourceIdentifier):
        if uri.startswith(NODE_URI):
            return uri.removeprefix(NODE_URI).partition("/")[0]
    return None


class CertificateAuthority:
    """A CA certificate and its signing key."""

    def __init__(self, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self.certificate = certificate
        self._key = key

    def sign(
        self,
        name: str,
        now: datetime,
        days: int,
        *,
        names: Sequence[x509.GeneralName] = (),
        is_node: bool = False,
    ) -> tuple[bytes, bytes]:
        """Return a new certificate and its key, both as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        # A node acts as both TLS client and TLS server on peer links.
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if is_node:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        builder = (
            _base_builder(name, self.certificate.subject, key, now, days, is_authority=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()),
                critical=False,
            )
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM), _pem_of(key)


def write_certificates(
    directory: Path,
    hosts: Sequence[str],
    *,
    cluster: str,
    clients: Sequence[str] = (),
    days: int,
    now: datetime,
) -> list[CertificateFiles]:
    """Write node and client certificates, creating the CA if it does not exist.

    Args:
        directory: Output directory; created if missing.
        hosts: Host names or IP addresses of n1, n2, ..., as for `raftkv init`.
        cluster: Cluster name. Nodes accept only peers with the same name.
        clients: Names of clients or users.
        days: Validity period of the certificates.
        now: The current time.

    Returns:
        The files of the CA, then those of each node and each client.

    Raises:
        ConfigError: A name is invalid, or a file cannot be read or written.
    """
    _check(hosts, cluster, clients)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        authority_files = files_of(directory, CA_NAME)
        authority = _open_authority(authority_files, cluster, now)
        made = [authority_files]
        for number, host in enumerate(hosts, start=1):
            node_id = f"n{number}"
            names = [
                *dict.fromkeys(map(_host_name, (host, "localhost", "127.0.0.1", "::1"))),
                x509.UniformResourceIdentifier(node_uri(cluster, node_id)),
            ]
            pair = authority.sign(node_id, now, days, names=names, is_node=True)
            made.append(_write(files_of(directory, f"node{number}"), *pair))
        for name in clients:
            made.append(_write(files_of(directory, name), *authority.sign(name, now, days)))
    except OSError as error:
        where = error.filename or directory
        raise ConfigError([f"{where}: {error.strerror or error}"]) from None
    return made


def _check(hosts: Sequence[str], cluster: str, clients: Sequence[str]) -> None:
    problems = []
    for host in hosts:
        try:
            split_address(f"[{host.strip('[]')}]:1" if ":" in host else f"{host}:1")
        except ValueError:
            problems.append(f"{host}: is not a valid host name or IP address")
    problems += [
        f"{name}: is not a valid name" for name in (cluster, *clients) if not is_node_id(name)
    ]
    taken = {CA_NAME, *(f"node{number}" for number in range(1, len(hosts) + 1))}
    problems += [
        f"{name}: is reserved for a CA or node certificate" for name in clients if name in taken
    ]
    if problems:
        raise ConfigError(problems)


def _open_authority(files: CertificateFiles, cluster: str, now: datetime) -> CertificateAuthority:
    """Load the existing CA, or create one.

    Raises:
        ConfigError: The existing files are not a valid CA.
    """
    if files.certificate.exists() or files.key.exists():
        try:
            certificate = x509.load_pem_x509_certificate(files.certificate.read_bytes())
            key = serialization.load_pem_private_key(files.key.read_bytes(), password=None)
        except FileNotFoundError as error:
            raise ConfigError([f"{error.filename}: is missing; the CA cannot sign"]) from None
        except (ValueError, TypeError) as error:
            raise ConfigError([f"{files.certificate}, {files.key}: {error}"]) from None
        if certificate.public_key() != key.public_key():
            raise ConfigError([f"{files.key}: is not the key of {files.certificate}"])
        return CertificateAuthority(certificate, cast(ec.EllipticCurvePrivateKey, key))
    key = ec.generate_private_key(ec.SECP256R1())
    # A random suffix keeps an old and a new CA distinct during rotation.
    name = f"{cluster} CA {secrets.token_hex(4)}"
    certificate = _base_builder(name, None, key, now, CA_DAYS, is_authority=True).sign(
        key, hashes.SHA256()
    )
    _write(files, certificate.public_bytes(serialization.Encoding.PEM), _pem_of(key))
    return CertificateAuthority(certificate, key)


def _base_builder(
    name: str,
    issuer: x509.Name | None,
    key: ec.EllipticCurvePrivateKey,
    now: datetime,
    days: int,
    *,
    is_authority: bool,
) -> x509.CertificateBuilder:
    """Return a builder with the common fields: subject, validity period and key usage."""
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer or subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATE)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(
            x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None),
            critical=True,
        )
        .add_extension(
            x509.KeyUsage(
                digital_signature=not is_authority,
                key_cert_sign=is_authority,
                crl_sign=is_authority,
                content_commitment=False,
                key_encipherment=False,
                data_encipherment=False,
                key_agreement=False,
                encipher_only=False,
                decipher_only=False,
            ),
            critical=True,
        )
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return x509.DNSName(host.rstrip("."))


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _write(files: CertificateFiles, certificate: bytes, key: bytes) -> CertificateFiles:
    replace_file(files.key, key)
    replace_file(files.certificate, certificate, mode=0o644)
    return files
