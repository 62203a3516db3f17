"""Creates a CA or loads an existing one, and signs certificates with it.

Invariant: what a new CA signs passes OpenSSL's strict checks, which other programs may turn on.
"""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple, cast

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.errors import ConfigError
from raftkv.system.text_files import first_not_plain
from raftkv.transport.tls_chain import issuers_of, parse_certificates

CA_DAYS = 3650
# Certificates are backdated because other machines' clocks may be behind.
_BACKDATE = timedelta(hours=1)
# A common name has at most 64 characters, and the CA's has a suffix.
_CLUSTER_CHARACTERS = 52


class KeyPair(NamedTuple):
    """A certificate, followed by any intermediate CAs, and its private key; both as PEM."""

    certificate: bytes
    key: bytes


class CertificateAuthority:
    """A CA certificate and its signing key.

    Attributes:
        ends: When the first certificate of the CA's own chain expires.
    """

    def __init__(
        self, chain: Sequence[x509.Certificate], key: CertificateIssuerPrivateKeyTypes
    ) -> None:
        """Take the CA's certificate, followed by the CAs above it, and its key."""
        self._chain = chain
        self._key = key
        self.ends = min(one.not_valid_after_utc for one in chain)

    def sign(
        self, name: str, now: datetime, days: int, *, hosts: Sequence[str] = (), uri: str = ""
    ) -> KeyPair:
        """Return a new certificate for a client or, with `hosts` and `uri`, for a node."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _base_builder(name, self._chain[0].subject, key, now, days, is_authority=False)
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if uri:
            # A node acts as both TLS client and TLS server on peer links.
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
            # Some clients drop the final dot of a name before they compare it, and some do not.
            hosts = [form for host in hosts for form in (host.rstrip("."), host)]
            names = [*dict.fromkeys(map(_host_name, hosts)), x509.UniformResourceIdentifier(uri)]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(self._key_identifier(), critical=False)
        has_own_hash = isinstance(self._key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
        try:
            certificate = builder.sign(self._key, None if has_own_hash else hashes.SHA256())
        except (TypeError, ValueError, UnsupportedAlgorithm) as error:
            raise ConfigError([f"the CA's key cannot sign: {error}"]) from None
        intermediates = [one for one in self._chain if one.issuer != one.subject]
        return _as_pem([certificate, *intermediates], key)

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Return the id that the CA gives its key: OpenSSL finds no issuer by any other."""
        try:
            own = self._chain[0].extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)


def create_authority(cluster: str, now: datetime) -> KeyPair:
    """Return the certificate and key of a new CA."""
    key = ec.generate_private_key(ec.SECP256R1())
    # A random suffix keeps an old and a new CA distinct during rotation.
    name = f"{cluster[:_CLUSTER_CHARACTERS]} CA {secrets.token_hex(4)}"
    builder = _base_builder(name, None, key, now, CA_DAYS, is_authority=True)
    return _as_pem([builder.sign(key, hashes.SHA256())], key)


def load_authority(certificate_file: Path, key_file: Path, now: datetime) -> CertificateAuthority:
    """Load a CA. Its file may hold several certificates; the one that fits the key signs.

    Raises:
        ConfigError: The files are not a CA that can sign now.
        OSError: A file cannot be read.
    """
    try:
        known = parse_certificates(certificate_file.read_bytes())
        key = serialization.load_pem_private_key(key_file.read_bytes(), password=None)
        fitting = [one for one in known if one.public_key() == key.public_key()]
    except FileNotFoundError as error:
        raise ConfigError([f"{error.filename}: is missing; the CA cannot sign"]) from None
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        problem = first_not_plain(key_file) or f"{certificate_file}, {key_file}: {error}"
        raise ConfigError([problem]) from None
    if not known:
        problem = f"{certificate_file}: contains no certificate in PEM format"
        raise ConfigError([first_not_plain(certificate_file) or problem])
    if not fitting:
        raise ConfigError([f"{key_file}: is not the key of {certificate_file}"])
    own = max(fitting, key=lambda one: one.not_valid_after_utc)
    authority = CertificateAuthority(
        [own, *issuers_of(own, known)], cast(CertificateIssuerPrivateKeyTypes, key)
    )
    if authority.ends <= now:
        raise ConfigError([
            f"{certificate_file}: expired on {authority.ends:%Y-%m-%d}; "
            f"move it and {key_file.name} away to get a new CA"
        ])  # fmt: skip
    return authority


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
        return x509.DNSName(host)


def _as_pem(chain: Sequence[x509.Certificate], key: ec.EllipticCurvePrivateKey) -> KeyPair:
    return KeyPair(
        b"".join(one.public_bytes(serialization.Encoding.PEM) for one in chain),
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ),
    )
