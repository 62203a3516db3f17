"""How a client knows the nodes to which it connects over TLS, and they it.

Owns the files that it was given, and reads them again when they have changed: a client may
live longer than a certificate. Files that are broken by then are ignored, since whoever
writes them may not be done; those that were read before stay in use.

Used by the connections of both clients, and by `raftkv bench`.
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
        cacert: File with certificates of CAs; None for those that the system trusts.
        cert: File with the client's own certificate; None for none.
        key: File with its key; None if that is in the same file.

    Raises:
        ValueError: A file is missing or broken; the text names it.
    """

    def __init__(
        self, cacert: str | None = None, cert: str | None = None, key: str | None = None
    ) -> None:
        if key and not cert:
            raise ValueError(f"{key} is a key without a certificate")
        self._cacert, self._cert, self._key = cacert, cert, key
        self._seen = self._look()
        self._context = self._read()

    def context(self) -> ssl.SSLContext:
        """Return what the next connection needs."""
        seen = self._look()
        if seen != self._seen:
            with contextlib.suppress(ValueError):
                self._context = self._read()
                self._seen = seen
        return self._context

    def _look(self) -> list[tuple[int, int, int]]:
        found = []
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
        if self._cert:
            try:
                context.load_cert_chain(self._cert, self._key, password=_no_password)
            except OSError as error:
                files = " and ".join(filter(None, (self._cert, self._key)))
                raise ValueError(f"{files}: {_reason(error)}") from None
        return context


def _no_password() -> str:
    # OpenSSL would ask on the terminal.
    raise ValueError("the key of the certificate has a password, which is not supported")


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return error.strerror or str(error)


def server_name(address: str) -> str:
    """Return the host whose certificate a node at that address has to show."""
    return split_address(address)[0].rstrip(".")


def explained(error: ssl.SSLError) -> ConnectionError:
    """Return the same in words for people."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return ConnectionError(f"its certificate is not trusted: {error.verify_message}")
    if error.reason == _NO_TLS:
        return ConnectionError("it does not speak TLS on this port")
    return ConnectionError(f"TLS failed: {_reason(error)}")


def encrypted(connected: socket.socket, address: str, tls: Tls, left_s: float) -> socket.socket:
    """Shake hands over a connected socket; return what can be used like one that does not block.

    Raises:
        OSError: The other side is not trusted, or speaks no TLS.
    """
    connected.settimeout(max(0.001, left_s))
    try:
        wrapped = tls.context().wrap_socket(connected, server_hostname=server_name(address))
    except ssl.SSLError as error:
        raise explained(error) from None
    return cast(socket.socket, _EncryptedSocket(wrapped))


class _EncryptedSocket:
    """Says of TLS what a socket says that does not block, where Python's ssl has other words.

    Invariant: nothing that has arrived stays in it, since reads are larger than a record of
    TLS. So whoever waits for its descriptor misses nothing.
    """

    def __init__(self, wrapped: ssl.SSLSocket) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped, name)

    def recv(self, size: int, _flags: int = 0) -> bytes:
        """Return what has arrived; it is taken, also when the flags only ask for a look."""
        try:
            return self._wrapped.recv(size)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None

    def send(self, data: bytes | memoryview) -> int:
        """Send what goes at once."""
        try:
            return self._wrapped.send(data)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None
