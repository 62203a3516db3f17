"""Loads and validates this node's certificate, key and CAs, and builds the TLS contexts.

OpenSSL does the validation: two contexts perform a handshake in memory, as a client or peer would.
A certificate that they would reject is thus never put to use. `transport.credential_reload` decides
when to read the files again.

Invariant: TLS sessions are never resumed, since resumption would skip certificate verification.
"""

from __future__ import annotations

import contextlib
import os
import ssl
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from raftkv.config.schema import Config, TlsConfig, split_address
from raftkv.errors import ConfigError
from raftkv.system.secret_files import read_node_file
from raftkv.system.text_files import first_not_plain, why_not_plain
from raftkv.transport.tls_chain import CertificateExpiry, issuer_expiries, own_expiry

# Scheme of the URI that identifies a node to its peers: `raftkv://CLUSTER/NODE`.
NODE_URI: Final = "raftkv://"
_FILE_BYTES_MAX: Final = 4 * 1024 * 1024
# X509_V_FLAG_NO_CHECK_TIME of OpenSSL, for which Python has no name.
_IGNORE_DATES: Final = 0x200000
_VERIFY_MODES: Final = {
    "off": ssl.CERT_NONE,
    "optional": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}

FileStates = tuple[tuple[int, int, int, int] | None, ...]


@dataclass(frozen=True, slots=True)
class Certificates:
    """The TLS contexts built from the certificate files; each is None if its port has no TLS.

    Attributes:
        chain: Expiry of this node's certificate, then of each CA above it.
        clusters: Names of the clusters in which the certificate identifies this node.
        clients: Context for `listen.client_tls`.
        admin: Context for the admin port.
        accepting: Context for incoming peer connections.
        dialing: Context for outgoing peer connections.
    """

    chain: tuple[CertificateExpiry, ...]
    clusters: frozenset[str]
    clients: ssl.SSLContext | None
    admin: ssl.SSLContext | None
    accepting: ssl.SSLContext | None
    dialing: ssl.SSLContext | None

    def certified(self, certificate: dict[str, Any]) -> frozenset[str]:
        """Return the node ids of this cluster that a peer's certificate names."""
        return frozenset(
            node for cluster, node in _node_names(certificate) if cluster in self.clusters
        )


def uses_tls(config: Config) -> bool:
    """Whether a node needs certificates."""
    tls = config.tls
    return bool(config.listen.client_tls) or tls.peers != "off" or tls.admin != "off"


def missing_file(config: Config) -> str:
    """Return a message about the first required TLS file that is missing, or an empty string."""
    if uses_tls(config):
        for key, path, _ in _files(config.tls):
            if not os.path.exists(path):
                return f"{key}: {path} is missing"
    return ""


def client_address(config: Config) -> str:
    """Return the advertised address for TLS clients, or an empty string."""
    if not config.listen.client_tls:
        return ""
    if config.tls.client_address:
        return config.tls.client_address
    own = next(member.client for member in config.members if member.id == config.node.id)
    if not config.listen.client:
        return own
    return f"{own.rpartition(':')[0]}:{config.listen.client_tls.rpartition(':')[2]}"


def read_certificates(config: Config, *, checks_dates: bool = True) -> Certificates:
    """Load and validate the TLS files of a config that `uses_tls`.

    Without `checks_dates`, this node's own chain may be expired or not yet valid. The contexts
    always check the dates of the other side.

    Raises:
        ConfigError: A file is invalid. The message has the setting, the path and the reason.
    """
    files = config.tls
    content = _read_files(files)
    admin, flags = _server_context(files), 0 if checks_dates else _IGNORE_DATES
    certificate = _own_certificate(admin, files, flags)
    clients = accepting = dialing = None
    if config.listen.client_tls:
        host, _ = split_address(client_address(config))
        _check_host(admin, files, host, flags)
        clients = _clients_context(files)
        if files.client_certificates == "required":
            # The live page needs a certificate to send commands. Probes and Prometheus need none.
            admin.verify_mode = ssl.CERT_OPTIONAL
            _trust(admin, files.ca_file)
    clusters = frozenset(
        cluster for cluster, node in _node_names(certificate) if node == config.node.id
    )
    if files.peers != "off":
        _check_identity(certificate, clusters, config)
        _check_peers_accept(files, flags)
        accepting, dialing = _peer_contexts(files)
    return Certificates(
        chain=_expiries(certificate, files, content),
        clusters=clusters,
        clients=clients,
        admin=admin if files.admin != "off" else None,
        accepting=accepting,
        dialing=dialing,
    )


def read_listener(files: TlsConfig) -> tuple[ssl.SSLContext, tuple[CertificateExpiry, ...]]:
    """Return the context and the chain for a client port that is not a node's.

    Raises:
        ConfigError: As for `read_certificates`.
    """
    content = _read_files(files)
    certificate = _own_certificate(_server_context(files), files)
    return _clients_context(files), _expiries(certificate, files, content)


