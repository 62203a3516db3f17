"""Reads the certificate of this node, its key and the CAs, and judges them before they are used.

Owns the words for whatever is wrong with such a file, and the settings of the TLS contexts.
The judge is OpenSSL itself: a context shakes hands with another one in memory, as a client
would that asks for the node by its name. So nothing is in force that clients or peers would
refuse. Does not own when files are read again (`transport.credential_reload`), nor any socket.

Invariant: no session is resumed, since that would let somebody in whose certificate is not
looked at again.

Who calls: `transport.credential_reload`, `raftkv config check`.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Config, TlsConfig, split_address
from raftkv.errors import ConfigError
from raftkv.secret_files import read_node_file

# What proves a node to the others: `raftkv://CLUSTER/NODE`, as `raftkv certs` writes it.
NODE_URI: Final = "raftkv://"
_FILE_BYTES_MAX: Final = 4 * 1024 * 1024
_VERIFY_MODES: Final = {
    "off": ssl.CERT_NONE,
    "optional": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}


class Validity(NamedTuple):
    """From when to when a certificate is valid, in seconds since 1970."""

    begins_s: int
    ends_s: int


@dataclass(frozen=True, slots=True)
class Certificates:
    """What was read at one time, ready for use.

    Attributes:
        validity: Of this node's certificate.
        clusters: Names of the clusters for which that is this node's.
        clients: For clients, where there is a port for them.
        admin: For the admin port, where it speaks TLS.
        accepting: For peers that connect, where they speak TLS.
        dialing: For those that are connected to.
    """

    validity: Validity
    clusters: frozenset[str]
    clients: ssl.SSLContext | None
    admin: ssl.SSLContext | None
    accepting: ssl.SSLContext | None
    dialing: ssl.SSLContext | None

    def certified(self, certificate: dict[str, Any]) -> frozenset[str]:
        """Return the nodes of this cluster that a certificate proves its owner to be."""
        return frozenset(
            node for cluster, node in _node_names(certificate) if cluster in self.clusters
        )


def uses_tls(config: Config) -> bool:
    """Whether a node needs certificates."""
    tls = config.tls
    return bool(config.listen.client_tls) or tls.peers != "off" or tls.admin != "off"


def missing_file(config: Config) -> str:
    """Say which of its files is not on this machine; empty if none or not needed."""
    if uses_tls(config):
        for key, path, _ in _files(config.tls):
            if not os.path.exists(path):
                return f"{key}: {path} is missing"
    return ""


def client_address(config: Config) -> str:
    """Return where clients reach this node over TLS, or an empty text."""
    if not config.listen.client_tls:
        return ""
    if config.tls.client_address:
        return config.tls.client_address
    own = next(member.client for member in config.members if member.id == config.node.id)
    if not config.listen.client:
        return own
    return f"{own.rpartition(':')[0]}:{config.listen.client_tls.rpartition(':')[2]}"


def read_certificates(config: Config) -> Certificates:
    """Read and judge the files of a config that `uses_tls`.

    Raises:
        ConfigError: Names the setting, the file and what is wrong with it.
    """
    files = config.tls
    for key, path, is_secret in _files(files):
        _check_file(key, path, is_secret=is_secret)
    admin = _accepting(files)
    certificate = _shown(admin, files)
    clients = accepting = dialing = None
    if config.listen.client_tls:
        host, _ = split_address(client_address(config))
        _check_host(admin, files, host)
        clients = _accepting(files)
        clients.verify_mode = _VERIFY_MODES[files.client_certificates]
        if clients.verify_mode is not ssl.CERT_NONE:
            _trust(clients, files.ca_file)
    clusters = frozenset(
        cluster for cluster, node in _node_names(certificate) if node == config.node.id
    )
    if files.peers != "off":
        if not clusters:
            name = f"URI:{NODE_URI}CLUSTER/{config.node.id}"
            why = f"lacks the subject alternative name {name}, by which the other nodes know it"
            raise _refused("tls.cert_file", files.cert_file, why)
        accepting, dialing = _for_peers(files)
    return Certificates(
        validity=Validity(
            ssl.cert_time_to_seconds(certificate["notBefore"]),
            ssl.cert_time_to_seconds(certificate["notAfter"]),
        ),
        clusters=clusters,
        clients=clients,
        admin=admin if files.admin != "off" else None,
        accepting=accepting,
        dialing=dialing,
    )


def common_name(certificate: dict[str, Any] | None) -> str:
    """Return the name of a certificate's owner, as `SSLSocket.getpeercert` gives it, or nothing."""
    for part in (certificate or {}).get("subject", ()):
        for name, value in part:
            if name == "commonName":
                return str(value)
    return ""


