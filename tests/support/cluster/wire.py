"""A raw RESP client that never reconnects, retries or follows redirects.

Client libraries do all three, which would hide the server's behaviour from a test. Replies are
parsed by hiredis; errors are returned as `hiredis.ReplyError`, not raised.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import ssl
import time
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import quote

import hiredis

ReplyError = hiredis.ReplyError
# Longer than any server deadline, so a timeout is the server's fault.
REPLY_TIMEOUT_S = 20.0
CONNECT_TIMEOUT_S = 5.0


def encode(*arguments: str | bytes | int) -> bytes:
    """Return one request as RESP."""
    return bytes(hiredis.pack_command(arguments))


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


@dataclass(frozen=True)
class Access:
    """The CA and the login that a client needs."""

    cacert: Path
    user: str
    password: str

    @cached_property
    def context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.cacert)

    @property
    def login(self) -> bytes:
        return encode("AUTH", self.user, self.password)

    def check_login(self, reply: object) -> None:
        """Raise `ConnectionError` if the login may succeed later; a denial fails the test."""
        assert not str(reply).startswith("WRONGPASS"), f"{self.user} was denied: {reply}"
        if reply != b"OK":
            raise ConnectionError(f"{self.user} cannot log in: {reply}")


class Endpoint(str):
    """A `host:port` at which the clients of these tests use TLS and log in, if it has `access`."""

    access: Access | None

    def __new__(cls, address: str, access: Access | None) -> Endpoint:
        endpoint = super().__new__(cls, address)
        endpoint.access = access
        return endpoint


def access_of(address: str) -> Access | None:
    return address.access if isinstance(address, Endpoint) else None


def url_of(address: str) -> str:
    """Return the URL of an address, for our Python client and redis-py."""
    if (access := access_of(address)) is None:
        return f"redis://{address}"
    login = f"{access.user}:{quote(access.password, safe='')}"
    if access.context is None:
        return f"redis://{login}@{address}"
    return f"rediss://{login}@{address}?ssl_ca_certs={quote(str(access.cacert))}"


def take_replies(reader: hiredis.Reader, data: bytes | bytearray) -> list[Any]:
    """Feed bytes to a parser, and return the replies that are now complete."""
    reader.feed(bytes(data))
    replies = []
    while (reply := reader.gets()) is not False:
        replies.append(reply)
    return replies


class ClosedError(ConnectionError):
    """The server closed the connection in order, without a reset."""


class Wire:
    """One connection to one server; for an `Endpoint`, over TLS and logged in.

    Args:
        address: `host:port`, or the path of a Unix socket.
        tls: The TLS context for an address that is no `Endpoint`.
        error: The type of error replies.

    Raises:
        OSError: The connection failed.
    """

    def __init__(
        self,
        address: str,
        tls: ssl.SSLContext | None = None,
        *,
        timeout_s: float = REPLY_TIMEOUT_S,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        error: type = ReplyError,
    ) -> None:
        self.address = address
        self._reader = hiredis.Reader(replyError=error)
        access = access_of(address)
        if is_path := address.startswith("/"):
            self.socket = socket.socket(socket.AF_UNIX)
        else:
            self.socket = socket.create_connection(split_address(address), connect_timeout_s)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            self.socket.settimeout(timeout_s)
            if is_path:
                self.socket.connect(address)
            if tls := access.context if access else tls:
                host, _ = split_address(address)
                self.socket = tls.wrap_socket(self.socket, server_hostname=host)
            if access:
                self.send(access.login)
                access.check_login(self.read())
        except BaseException:
            self.socket.close()
            raise

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def read(self) -> Any:
        """Return the next reply.

        Raises:
            ConnectionError: The node closed the connection first.
            TimeoutError: No reply arrived in time.
        """
        while (reply := self._reader.gets()) is False:
            data = self.socket.recv(65536)
            if not data:
                raise ClosedError(f"{self.address} closed the connection")
            self._reader.feed(data)
        return reply

    def call(self, *arguments: str | bytes | int) -> Any:
        """Send one request and return its reply."""
        self.send(encode(*arguments))
        return self.read()

    def pipeline(self, requests: list[tuple[str | bytes | int, ...]]) -> list[Any]:
        """Send all requests at once and return their replies."""
        self.send(b"".join(encode(*request) for request in requests))
        return [self.read() for _ in requests]

    def last_replies(self) -> list[Any]:
        """Return the replies up to the orderly end of the connection."""
        replies = []
        with contextlib.suppress(ClosedError):
            while True:
                replies.append(self.read())
        return replies

    def read_to_end(self, limit_s: float = REPLY_TIMEOUT_S) -> bytes:
        """Return every byte up to the end of the connection.

        Raises:
            TimeoutError: The node did not close it in time.
        """
        parts = []
        end_s = time.monotonic() + limit_s
        while True:
            ready, _, _ = select.select([self.socket], [], [], max(0, end_s - time.monotonic()))
            if not ready:
                raise TimeoutError(f"{self.address} kept the connection; sent {parts!r}")
            try:
                data = self.socket.recv(65536)
            except ConnectionResetError:
                return b"".join(parts)
            if not data:
                return b"".join(parts)
            parts.append(data)


def call(address: str, *arguments: str | bytes | int, timeout_s: float = REPLY_TIMEOUT_S) -> Any:
    """Send one request over a new connection."""
    with Wire(address, timeout_s=timeout_s) as wire:
        return wire.call(*arguments)


class AsyncWire:
    """`Wire` for asyncio. Without `timeout_s`, the caller bounds each wait."""

    def __init__(self, reader, writer, timeout_s: float | None = None) -> None:
        self._stream, self.writer, self._timeout_s = reader, writer, timeout_s
        self._reader = hiredis.Reader()

    @classmethod
    async def open(cls, address: str) -> AsyncWire:
        access = access_of(address)
        tls = access and access.context
        wire = cls(*await asyncio.open_connection(*split_address(address), ssl=tls))
        if access:
            try:
                wire.send(access.login)
                access.check_login(await wire.read())
            except BaseException:
                wire.close()
                raise
        return wire

    def close(self) -> None:
        # Closing TLS in order would wait for a node that may be frozen.
        self.writer.transport.abort()

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def read(self) -> Any:
        while (reply := self._reader.gets()) is False:
            if not (data := await asyncio.wait_for(self._stream.read(65536), self._timeout_s)):
                raise ClosedError("closed")
            self._reader.feed(data)
        return reply

    async def call(self, *arguments: str | bytes | int) -> Any:
        self.send(encode(*arguments))
        return await self.read()
