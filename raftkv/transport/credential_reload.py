"""Keeps certificates and the peer secret as their files are, while the node runs.

Owns what is in force, when the files are looked at, and the alarm for a certificate that
ends soon. New connections get what is in force at that moment. Links between nodes begin anew
when somebody may have lost the right to them; connections of clients stay until they end.

Invariant: what is broken is named and changes nothing. A key and its certificate cannot be
replaced at one moment, so files are in force only once they fit each other, and are
complained about only when they have stayed as they are for one more look.

Who calls: `node`, on the thread of the event loop.
"""

from __future__ import annotations

import contextlib
import os
import ssl
from collections.abc import Callable, Mapping
from typing import Final, Literal

from raftkv.config.schema import Config
from raftkv.errors import ConfigError
from raftkv.seams import Observer
from raftkv.transport.mesh import PeerMesh, TlsContexts
from raftkv.transport.peer_secret import load_secrets
from raftkv.transport.tls_certificates import Certificates, read_certificates, uses_tls

LOOK_S: Final = 5.0
_DAY_S: Final = 86_400
# A certificate that ends in less time than this, and in less than a third of its life, is an
# alarm: some live for a day only.
_SOON_S: Final = 14 * _DAY_S
_TELL_AGAIN_S: Final = _DAY_S

TLS_METRICS: Final[Mapping[str, str]] = {
    "certificate_ends_seconds": "When the certificate of this node ends, since the Unix epoch",
    "files_refused": "1 while a changed certificate, CA or peer secret is broken and not in use",
    "handshakes_failed_total": "Connections of clients that failed in their TLS handshake",
}

_Look = tuple[tuple[int, int, int, int] | None, ...]


class Renewal:
    """What is in force; see the module.

    Attributes:
        certificates: None where nothing uses TLS.
        secrets: What peers may know.
        peers: For `PeerMesh`; None where links are without TLS.
        refusal: Why changed files are not in use; empty while there is no reason.
    """

    def __init__(self, config: Config, observer: Observer, wall_ms: Callable[[], int]) -> None:
        """Read the files.

        Raises:
            ConfigError: Names the setting, the file and what is wrong with it.
        """
        self._config = config
        self._observer = observer
        self._wall_ms = wall_ms
        self._seen = self._refused = self._look()
        self._told_s = -_TELL_AGAIN_S
        self._mesh: PeerMesh | None = None
        self.refusal = ""
        self.secrets = load_secrets(config.security.peer_secret_file)
        self.certificates = read_certificates(config) if uses_tls(config) else None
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

    def serve(self, mesh: PeerMesh) -> None:
        """Tell the links of this node what changes from now on."""
        self._mesh = mesh
        mesh.set_secrets(self.secrets)

    def context_for(self, port: Literal["clients", "admin"]) -> Callable[[], ssl.SSLContext] | None:
        """Return what gives a listener the context in force; None for a port without TLS."""
        if self.certificates is None or getattr(self.certificates, port) is None:
            return None

        def current() -> ssl.SSLContext:
            context: ssl.SSLContext = getattr(self.certificates, port)
            return context

        return current

    @property
    def warning(self) -> str:
        """What somebody has to do; empty if nothing."""
        if self.refusal:
            return f"changed files are not in use: {self.refusal}"
        if self.certificates is None:
            return ""
        validity = self.certificates.validity
        left_s = validity.ends_s - self._wall_ms() // 1000
        if left_s >= min(_SOON_S, (validity.ends_s - validity.begins_s) // 3):
            return ""
        path = self._config.tls.cert_file
        if left_s <= 0:
            return f"the certificate {path} has expired: replace the file"
        left = f"{left_s // _DAY_S} days" if left_s >= 2 * _DAY_S else f"{left_s // 3600} hours"
        return f"the certificate {path} expires in {left}: replace the file"

    def counters(self) -> dict[str, int]:
        """Numbers for metrics, as far as they are known here; see `TLS_METRICS`."""
        counts = {"files_refused": int(bool(self.refusal))}
        if self.certificates is not None:
            counts["certificate_ends_seconds"] = self.certificates.validity.ends_s
        return counts

    # ------------------------------------------------------------ changes

    def _look(self) -> _Look:
        """Return what tells one state of the files from another."""
        files = self._config.tls
        paths = [self._config.security.peer_secret_file]
        if uses_tls(self._config):
            paths += [files.cert_file, files.key_file, files.ca_file]
        found: list[tuple[int, int, int, int] | None] = []
        for path in filter(None, paths):
            status = None
            with contextlib.suppress(OSError):
                status = os.stat(path)
            found.append(
                status and (status.st_ino, status.st_size, status.st_mtime_ns, status.st_mode)
            )
        return tuple(found)

    def look(self, *, at_once: bool = False) -> None:
        """Take over files that have changed and are whole.

        Args:
            at_once: Somebody says that they are whole: a broken one is complained about now.
        """
        seen = self._look()
        if seen != self._seen:
            try:
                self._take(seen)
            except ConfigError as error:
                if at_once or seen == self._refused:
                    self._refuse(error.problems[0])
                self._refused = seen
        self._tell_of_the_end()

    def _refuse(self, problem: str) -> None:
        if problem != self.refusal:
            self.refusal = problem
            self._observer.event("credentials_refused", reason=problem)

    def _take(self, seen: _Look) -> None:
        """Read all files, and use them if all are good."""
        config = self._config
        secrets = load_secrets(config.security.peer_secret_file)
        certificates = read_certificates(config) if uses_tls(config) else None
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

    def _tell_of_the_end(self) -> None:
        """Say once a day that the certificate ends soon."""
        now_s = self._wall_ms() // 1000
        if not self.refusal and now_s - self._told_s >= _TELL_AGAIN_S and (text := self.warning):
            self._told_s = now_s
            self._observer.event("certificate_expires", reason=text)


def _trusted(certificates: Certificates | None) -> set[bytes]:
    """Return the CAs by which peers are known."""
    context = None if certificates is None else certificates.accepting
    return set() if context is None else set(context.get_ca_certs(binary_form=True))