def check_successor(config: Config, old: Certificates, new: Certificates) -> None:
    """Check that the peers that accept a node's old certificate know the new one's cluster.

    Links that are up would outlast the mistake, which would show only at a peer's next restart.

    Raises:
        ConfigError: The two certificates have no cluster name in common.
    """
    if config.tls.peers != "off" and not old.clusters & new.clusters:
        why = (
            f"is for the cluster {min(new.clusters)}, but the peers expect {min(old.clusters)}; "
            f"issue it with `--cluster {min(old.clusters)}`, or restart all nodes to rename them"
        )
        raise _file_error("tls.cert_file", config.tls.cert_file, why)


def why_untrusted(path: str, ca_file: str) -> str:
    """Return why clients of a CA would refuse the certificate and key in a file, dates aside."""
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _IGNORE_DATES
    try:
        accepting.load_cert_chain(path)
        client.load_verify_locations(ca_file)
        _handshake_in_memory(accepting, client, None)
    except ssl.SSLError as error:
        return _reason(error)
    return ""


def common_name(certificate: dict[str, Any] | None) -> str:
    """Return the subject common name in a `getpeercert` result, or an empty string."""
    for part in (certificate or {}).get("subject", ()):
        for name, value in part:
            if name == "commonName":
                return str(value)
    return ""


