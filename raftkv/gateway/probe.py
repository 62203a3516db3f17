"""The connection that the gateway uses to query a node for the leader and the members.

It uses the gateway's credentials; client traffic is never sent over it.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Sequence
from typing import Any, Final

from raftkv.client._async.connection import open_streams
from raftkv.client.cluster_check import ASK_CLUSTER_ID, ClusterCheck, cluster_in
from raftkv.client.protocol import (
    NOT_READY,
    Login,
    ReplyReader,
    decode_text,
    encode_request,
    split_address,
)
from raftkv.client.status import members_from_reply, status_from_reply
from raftkv.client.tls import Tls
from raftkv.errors import NoLeaderError, ProtocolError
from raftkv.gateway import previous_release
from raftkv.gateway.clock import Clock
from raftkv.gateway.routing import ProbeAnswer
from raftkv.resp.busy_probe import BUSY_PROBE, decode_busy_reply
from raftkv.system.resolver import SocketAddress
from raftkv.types.protected_mode import ASK_PROTECTED

CONNECT_S: Final = 1.0
REPLY_S: Final = 10.0
# Nodes throttle an address after failed logins, and all clients share the gateway's address.
LOGIN_RETRY_S: Final = 30.0
_REPLY_BYTES_MAX: Final = 1024 * 1024
_QUESTIONS: Final = [(b"RAFT", b"STATUS"), (b"RAFT", b"MEMBERS"), (b"RAFT", b"ROUTING")]


class Probe:
    """Queries one node for its status and the members, reconnecting when necessary.

    Attributes:
        is_exposed: Other machines can connect to the gateway, so it asks whether to refuse them.
    """

    def __init__(
        self, address: str, login: Login | None, tls: Tls | None, pin: str | None, clock: Clock
    ) -> None:
        self._clock = clock
        self._pin = pin
        self.address = address
        self._login = login
        self._tls = tls
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._endpoint = ("", 0)
        self._connected_s = 0.0
        self.is_exposed = self._is_open = False
        self._needs_login = False
        self._login_due_s = 0.0
        self._login_error = ""
        self._cluster_id = ""

    def close(self) -> None:
        if self._streams is not None:
            reader, writer = self._streams
            writer.transport.abort()
            if error := reader.exception():
                error.__traceback__ = None  # It refers to the reader: a cycle.
            self._streams = None

    def use_login(self, login: Login) -> None:
        """Use this from the next login on, without waiting out an earlier refusal."""
        self._login, self._login_due_s = login, 0.0

    async def login_refusal(self) -> str:
        """Return the node's error for the login, or ""; raises as `ask` does."""
        await self.ask()
        return self._login_error

    async def ask(self) -> ProbeAnswer:
        """Query the node's status and member list.

        Raises:
            OSError: The node did not answer, or does not belong to the pinned cluster.
            ProtocolError: The server is not a raftkv node.
        """
        try:
            if self._streams is not None:
                try:
                    return await self._ask()
                except ConnectionError:
                    self.close()  # The node may have closed only this connection.
            await self._connect()
            self._connected_s = self._clock.now_s()
            self._is_open = await self._serves_anybody()
            await self._check_cluster()
            self._needs_login = True
            return await self._ask()
        except BaseException:
            self.close()
            raise

    async def is_busy(self) -> bool:
        """Ask whether the node is in the middle of a long command. The probe is then used up.

        Raises:
            OSError: The node did not answer.
        """
        self._tls = None  # A busy node makes no handshake.
        await self._connect()
        assert self._streams is not None
        reader, writer = self._streams
        writer.write(BUSY_PROBE)
        return decode_busy_reply(await reader.read(_REPLY_BYTES_MAX)) is not None

    async def _connect(self) -> None:
        host, port = split_address(self.address)
        # Not cached: clients are sent to the address that is found here.
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        failure: OSError = ConnectionError("the host name resolves to no address")
        for family, *_, target in found:
            self._endpoint = (str(target[0]), port)
            try:
                async with self._clock.timeout(CONNECT_S):
                    connected = await SocketAddress(family, target).connect()
                self._streams = await open_streams(connected, self.address, self._tls, REPLY_S)
                return
            except OSError as error:
                failure = error
        try:
            raise failure
        finally:
            del failure  # Its traceback refers to this frame: a cycle.

    async def _serves_anybody(self) -> bool:
        """Ask on a new connection whether the node needs no login."""
        (pong,) = await self.exchange([(b"PING",)])
        if str(pong).startswith("DENIED"):
            raise ConnectionError(str(pong))
        return not str(pong).startswith("NOAUTH")

    async def _is_protected(self, reply: object) -> bool:
        """Read the reply to `ASK_PROTECTED`, or judge in place of a node that cannot."""
        if not previous_release.lacks_protected_mode(reply):
            return bool(reply)
        if self._tls is not None and self._tls.has_certificate:
            return False
        if self._is_open:
            # This connection may have logged in, and would not notice a new password.
            with contextlib.closing(
                Probe(self.address, None, self._tls, None, self._clock)
            ) as other:
                await other._connect()
                self._is_open = await other._serves_anybody()
        return self._is_open

    async def _check_cluster(self) -> None:
        check = ClusterCheck(self._pin)
        while check.request:
            (reply,) = await self._send(check.request, 1)
            check.receive(reply)

    async def _log_in(self) -> None:
        if self._login is None or not self._needs_login or self._clock.now_s() < self._login_due_s:
            return
        (reply,) = await self.exchange([(b"AUTH", *self._login)])
        self._needs_login = isinstance(reply, Exception)
        self._login_error = _text(reply) if self._needs_login else ""
        # A node without a leader rejects a password with the same words, as CLUSTERDOWN.
        if "invalid username-password pair" in str(reply):
            self._login_due_s = self._clock.now_s() + LOGIN_RETRY_S

    async def _ask(self) -> ProbeAnswer:
        await self._log_in()
        asked_s = self._clock.now_s()
        questions = [*_QUESTIONS, ASK_PROTECTED] if self.is_exposed else _QUESTIONS
        reply, members, routing, *protection = await self.exchange(questions)
        is_protected = bool(protection) and await self._is_protected(protection[0])
        refusal = next((one for one in (reply, members) if isinstance(one, Exception)), None)
        status = None if isinstance(reply, Exception) else status_from_reply(self.address, reply)
        if status is not None and status.error:
            raise ProtocolError(status.error)
        named = None if status else cluster_in(*await self.exchange([ASK_CLUSTER_ID]))
        if cluster_id := status.cluster_id if status else named:
            if self._cluster_id not in ("", cluster_id):
                self._login_due_s = 0.0  # It was another cluster that refused the login.
            self._cluster_id = cluster_id
        return ProbeAnswer(
            address=self.address,
            endpoint=self._endpoint,
            asked_s=asked_s,
            connected_s=self._connected_s,
            status=status,
            named_cluster=named,
            refusal="" if refusal is None else self._login_error or _text(refusal),
            members=() if refusal else _client_addresses(members),
            redirects=routing == b"redirect",
            is_open=self._is_open,
            is_protected=is_protected,
            lets_outsiders_in=any(map(previous_release.lacks_protected_mode, protection)),
        )

    async def exchange(self, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        """Send requests on the connection that `ask` has opened."""
        return await self._send(b"".join(map(encode_request, requests)), len(requests))

    async def _send(self, payload: bytes, reply_count: int) -> list[Any]:
        assert self._streams is not None
        reader, writer = self._streams
        writer.write(payload)
        parser, received = ReplyReader(), 0
        replies: list[Any] = []
        async with self._clock.timeout(REPLY_S):
            while len(replies) < reply_count:
                if (reply := parser.next_reply()) is not NOT_READY:
                    replies.append(reply)
                    continue
                data = await reader.read(_REPLY_BYTES_MAX)
                if not data:
                    raise ConnectionError(str(replies[-1]) if replies else "closed by the server")
                received += len(data)
                if received > _REPLY_BYTES_MAX:
                    raise ProtocolError(f"the reply exceeds {_REPLY_BYTES_MAX} bytes")
                parser.feed(data)
        return replies


def _text(error: object) -> str:
    """Return an error's text with its error code, which the parser strips from some errors."""
    return f"CLUSTERDOWN {error}" if isinstance(error, NoLeaderError) else str(error)


def _client_addresses(reply: object) -> tuple[str, ...]:
    found = [member.get("client") for member in members_from_reply(reply)]
    addresses = tuple(decode_text(one) if isinstance(one, bytes) else str(one) for one in found)
    try:
        for address in addresses:
            split_address(address)
    except ValueError as error:
        raise ProtocolError(f"invalid member address: {error}") from None
    return addresses
