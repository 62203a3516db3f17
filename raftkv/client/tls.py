"""Client-side TLS: trusted CAs, the client certificate and the handshake.

The files are reloaded when they change, because a client may outlive a certificate. If they are
invalid at that point, for example half written, the previous ones stay in use.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
from typing import Any, cast

from raftkv.client.protocol import split_address

_NO_TLS = "WRONG_VERSION_NUMBER"


class Tls:
    """The CAs that a client trusts, and its own certificate.

    Args:
        cacert: CA certificate file; None for the system's CAs.
        cert: Client certificate file, or None.
        key: Private key file; None if the key is in `cert`.
        curve: The only curve for the key exchange; None for the system's choice.

    Raises:
        ValueError: A file is missing or invalid; the message names it.
    """

    def __init__(
        self,
        cacert: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        curve: str | None = None,
    ) -> None:
        if key and not cert:
            raise ValueError(f"key file {key} was given without a certificate")
        self._cacert, self._cert, self._key = cacert, cert, key
        self._curve = curve
        self._seen = self._file_stamps()
        self._context = self._read()

    def __reduce__(self) -> tuple[Any, ...]:
        return Tls, (self._cacert, self._cert, self._key, self._curve)

    def with_curve(self, curve: str) -> Tls:
        """Return a copy that offers only this curve; raises `ValueError` for an unknown one."""
        return Tls(self._cacert, self._cert, self._key, curve)

    @property
    def has_certificate(self) -> bool:
        return bool(self._cert)

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection, reloading changed files."""
        seen = self._file_stamps()
        if seen != self._seen:
            with contextlib.suppress(ValueError):
                self._context = self._read()
                self._seen = seen
        return self._context

    def _file_stamps(self) -> list[object]:
        # gevent replaces the class, and older contexts cannot wrap its sockets.
        found: list[object] = [ssl.SSLContext]
        for path in filter(None, (self._cacert, self._cert, self._key)):
            with contextlib.suppress(OSError):
                status = os.stat(path)
                found.append((status.st_ino, status.st_size, status.st_mtime_ns))
        return found

    def _read(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=self._cacert)
        except OSError as error:
            raise ValueError(f"{self._cacert}: {_reason(error)}") from None
        # Python 3.13 turned both flags on. As in OpenSSL's tools and in the nodes, a CA need not
        # have every extension of RFC 5280; and a CA in the file is trusted even if it is no root.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self._curve is not None:
            try:
                context.set_ecdh_curve(self._curve)
            except (ValueError, ssl.SSLError):
                raise ValueError(
                    f"OpenSSL has no curve {self._curve!r}; try X25519 or prime256v1"
                ) from None
        if self._cert:
            try:
                context.load_cert_chain(self._cert, self._key, password=_no_password)
            except OSError as error:
                files = " and ".join(filter(None, (self._cert, self._key)))
                raise ValueError(f"{files}: {_reason(error)}") from None
        return context


def _no_password() -> str:
    # Without this callback OpenSSL would prompt on the terminal.
    raise ValueError("password-protected private keys are not supported")


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return error.strerror or str(error)


def server_name(address: str) -> str:
    """Return the host name that the node's certificate must match."""
    return split_address(address)[0].rstrip(".")


def explained(error: ssl.SSLError) -> ConnectionError:
    """Convert an SSL error to a `ConnectionError` with a readable message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return ConnectionError(f"the server's certificate is not trusted: {error.verify_message}")
    if error.reason == _NO_TLS:
        return ConnectionError("the server does not use TLS on this port")
    return ConnectionError(f"TLS failed: {_reason(error)}")


def encrypted(connected: socket.socket, address: str, tls: Tls, left_s: float) -> socket.socket:
    """Perform the TLS handshake and return an object that acts like a non-blocking socket.

    Raises:
        OSError: The server is not trusted or does not use TLS.
    """
    connected.settimeout(max(0.001, left_s))
    try:
        wrapped = tls.context().wrap_socket(connected, server_hostname=server_name(address))
    except ssl.SSLError as error:
        raise explained(error) from None
    return cast(socket.socket, _EncryptedSocket(wrapped))


class _EncryptedSocket:
    """Adapts an `SSLSocket` to raise `BlockingIOError` like a plain non-blocking socket.

    Invariant: no received data stays buffered, because reads are larger than a TLS record. Polling
    the file descriptor therefore misses nothing.
    """

    def __init__(self, wrapped: ssl.SSLSocket) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped, name)

    def recv(self, size: int, _flags: int = 0) -> bytes:
        """Return the available data. Flags are ignored, so MSG_PEEK consumes it too."""
        try:
            return self._wrapped.recv(size)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None

    def send(self, data: bytes | memoryview) -> int:
        try:
            return self._wrapped.send(data)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None