def _node_names(certificate: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (cluster, node) for each node URI among the subject alternative names."""
    for kind, name in certificate.get("subjectAltName", ()):
        if kind == "URI" and name.startswith(NODE_URI):
            cluster, _, node = name.removeprefix(NODE_URI).partition("/")
            yield cluster, node


# ------------------------------------------------------------------- files


def file_states(paths: Iterable[str]) -> FileStates:
    """Return the inode, size, mtime and mode of each file, to detect changes."""
    found: list[tuple[int, int, int, int] | None] = []
    for path in filter(None, paths):
        status = None
        with contextlib.suppress(OSError):
            status = os.stat(path)
        found.append(status and (status.st_ino, status.st_size, status.st_mtime_ns, status.st_mode))
    return tuple(found)


def _files(files: TlsConfig) -> Iterator[tuple[str, str, bool]]:
    yield "tls.cert_file", files.cert_file, False
    yield "tls.key_file", files.key_file, True
    if files.ca_file:
        yield "tls.ca_file", files.ca_file, False


def _file_error(key: str, path: str, why: str) -> ConfigError:
    return ConfigError([f"{key}: {path} {why}"])


def _read_files(files: TlsConfig) -> dict[str, bytes]:
    return {
        path: _read_file(key, path, is_secret=is_secret) for key, path, is_secret in _files(files)
    }


def _read_file(key: str, path: str, *, is_secret: bool) -> bytes:
    """Read a file, checking its mode and format to give clearer errors than OpenSSL does."""
    data = read_node_file(key, path, is_secret=is_secret, bytes_max=_FILE_BYTES_MAX).raw
    wanted = b" PRIVATE KEY-----" if is_secret else b"-----BEGIN CERTIFICATE-----"
    if wanted not in data:
        kind = "private key" if is_secret else "certificate"
        raise _file_error(key, path, why_not_plain(data) or f"contains no {kind} in PEM format")
    return data


def _server_context(files: TlsConfig) -> ssl.SSLContext:
    """Return a server context that does not trust any CA yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_own(context, files)
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    return context


def _clients_context(files: TlsConfig) -> ssl.SSLContext:
    context = _server_context(files)
    context.verify_mode = _VERIFY_MODES[files.client_certificates]
    if context.verify_mode is not ssl.CERT_NONE:
        _trust(context, files.ca_file)
    return context


def _expiries(
    certificate: dict[str, Any], files: TlsConfig, content: dict[str, bytes]
) -> tuple[CertificateExpiry, ...]:
    dates = (ssl.cert_time_to_seconds(certificate[name]) for name in ("notBefore", "notAfter"))
    public = [(path, content[path]) for path in (files.cert_file, files.ca_file) if path]
    return (own_expiry(files.cert_file, *dates), *issuer_expiries(public))


def _load_own(context: ssl.SSLContext, files: TlsConfig) -> None:
    def no_password() -> str:
        # Without this callback, OpenSSL would prompt on the terminal.
        raise _file_error("tls.key_file", files.key_file, "has a password; use an unencrypted key")

    try:
        context.load_cert_chain(files.cert_file, files.key_file, password=no_password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            why = f"is not the key of the certificate in {files.cert_file}"
            raise _file_error("tls.key_file", files.key_file, why) from error
        _check_plain("tls.cert_file", files.cert_file)
        _check_plain("tls.key_file", files.key_file)
        why = f"or the key in {files.key_file} is damaged: {_reason(error)}"
        raise _file_error("tls.cert_file", files.cert_file, why) from error
    except OSError as error:
        raise _file_error("tls.cert_file", files.cert_file, f"cannot be read: {error}") from error


def _trust(context: ssl.SSLContext, path: str) -> None:
    try:
        context.load_verify_locations(path)
    except (ssl.SSLError, OSError) as error:
        _check_plain("tls.ca_file", path)
        raise _file_error("tls.ca_file", path, f"is damaged: {_reason(error)}") from error


def _check_plain(key: str, path: str) -> None:
    if problem := first_not_plain(path):
        raise ConfigError([f"{key}: {problem}"])


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    reason = getattr(error, "reason", None)
    return reason.replace("_", " ").lower() if reason else str(error)


# ------------------------------------------------------------------ validation


def _own_certificate(accepting: ssl.SSLContext, files: TlsConfig, flags: int = 0) -> dict[str, Any]:
    """Return the fields of this node's certificate, verified with these flags of OpenSSL."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    # Trust the certificate itself here, regardless of its issuer.
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | flags
    _trust_leaf(client, files.cert_file)
    try:
        return _handshake_in_memory(accepting, client, None)
    except ssl.SSLCertVerificationError as error:
        why = f"fails verification: {error.verify_message}"
        raise _file_error("tls.cert_file", files.cert_file, why) from error
    except ssl.SSLError as error:
        raise _file_error(
            "tls.cert_file", files.cert_file, f"is refused: {_reason(error)}"
        ) from error


def _check_host(accepting: ssl.SSLContext, files: TlsConfig, host: str, flags: int) -> None:
    """Reject a certificate that does not match the host advertised to clients."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | flags
    _trust_leaf(client, files.cert_file)
    try:
        _handshake_in_memory(accepting, client, host.rstrip("."))
    except ssl.SSLCertVerificationError as error:
        why = f"is not valid for {host}, the advertised client host: {error.verify_message}"
        raise _file_error("tls.cert_file", files.cert_file, why) from error


def _check_identity(certificate: dict[str, Any], clusters: frozenset[str], config: Config) -> None:
    """Reject a certificate that does not identify this node to its peers."""
    files, node_id = config.tls, config.node.id
    if files.cluster_name in clusters or (clusters and not files.cluster_name):
        return
    wanted = f"URI:{NODE_URI}{files.cluster_name or 'CLUSTER'}/{node_id}"
    named = [f"{node} of the cluster {cluster}" for cluster, node in _node_names(certificate)]
    cluster_option = f" --cluster {files.cluster_name}" if files.cluster_name else ""
    why = (
        f"lacks the subject alternative name {wanted}, which identifies it to peers"
        + (f"; it is for {', '.join(named)}" if named else "")
        + f". Issue one with `raftkv certs --member {node_id}=HOST{cluster_option}`"
    )
    raise _file_error("tls.cert_file", files.cert_file, why)


def _peer_contexts(files: TlsConfig) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the server and client contexts for peers."""
    accepting, dialing = _server_context(files), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Peers are identified by their node URI, not by host name.
    dialing.check_hostname = False
    accepting.verify_mode = ssl.CERT_REQUIRED
    _load_own(dialing, files)
    for context in (accepting, dialing):
        _trust(context, files.ca_file)
    return accepting, dialing


def _check_peers_accept(files: TlsConfig, flags: int) -> None:
    """Test a pair of peer contexts against each other. With the flags, they serve no real peer."""
    accepting, dialing = _peer_contexts(files)
    for context in (accepting, dialing):
        context.verify_flags |= flags
    try:
        _handshake_in_memory(accepting, dialing, None)
    except ssl.SSLError as error:
        why = f"is refused by nodes that trust {files.ca_file}: {_reason(error)}"
        raise _file_error("tls.cert_file", files.cert_file, why) from error


def _trust_leaf(context: ssl.SSLContext, path: str) -> None:
    """Trust the first certificate in a file, which is the leaf certificate."""
    with open(path, encoding="ascii", errors="replace") as file:
        text = file.read()
    begin, end = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"
    start = text.index(begin)
    context.load_verify_locations(cadata=text[start : text.find(end, start) + len(end)])


def _handshake_in_memory(
    accepting: ssl.SSLContext, dialing: ssl.SSLContext, host: str | None
) -> dict[str, Any]:
    """Run a TLS handshake in memory, and return the server's certificate.

    Raises:
        ssl.SSLError: One side rejected the other.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialing.wrap_bio(to_client, to_server, server_hostname=host)
    server = accepting.wrap_bio(to_server, to_client, server_side=True)
    steps: list[Callable[[], None]] = [client.do_handshake, server.do_handshake]
    # Each side needs at most three rounds.
    while steps:
        for step in tuple(steps):
            try:
                step()
                steps.remove(step)
            except ssl.SSLWantReadError:
                continue
    return client.getpeercert() or {}
