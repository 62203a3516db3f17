"""Examines one address: returns the node's report, or the cause of the failure.

A PING comes first, so a password goes only to a port that speaks the Redis protocol, and a node
that is slow to check a login is told from one that hangs. If the PING fails on an open port, it is
repeated with TLS turned on or off, and without credentials, to learn what the port expects.
A node that does not reply is asked whether it is busy.

Every request is one that a node without a leader answers.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.diagnosis import causes
from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.client import retry_policy
from raftkv.client._sync.connection import Channel, Connection, open_channel
from raftkv.client.cluster_check import ASK_CLUSTER_ID, ClusterCheck, WrongClusterError, cluster_in
from raftkv.client.protocol import Login, encode_request, unreachable
from raftkv.client.status import NodeStatus, members_from_reply, status_from_reply, unqueried
from raftkv.client.topology import Route
from raftkv.errors import ConnectFailedError, ConnectionLostError, ProtocolError, RequestError
from raftkv.resp.busy_probe import BUSY_PROBE, Busy

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

# How long to wait for a connection, and for the first reply on it.
ANSWER_S_MAX: Final = 2.0
# A node that has just lost its leader holds a login for `timing.leader_wait_ms`.
_LOGIN_S_MAX: Final = 5.0
# A busy node looks for probes ten times a second, so it gets some time even past the deadline.
_BUSY_S_MIN: Final = 0.3
_BUSY_S_MAX: Final = 1.0
# The argument ends an HTTP request's headers, so that an admin port replies too.
_PING: Final = encode_request((b"PING", b"\r\n"))
_QUESTIONS: Final = ((b"RAFT", b"STATUS"), (b"RAFT", b"MEMBERS"), (b"INFO", b"server"))


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """What was found at one address.

    Attributes:
        status: The node's status; its `error` is set if there is a failure.
        failure: Why there is no status, or None.
        members: The node's reply to RAFT MEMBERS; empty if the user may not ask.
        info: Fields of INFO server; likewise.
        addresses: The client addresses of all members that the node named.
        cluster: Its cluster id, even if it refused the login; empty if unknown.
    """

    status: NodeStatus
    failure: ProbeFailure | None = None
    members: Sequence[dict[str, Any]] = ()
    info: dict[str, str] = field(default_factory=dict)
    addresses: Sequence[str] = ()
    cluster: str = ""

    @property
    def busy(self) -> Busy | None:
        """The long command that keeps the node from giving its status."""
        return None if self.failure is None else self.failure.busy


def failed(address: str, failure: ProbeFailure, said: str = "") -> ProbeResult:
    """Return the report of a failure; `said` is the node's error reply, if any."""
    return ProbeResult(
        NodeStatus(address=address, error=said or f"{address}: {failure.text}"), failure
    )


def examine(
    address: str,
    *,
    tls: Tls | None,
    has_certificate: bool,
    login: Login | None,
    end_s: float,
    cluster_id: str | None = None,
) -> ProbeResult:
    """Ask one node for its status, until `end_s` on the monotonic clock."""
    try:
        channel = open_channel(address, connect_s_max=_left_s(end_s), tls=tls)
    except OSError as error:
        return failed(address, causes.of_connection_error(error) or _without_tls(address, end_s))
    with contextlib.closing(channel):
        try:
            reply = _ping(channel, end_s)
        except TimeoutError:
            return failed(address, _busy(address, end_s) or ProbeFailure(Cause.NO_REPLY))
        except OSError:
            if tls is None:
                return failed(address, _with_tls(address, end_s))
            # In TLS 1.3, the server judges the client after the client has ended its handshake.
            if has_certificate:
                return failed(address, ProbeFailure(Cause.CLIENT_CERTIFICATE_REFUSED))
            return failed(address, ProbeFailure(Cause.CLIENT_CERTIFICATE_REQUIRED))
        if failure := causes.of_first_bytes(reply):
            return failed(address, failure)
        said = reply[1:].decode("utf-8", "replace").strip()
        failure = causes.of_error_reply(said)
        if failure.cause in (Cause.TOO_MANY_CLIENTS, Cause.PROTECTED_MODE):
            return failed(address, failure, said)
        return _identify(Connection(address, channel), login, cluster_id, end_s)


def _identify(
    connection: Connection, login: Login | None, pin: str | None, end_s: float
) -> ProbeResult:
    """Find out the node's cluster, and question the node unless the pin forbids it."""
    address = connection.address

    def ask(request: bytes) -> object:
        exchanged = connection.exchange(request, 1, reply_s_max=_left_s(end_s, _LOGIN_S_MAX))
        if not exchanged.replies:
            raise ConnectionError(exchanged.detail.removeprefix(f"{address}: "))
        return exchanged.replies[0]

    try:
        check = ClusterCheck(pin)
        while check.request:
            check.receive(ask(check.request))
        cluster = pin or cluster_in(ask(encode_request(ASK_CLUSTER_ID)))
    except WrongClusterError as error:
        if error.found == "":
            return failed(address, ProbeFailure(Cause.NOT_JOINED))
        cause = Cause.OTHER_CLUSTER if error.found else Cause.OTHER
        return replace(failed(address, ProbeFailure(cause, str(error))), cluster=error.found or "")
    except ConnectionError as error:
        return failed(address, causes.of_error_reply(str(error)))
    return replace(_question(connection, login, end_s), cluster=cluster or "")


def _left_s(end_s: float, longest_s: float = ANSWER_S_MAX) -> float:
    return max(0.001, min(longest_s, end_s - time.monotonic()))


