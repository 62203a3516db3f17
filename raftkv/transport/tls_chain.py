"""Finds the CAs that a certificate depends on, and says when one of them is about to expire.

It decides nothing about trust: OpenSSL does that, in `transport.tls_certificates`. A certificate
that cannot be parsed here is therefore left out, not refused.
"""

from __future__ import annotations

import contextlib
import re
import ssl
import warnings
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    import asyncio

    from cryptography import x509

_DAY_S: Final = 86_400
_WARNING_S: Final = 14 * _DAY_S
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


class CertificateExpiry(NamedTuple):
    """The dates of one certificate of a chain, and when to begin warning, in Unix seconds."""

    ends_s: int
    warn_from_s: int
    what: str
    remedy: str
    begins_s: int = 0


def own_expiry(path: str, begins_s: int, ends_s: int) -> CertificateExpiry:
    """Return the expiry of a node's certificate; a short-lived one warns in its last third."""
    notice_s = min(_WARNING_S, (ends_s - begins_s) // 3)
    return CertificateExpiry(
        ends_s, ends_s - notice_s, f"the certificate {path}", "replace the file", begins_s
    )


def issuer_expiries(files: Sequence[tuple[str, bytes]]) -> list[CertificateExpiry]:
    """Return the expiry of each CA above a certificate.

    Args:
        files: Paths and their PEM content. The first begins with the certificate.
    """
    paths = {one: path for path, pem in files for one in parse_certificates(pem)}
    own = parse_certificates(b"".join(_PEM.findall(files[0][1])[:1]))
    found = []
    for issuer in issuers_of(own[0], list(paths)) if own else ():
        ends_s = int(issuer.not_valid_after_utc.timestamp())
        what = f"the CA {issuer.subject.rfc4514_string()} in {paths[issuer]}"
        found.append(
            CertificateExpiry(ends_s, ends_s - _WARNING_S, what, "renew or replace the CA")
        )
    return found


def peer_expiry_s(transport: asyncio.BaseTransport) -> int | None:
    """Return when the peer's certificate or one of its CAs expires; None without a certificate."""
    own = transport.get_extra_info("peercert")
    if not own:
        return None
    # The public method gives undecoded certificates. Without a chain, only the certificate counts.
    session = getattr(transport.get_extra_info("ssl_object"), "_sslobj", None)
    chain: Sequence[Any] = getattr(session, "get_verified_chain", list)() or ()
    certificates = [own, *(one.get_info() for one in chain)]
    return min(int(ssl.cert_time_to_seconds(one["notAfter"])) for one in certificates)


def why_out_of_date(chain: Sequence[CertificateExpiry], now_s: int) -> str:
    """Return why others refuse a chain at this time; empty if its dates are valid."""
    for one in sorted(chain):
        if one.ends_s <= now_s:
            return f"{one.what} has expired: {one.remedy}"
    # Not the CAs: one that was renewed in advance may have an older version that is valid.
    if chain and now_s < chain[0].begins_s:
        return f"{chain[0].what} is not valid yet: check this machine's clock"
    return ""


def expiry_warning(chain: Sequence[CertificateExpiry], now_s: int) -> str:
    """Return a warning about the first certificate to expire, if one is due."""
    if why := why_out_of_date(chain, now_s):
        return why
    due = [one for one in chain if now_s > one.warn_from_s]
    if not due:
        return ""
    first = min(due)
    left_s = first.ends_s - now_s
    left = f"{left_s // _DAY_S} days" if left_s >= 2 * _DAY_S else f"{left_s // 3600} hours"
    return f"{first.what} expires in {left}: {first.remedy}"


def parse_certificates(pem: bytes) -> list[x509.Certificate]:
    """Return the well-formed certificates in a PEM file."""
    from cryptography import x509

    found = []
    # Bundles of public CAs contain old certificates that the library warns of.
    with warnings.catch_warnings(action="ignore"):
        for block in _PEM.findall(pem):
            with contextlib.suppress(ValueError, x509.InvalidVersion):
                certificate = x509.load_pem_x509_certificate(block)
                # Names are parsed on first use.
                _ = certificate.subject, certificate.issuer
                found.append(certificate)
    return found


def issuers_of(
    certificate: x509.Certificate, known: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    """Return the chain above a certificate, as far as it is known.

    If a CA was renewed with its key, both versions fit, and the one that lasts longer counts.
    """
    chain = [certificate]
    while not _signed(chain[-1], by=chain[-1]):
        fitting = [one for one in known if one not in chain and _signed(chain[-1], by=one)]
        if not fitting:
            break
        chain.append(max(fitting, key=lambda one: one.not_valid_after_utc))
    return chain[1:]


def _signed(certificate: x509.Certificate, *, by: x509.Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    if certificate.issuer != by.subject:
        return False
    try:
        certificate.verify_directly_issued_by(by)
    except InvalidSignature:
        return False
    except ValueError, TypeError, UnsupportedAlgorithm:
        # The signature is of a kind that only OpenSSL knows, so the name has to do.
        return True
    return True
