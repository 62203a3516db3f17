"""Client-side TLS: trusted CAs, the client certificate and the handshake.

The files are reloaded when they change, because a client may outlive a certificate. If they are
invalid at that point, for example half written, the previous ones stay in use.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import time
from typing import Any, cast

from raftkv.client.protocol import split_address
from raftkv.client.readiness import is_ready
from raftkv.system.threads import current_process

_NO_TLS = "WRONG_VERSION_NUMBER"
# The most data in one TLS record.
_RECORD_BYTES = 16 * 1024
_RECEIVE_BYTES = 4 * _RECORD_BYTES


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
        found: list[object] = []
        for path in filter(None, (self._cacert, self._cert, self._key)):
            with contextlib.suppress(OSError):
                status = os.stat(path)
                found.append((status.st_ino, status.st_size, status.st_mtime_ns))
        return found

    def _read(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=self._cacert)
        except OSError as error:
            raise _file_error(error, self._cacert) from None
        # Python turns both flags on. As in OpenSSL's tools and in the nodes, a CA need not
        # have every extension of RFC 5280; and a CA in the file is trusted even if it is no root.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self._curve is not None:
            try:
                context.set_ecdh_curve(self._curve)
            except ValueError, ssl.SSLError:
                raise ValueError(
                    f"OpenSSL has no curve {self._curve!r}; try X25519 or prime256v1"
                ) from None
        if self._cert:
            try:
                context.load_cert_chain(self._cert, self._key, password=_no_password)
            except OSError as error:
                raise _file_error(error, self._cert, self._key) from None
        return context


def _no_password() -> str:
    # Without this callback OpenSSL would prompt on the terminal.
    raise ValueError("password-protected private keys are not supported")


def _file_error(error: OSError, *paths: str | None) -> ValueError:
    from raftkv.system.text_files import first_not_plain

    files = " and ".join(filter(None, paths))
    return ValueError(first_not_plain(*paths) or f"{files}: {_reason(error)}")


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
    connected.setblocking(False)
    try:
        wrapped = _EncryptedSocket(connected, tls.context(), server_name(address))
        wrapped.handshake(time.monotonic() + left_s)
    except ssl.SSLError as error:
        raise explained(error) from None
    return cast(socket.socket, wrapped)


class _EncryptedSocket:
    """TLS over a non-blocking socket; raises `BlockingIOError` like a plain one.

    It is no `SSLSocket`, because gevent replaces that class with one that not every thread may use;
    see `raftkv.system.threads`.

    Invariant: no whole record stays buffered, so polling the descriptor misses no reply.
    """

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, name: str) -> None:
        self._socket = connected
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self._unsent = b""
        # How much of the caller's data is encrypted, but not yet reported as sent.
        self._taken = 0
        self._has_ended = False
        self.fileno = connected.fileno

    def __getattr__(self, name: str) -> Any:
        # Not the other ways to send or receive, which would bypass TLS.
        if name not in ("close", "setblocking", "setsockopt", "shutdown"):
            raise AttributeError(name)
        return getattr(self._socket, name)

    def handshake(self, end_s: float) -> None:
        process = current_process()
        while True:
            with contextlib.suppress(BlockingIOError):
                return self._continue_handshake()
            left_s, writes = end_s - time.monotonic(), bool(self._unsent)
            if not is_ready(self.fileno(), left_s, reads=not writes, writes=writes):
                raise TimeoutError("the TLS handshake timed out")
            process.check()

    def _continue_handshake(self) -> None:
        peeked = b""
        while True:
            try:
                self._feed_handshake(peeked)
            except ssl.SSLWantReadError:
                self._flush()
                if not (peeked := self._socket.recv(_RECEIVE_BYTES, socket.MSG_PEEK)):
                    self._incoming.write_eof()
            except ssl.SSLError:
                with contextlib.suppress(OSError):
                    self._flush()  # The alert tells the server why.
                raise
            else:
                return self._flush()

    def _feed_handshake(self, peeked: bytes) -> None:
        """Consume what the handshake needs; later records stay where a poll sees them."""
        if peeked:
            self._incoming.write(peeked)
        try:
            self._tls.do_handshake()
        finally:
            self._socket.recv(len(peeked) - len(self._incoming.read()))

    def recv(self, _size: int, _flags: int = 0) -> bytes:
        """Return the available data. Both arguments are ignored, so MSG_PEEK consumes it too."""
        if self._has_ended:
            return b""
        is_open = self._incoming.write(self._socket.recv(_RECEIVE_BYTES)) > 0
        data = b""
        try:
            while self._incoming.pending:
                if not (part := self._tls.read(_RECORD_BYTES)):
                    is_open = False
                    break
                data += part
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            if not data:
                raise
            is_open = False
        if not is_open:
            # TLS can end before TCP does; from now on, a poll returns at once.
            self._has_ended = True
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RD)
        elif not data:
            raise BlockingIOError
        return data

    def send(self, data: bytes | memoryview) -> int:
        """Send one record. After `BlockingIOError`, the caller must offer the same data again.

        The server can read nothing of an incomplete record, so only reported bytes can execute.
        """
        if not self._taken:
            self._taken = self._tls.write(data[:_RECORD_BYTES])
            self._unsent += self._outgoing.read()
        self._send_unsent()
        sent, self._taken = self._taken, 0
        return sent

    def _flush(self) -> None:
        self._unsent += self._outgoing.read()
        self._send_unsent()

    def _send_unsent(self) -> None:
        while self._unsent:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