def _node_names(certificate: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield cluster and node of each name that proves a node."""
    for kind, name in certificate.get("subjectAltName", ()):
        if kind == "URI" and name.startswith(NODE_URI):
            cluster, _, node = name.removeprefix(NODE_URI).partition("/")
            yield cluster, node


# ------------------------------------------------------------------- files


def _files(files: TlsConfig) -> Iterator[tuple[str, str, bool]]:
    yield "tls.cert_file", files.cert_file, False
    yield "tls.key_file", files.key_file, True
    if files.ca_file:
        yield "tls.ca_file", files.ca_file, False


def _refused(key: str, path: str, why: str) -> ConfigError:
    return ConfigError([f"{key}: {path} {why}"])


def _check_file(key: str, path: str, *, is_secret: bool) -> None:
    """Find what OpenSSL would say in fewer words."""
    data = read_node_file(key, path, is_secret=is_secret, bytes_max=_FILE_BYTES_MAX).raw
    wanted = b" PRIVATE KEY-----" if is_secret else b"-----BEGIN CERTIFICATE-----"
    if wanted not in data:
        kind = "private key" if is_secret else "certificate"
        raise _refused(key, path, f"holds no {kind} in the format PEM")


def _accepting(files: TlsConfig) -> ssl.SSLContext:
    """Return a context for the side that is connected to, which trusts nobody yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_own(context, files)
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    return context


def _load_own(context: ssl.SSLContext, files: TlsConfig) -> None:
    def no_password() -> str:
        # OpenSSL would ask on the terminal.
        raise _refused("tls.key_file", files.key_file, "has a password; a node needs one without")

    try:
        context.load_cert_chain(files.cert_file, files.key_file, password=no_password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            why = f"is not the key of the certificate in {files.cert_file}"
            raise _refused("tls.key_file", files.key_file, why) from error
        why = f"or the key in {files.key_file} is damaged: {_reason(error)}"
        raise _refused("tls.cert_file", files.cert_file, why) from error
    except OSError as error:
        raise _refused("tls.cert_file", files.cert_file, f"cannot be read: {error}") from error


def _trust(context: ssl.SSLContext, path: str) -> None:
    try:
        context.load_verify_locations(path)
    except (ssl.SSLError, OSError) as error:
        raise _refused("tls.ca_file", path, f"is damaged: {_reason(error)}") from error


def _reason(error: OSError) -> str:
    reason = getattr(error, "reason", None)
    return reason.replace("_", " ").lower() if reason else str(error)


# ------------------------------------------------------------------- judgement


def _shown(accepting: ssl.SSLContext, files: TlsConfig) -> dict[str, Any]:
    """Return what stands in this node's certificate, which must be valid now."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    # The certificate is its own proof here, whoever has signed it.
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    _trust_first(client, files.cert_file)
    try:
        return _shake_hands(accepting, client, None)
    except ssl.SSLCertVerificationError as error:
        why = f"is refused by whoever checks it: {error.verify_message}"
        raise _refused("tls.cert_file", files.cert_file, why) from error
    except ssl.SSLError as error:
        raise _refused("tls.cert_file", files.cert_file, f"is refused: {_reason(error)}") from error


def _check_host(accepting: ssl.SSLContext, files: TlsConfig, host: str) -> None:
    """Refuse a certificate that is for another host than the one that clients are sent to."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    _trust_first(client, files.cert_file)
    try:
        _shake_hands(accepting, client, host)
    except ssl.SSLCertVerificationError as error:
        why = f"is not for {host}, where clients reach this node: {error.verify_message}"
        raise _refused("tls.cert_file", files.cert_file, why) from error


def _for_peers(files: TlsConfig) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts for both ends of a link, which this node could have with itself."""
    accepting, dialing = _accepting(files), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Nodes are known by their own names, wherever they run.
    dialing.check_hostname = False
    accepting.verify_mode = ssl.CERT_REQUIRED
    _load_own(dialing, files)
    for context in (accepting, dialing):
        _trust(context, files.ca_file)
    try:
        _shake_hands(accepting, dialing, None)
    except ssl.SSLCertVerificationError as error:
        why = f"is refused by nodes that trust {files.ca_file}: {error.verify_message}"
        raise _refused("tls.cert_file", files.cert_file, why) from error
    return accepting, dialing


def _trust_first(context: ssl.SSLContext, path: str) -> None:
    """Trust the first certificate of a file, which is that of its owner."""
    with open(path, encoding="ascii", errors="replace") as file:
        text = file.read()
    begin, end = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"
    start = text.index(begin)
    context.load_verify_locations(cadata=text[start : text.find(end, start) + len(end)])


def _shake_hands(
    accepting: ssl.SSLContext, dialing: ssl.SSLContext, host: str | None
) -> dict[str, Any]:
    """Let two contexts meet in memory; return the certificate that the dialing side was shown.

    Raises:
        ssl.SSLError: One refuses the other.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialing.wrap_bio(to_client, to_server, server_hostname=host)
    server = accepting.wrap_bio(to_server, to_client, server_side=True)
    steps: list[Callable[[], None]] = [client.do_handshake, server.do_handshake]
    # Each has its turn three times at most.
    while steps:
        for step in tuple(steps):
            try:
                step()
                steps.remove(step)
            except ssl.SSLWantReadError:
                continue
    return client.getpeercert() or {}
