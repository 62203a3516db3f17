"""The certificate with which a resuming gateway serves its clients.

The files are validated and renewed by the rules of `transport.credential_reload`: invalid ones
change nothing, and are reported only if they are still the same at the next poll.
"""

from __future__ import annotations

import logging
import ssl
from typing import Final

from raftkv.config.schema import TlsConfig
from raftkv.errors import ConfigError
from raftkv.transport.tls_certificates import file_states, read_listener
from raftkv.transport.tls_chain import CertificateExpiry, expiry_warning, why_out_of_date

_OPTIONS: Final = {
    "tls.cert_file": "--listen-cert",
    "tls.key_file": "--listen-key",
    "tls.ca_file": "--listen-ca",
}
_WARNING_INTERVAL_S: Final = 86_400

_log = logging.getLogger("raftkv.gateway")


class ListenerTls:
    """Holds the current TLS context for clients. With `ca`, they need a certificate from it.

    Attributes:
        context: The context for new connections.
        chain: Expiry of the certificate, then of each CA above it that the files contain.
        refusal: Why the changed files are not in use, or empty.

    Raises:
        ValueError: A file is invalid. The message has the option, the path and the reason.
    """

    def __init__(self, cert: str, key: str, ca: str | None = None) -> None:
        self._files = TlsConfig(
            cert_file=cert,
            key_file=key,
            ca_file=ca or "",
            client_certificates="required" if ca else "off",
        )
        self._paths = (cert, key, ca or "")
        self._seen = self._refused = file_states(self._paths)
        self._warned_s = -_WARNING_INTERVAL_S
        self.refusal = ""
        self.context, self.chain = self._read()

    def _read(self) -> tuple[ssl.SSLContext, tuple[CertificateExpiry, ...]]:
        try:
            return read_listener(self._files)
        except ConfigError as error:
            setting, _, problem = error.problems[0].partition(":")
            raise ValueError(f"{_OPTIONS.get(setting, setting)}:{problem}") from None

    def reload(self, *, at_once: bool = False) -> None:
        """Replace `context` if the files have changed and are valid.

        Args:
            at_once: Report an invalid file immediately, because the operator asked for the reload.
        """
        seen = file_states(self._paths)
        if seen == self._seen and not self.refusal:
            return
        try:
            self.context, self.chain = self._read()
        except (ValueError, OSError) as error:
            if (at_once or seen == self._refused) and str(error) != self.refusal:
                self.refusal = str(error)
                _log.warning("changed files are not in use: %s", error)
            self._refused = seen
            return
        self._seen, self.refusal = seen, ""
        _log.info("reloaded the certificate %s", self._files.cert_file)

    def expired(self, now_s: int) -> str:
        """Return which certificate of the chain has expired or is not valid yet, or ""."""
        return why_out_of_date(self.chain, now_s)

    def warn_of_expiry(self, now_s: int) -> None:
        """Log at most once a day that the certificate or its CA is about to expire."""
        text = expiry_warning(self.chain, now_s)
        if text and now_s - self._warned_s >= _WARNING_INTERVAL_S:
            self._warned_s = now_s
            _log.warning("%s", text)