def _ping(channel: Channel, end_s: float, request: bytes = _PING) -> bytes:
    """Send a PING and return the reply, or the first bytes of another protocol.

    Raises:
        OSError: The connection was closed, or no reply came in time.
    """
    end_s = time.monotonic() + _left_s(end_s)
    channel.send(request, longest_s=_left_s(end_s))
    data = b""
    while not data or not (causes.of_first_bytes(data) or data.endswith(b"\r\n")):
        if time.monotonic() >= end_s or len(data) > 4096:
            raise TimeoutError
        data += channel.receive(longest_s=_left_s(end_s))
    return data


def _busy(address: str, end_s: float) -> ProbeFailure | None:
    """Ask whether a long command blocks a node, which it says without TLS on either port."""
    end_s = time.monotonic() + max(_BUSY_S_MIN, _left_s(end_s, _BUSY_S_MAX))
    try:
        with contextlib.closing(open_channel(address, connect_s_max=_left_s(end_s))) as channel:
            failure = causes.of_first_bytes(_ping(channel, end_s, BUSY_PROBE))
    except OSError:
        return None
    return failure if failure and failure.busy else None


def _without_tls(address: str, end_s: float) -> ProbeFailure:
    """Find out what a port speaks whose TLS handshake failed."""
    if busy := _busy(address, end_s):
        return busy
    try:
        with contextlib.closing(open_channel(address, connect_s_max=_left_s(end_s))) as channel:
            return causes.of_first_bytes(_ping(channel, end_s)) or ProbeFailure(Cause.NO_TLS)
    except TimeoutError:
        return ProbeFailure(Cause.NO_REPLY)
    except OSError as error:
        return causes.of_connection_error(error) or ProbeFailure(Cause.OTHER_PORT)


def _with_tls(address: str, end_s: float) -> ProbeFailure:
    """Find out whether a port that closed a plain connection expects TLS."""
    from raftkv.client.tls import Tls

    try:
        open_channel(address, connect_s_max=_left_s(end_s), tls=Tls()).close()
    except OSError as error:
        failure = causes.of_connection_error(error)
        if failure is None or failure.cause.role == "down":
            return failure or ProbeFailure(Cause.OTHER_PORT)
    return ProbeFailure(Cause.TLS_REQUIRED)


def _question(connection: Connection, login: Login | None, end_s: float) -> ProbeResult:
    """Log in, and ask for the status, the members and INFO."""
    address = connection.address
    route = Route((address,), login=login)
    greeting, count = retry_policy.handshake(route)
    exchanged = connection.exchange(
        greeting + b"".join(map(encode_request, _QUESTIONS)),
        count + len(_QUESTIONS),
        reply_s_max=_left_s(end_s, _LOGIN_S_MAX),
    )
    replies = exchanged.replies
    if login is not None and replies and isinstance(replies[0], RequestError):
        return _refused(address, replies[0])
    if exchanged.fate is retry_policy.ExchangeStatus.TIMED_OUT:
        late = ProbeFailure(Cause.SLOW_LOGIN if login else Cause.NO_REPLY)
        return failed(address, _busy(address, end_s) or late)
    if exchanged.fate is not retry_policy.ExchangeStatus.COMPLETE:
        return failed(
            address, ProbeFailure(Cause.OTHER, exchanged.detail.removeprefix(f"{address}: "))
        )
    *greeted, slots = replies[:count]
    if follow_up := retry_policy.handshake_follow_up(slots):
        again = connection.exchange(follow_up, 1, reply_s_max=_left_s(end_s))
        slots = next(iter(again.replies), slots)
    retry_policy.accept_handshake(route, address, [*greeted, slots])
    reply, listed, info = replies[count : count + len(_QUESTIONS)]
    if isinstance(reply, RequestError):
        return _refused(address, reply)
    status = status_from_reply(address, reply)
    if status.error:
        return failed(address, ProbeFailure(Cause.OTHER_SERVER), status.error)
    members: list[dict[str, Any]] = []
    with contextlib.suppress(ProtocolError):
        members = [one for one in members_from_reply(listed) if {"id", "client"} <= one.keys()]
    addresses = [str(one["client"]) for one in members] or unqueried(
        route.members, {address: status}
    )
    return ProbeResult(status, None, members, _info_fields(info), addresses)


def _refused(address: str, error: RequestError) -> ProbeResult:
    return failed(address, causes.of_error_reply(str(error)), str(error))


def _info_fields(reply: object) -> dict[str, str]:
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else ""
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def reach(address: str, *, end_s: float) -> ProbeFailure | None:
    """Return why no TCP connection to an address can be made, or None. Nothing is sent."""
    try:
        open_channel(address, connect_s_max=_left_s(end_s)).close()
    except OSError as error:
        return causes.of_connection_error(error)
    return None


def ask_node(
    address: str,
    request: Sequence[bytes],
    *,
    tls: Tls | None,
    login: Login | None,
    longest_s: float,
) -> object:
    """Send one request to a node that was just examined; unlike a client, look for no leader.

    Raises:
        RequestError: The node did not reply, or replied with an error.
    """
    requests = [request] if login is None else [(b"AUTH", *login), request]
    try:
        channel = open_channel(address, connect_s_max=ANSWER_S_MAX, tls=tls)
    except OSError as error:
        raise ConnectFailedError(unreachable(address, error)) from None
    with contextlib.closing(channel):
        connection = Connection(address, channel)
        for one in requests:
            exchanged = connection.exchange(encode_request(one), 1, reply_s_max=longest_s)
            if not exchanged.replies:
                raise ConnectionLostError(exchanged.detail)
            if isinstance(reply := exchanged.replies[0], RequestError):
                raise reply
    return reply
