"""Reloads certificates and the peer secret while the node runs, and warns before expiry.

New connections use the credentials that are current at that moment. Peer links are re-established
if a peer may have lost its authorization. Existing client connections are not closed here.

Invariant: an invalid file is reported and changes nothing. A key and its certificate cannot be
replaced atomically, so new files take effect only once they match, and an error is reported only if
they are unchanged at the next poll.

Runs on the event loop's thread.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from typing import Final, Literal

from raftkv.config.schema import Config
from raftkv.errors import ConfigError
from raftkv.seams import Observer
from raftkv.transport.mesh import PeerMesh
from raftkv.transport.mesh_options import TlsContexts
from raftkv.transport.peer_secret import load_node_secrets
from raftkv.transport.tls_certificates import (
    Certificates,
    FileStates,
    check_successor,
    file_states,
    read_certificates,
    uses_tls,
)
from raftkv.transport.tls_chain import expiry_warning, why_out_of_date

RELOAD_POLL_S: Final = 5.0
_WARNING_INTERVAL_S: Final = 86_400

TLS_METRICS: Final[Mapping[str, str]] = {
    "certificate_ends_seconds": "Expiry time of this node's certificate, as Unix time",
    "chain_ends_seconds": "Earliest expiry of this node's certificate and its CAs, as Unix time",
    "files_refused": "1 while a changed certificate, CA or peer secret is invalid and not in use",
    "handshakes_failed_total": "Client connections whose TLS handshake failed",
}


class CredentialReloader:
    """Holds the node's current credentials, and reloads them when their files change.

    Attributes:
        certificates: The TLS certificates; None if nothing uses TLS.
        secrets: The peer secrets.
        peers: TLS contexts for `PeerMesh`; None if peer links do not use TLS.
        refusal: Why the changed files were rejected, or empty.
    """

    def __init__(self, config: Config, observer: Observer, wall_ms: Callable[[], int]) -> None:
        """Load the credentials.

        Raises:
            ConfigError: A file is invalid. The message has the setting, the path and the reason.
        """
        self._config = config
        self._observer = observer
        self._wall_ms = wall_ms
        self._seen = self._refused = self._stat_files()
        self._warned_s = -_WARNING_INTERVAL_S
        self._mesh: PeerMesh | None = None
        self.refusal = ""
        self.secrets = load_node_secrets(config)
        # Whatever its dates: a node that exited would not notice the renewal, or the clock's step.
        self.certificates = (
            read_certificates(config, checks_dates=False) if uses_tls(config) else None
        )
        self.peers = self._contexts(self.certificates)
        self._warn_of_secrets()

    def _warn_of_secrets(self) -> None:
        for warning in self.secrets.warnings:
            self._observer.event("secret_file_warning", reason=warning)

    def _contexts(self, certificates: Certificates | None) -> TlsContexts | None:
        if certificates is None or certificates.accepting is None or certificates.dialing is None:
            return None
        return TlsContexts(
            accepting=certificates.accepting,
            dialing=certificates.dialing,
            certified=certificates.certified,
            is_required=self._config.tls.peers == "required",
        )

    def attach(self, mesh: PeerMesh) -> None:
        """Apply the current secrets and all later changes to `mesh`."""
        self._mesh = mesh
        mesh.set_secrets(self.secrets)

    def context_for(self, port: Literal["clients", "admin"]) -> Callable[[], ssl.SSLContext] | None:
        """Return a getter for a port's current TLS context, or None if it does not use TLS."""
        if self.certificates is None or getattr(self.certificates, port) is None:
            return None

        def current() -> ssl.SSLContext:
            context: ssl.SSLContext = getattr(self.certificates, port)
            return context

        return current

    @property
    def warning(self) -> str:
        """A warning about the secret, rejected files or an expiring certificate or CA, or ""."""
        if self.refusal:
            return f"changed files are not in use: {self.refusal}"
        return self._expiry_warning() or self.secrets.reminder

    def _expiry_warning(self) -> str:
        if self.certificates is None:
            return ""
        return expiry_warning(self.certificates.chain, self._wall_ms() // 1000)

    def outage(self) -> str:
        """Return why clients refuse this node, if its only client port has TLS; otherwise ""."""
        if self.certificates is None or self._config.listen.client:
            return ""
        return why_out_of_date(self.certificates.chain, self._wall_ms() // 1000)

    def counters(self) -> dict[str, int]:
        """Return the values of the `TLS_METRICS` that this object tracks."""
        counts = {"files_refused": int(bool(self.refusal))}
        if self.certificates is not None:
            counts["certificate_ends_seconds"] = self.certificates.chain[0].ends_s
            counts["chain_ends_seconds"] = min(self.certificates.chain).ends_s
        return counts

    # ------------------------------------------------------------ changes

    def _stat_files(self) -> FileStates:
        files = self._config.tls
        paths = [self._config.security.peer_secret_file]
        if uses_tls(self._config):
            paths += [files.cert_file, files.key_file, files.ca_file]
        return file_states(paths)

    def poll(self, *, at_once: bool = False) -> None:
        """Reload the files if they have changed and are valid.

        Args:
            at_once: Report an invalid file immediately, because the operator asked for the reload.
        """
        seen = self._stat_files()
        if seen != self._seen:
            try:
                self._reload(seen)
            except ConfigError as error:
                if at_once or seen == self._refused:
                    self._refuse(error.problems[0])
                self._refused = seen
        self._warn_of_expiry()

    def _refuse(self, problem: str) -> None:
        if problem != self.refusal:
            self.refusal = problem
            self._observer.event("credentials_refused", reason=problem)

    def _reload(self, seen: FileStates) -> None:
        """Read all files, and switch to them only if all are valid."""
        config = self._config
        secrets = load_node_secrets(config)
        certificates = read_certificates(config) if uses_tls(config) else None
        if self.certificates is not None and certificates is not None:
            check_successor(config, self.certificates, certificates)
        self._seen, self.refusal = seen, ""
        contexts = self._contexts(certificates)
        if self.peers is not None and contexts is not None:
            self.peers.accepting, self.peers.dialing = contexts.accepting, contexts.dialing
            self.peers.certified = contexts.certified
        before, self.certificates = self.certificates, certificates
        if self._mesh is not None:
            if secrets != self.secrets:
                self._mesh.set_secrets(secrets)
            if _trusted(before) - _trusted(certificates):
                self._mesh.renew_links()
        self.secrets = secrets
        self._observer.event("credentials_changed")
        self._warn_of_secrets()

    def _warn_of_expiry(self) -> None:
        """Log the certificate expiry warning at most once a day."""
        now_s = self._wall_ms() // 1000
        if (
            not self.refusal
            and now_s - self._warned_s >= _WARNING_INTERVAL_S
            and (text := self._expiry_warning())
        ):
            self._warned_s = now_s
            self._observer.event("certificate_expires", reason=text)


def _trusted(certificates: Certificates | None) -> set[bytes]:
    """Return the CA certificates that are trusted for peers."""
    context = None if certificates is None else certificates.accepting
    return set() if context is None else set(context.get_ca_certs(binary_form=True))
