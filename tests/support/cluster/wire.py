"""A raw RESP client that never reconnects, retries or follows redirects.

Client libraries do all three, which would hide the server's behaviour from a test. Replies are
parsed by hiredis; errors are returned as `hiredis.ReplyError`, not raised.
"""

from __future__ import annotations

import select
import socket
import ssl
import time
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from types import TracebackType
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
    return f"rediss://{login}@{address}?ssl_ca_certs={quote(str(access.cacert))}"


class Wire:
    """One connection to one node; for an `Endpoint`, over TLS and logged in.

    Raises:
        OSError: The connection failed.
    """

    def __init__(
        self,
        address: str,
        *,
        timeout_s: float = REPLY_TIMEOUT_S,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
    ) -> None:
        self.address = address
        self.socket = socket.create_connection(split_address(address), connect_timeout_s)
        self.socket.settimeout(timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = hiredis.Reader()
        if access := access_of(address):
            try:
                host, _ = split_address(address)
                self.socket = access.context.wrap_socket(self.socket, server_hostname=host)
                self.send(access.login)
                access.check_login(self.read())
            except BaseException:
                self.close()
                raise

    def __enter__(self) -> Wire:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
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
                raise ConnectionError(f"{self.address} closed the connection")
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
