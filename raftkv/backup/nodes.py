"""The client's side of `RAFT BACKUP`: a blocking connection to one node of a cluster at a time."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from raftkv.backup.backup_file import Origin
from raftkv.backup.records import BackupError, NodeFailedError
from raftkv.client._sync.connection import Connection, open_connection
from raftkv.client.protocol import Login, encode_arguments, encode_request, unreachable
from raftkv.client.retry_policy import ExchangeStatus
from raftkv.client.status import members_from_reply
from raftkv.engine.ready import KIND_CONFIGURATION
from raftkv.errors import CommandError, ProtocolError, RequestError

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

CONNECT_S_MAX: Final = 2.0
# A request that takes longer continues only while the node answers on another connection.
REPLY_S: Final = 10.0
# Limit: how many times that happens. A snapshot takes about 15 s per million keys.
WAITS_MAX: Final = 360
_CONFIGURATION: Final = bytes((KIND_CONFIGURATION,))
_DENIALS: Final = ("NOAUTH", "NOPERM", "WRONGPASS")

T = TypeVar("T")


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to `RAFT BACKUP BEGIN`; docs/reference/backups.md describes the fields."""

    node: bytes
    version: bytes
    cluster_id: bytes
    index: int
    size: int
    time_ms: int

    @property
    def origin(self) -> Origin:
        return Origin(
            node=self.node.decode(errors="replace"),
            version=self.version.decode(errors="replace"),
            taken_ms=self.time_ms,
            snapshot_bytes=self.size,
        )


class LogReply(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to `RAFT BACKUP LOG`; docs/reference/backups.md describes the fields."""

    cluster_id: bytes
    first_index: int
    previous_term: int
    applied_index: int
    revision: int
    state_hash: bytes
    time_ms: int
    terms: list[int]
    records: list[bytes]


class Nodes:
    """Talks to the first of a cluster's nodes, until `rotate` chooses the next.

    Requests raise:
        NodeFailedError: The node is unreachable, cut off, too old, or holds no data.
        BackupError: The login or the permission was denied.

    Attributes:
        addresses: The given nodes and the members that they listed; the current one is first.
    """

    def __init__(
        self, addresses: Sequence[str], *, login: Login | None = None, tls: Tls | None = None
    ) -> None:
        self.addresses = list(addresses)
        self._given = frozenset(addresses)
        self._login = login
        self._tls = tls
        self._connection: Connection | None = None
        self._refused_login: set[str] = set()

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def rotate(self) -> None:
        self.close()
        self.addresses.append(self.addresses.pop(0))

    def begin(self, *, keeps_log: bool = False) -> Offer:
        """Have the node take a snapshot."""
        return self._decode(self._ask("BEGIN", *["KEEPLOG"] * keeps_log), Offer)

    def blocks_of(self, offer: Offer) -> Callable[[], bytes]:
        """Return a function that fetches the next block of the snapshot."""
        offset = 0

        def next_block() -> bytes:
            nonlocal offset
            block = self._ask("READ", offer.index, offset)
            if not isinstance(block, bytes):
                raise self._failed("unexpected reply to RAFT BACKUP READ")
            offset += len(block)
            return block

        return next_block

    def read_log(self, first: int) -> LogReply:
        reply = self._decode(self._ask("LOG", first), LogReply)
        if len(reply.terms) != len(reply.records):
            raise self._failed("unexpected reply to RAFT BACKUP LOG")
        if any(record[:1] == _CONFIGURATION for record in reply.records):
            # All the known members may be replaced while this connection lasts.
            self.learn_members()
        return reply

    def learn_members(self) -> None:
        """Replace the learned addresses with the current members, if the user may list them."""
        with contextlib.suppress(ProtocolError, KeyError):
            members = members_from_reply(self._call("RAFT", "MEMBERS"))
            listed = [str(member["client"]) for member in members]
            current, *others = self.addresses
            kept = [one for one in others if one in self._given or one in listed]
            self.addresses = list(dict.fromkeys([current, *kept, *listed]))

    def _ask(self, *arguments: str | int) -> object:
        """Send a subcommand of `RAFT BACKUP`, and raise if the reply is an error."""
        if self._connection is not None and not self._connection.is_usable():
            self.close()
        if self._connection is None:
            self._connection = self._connect()
            if self._login is not None:
                self._log_in(self._login)
            self.learn_members()
        return self._check(self._call("RAFT", "BACKUP", *arguments))

    def _log_in(self, login: Login) -> None:
        """Log in. Only a majority's refusal is final: a node with an empty disk knows no users."""
        reply = self._call("AUTH", *login)
        if isinstance(reply, CommandError) and reply.code == "WRONGPASS":
            self._refused_login.add(self.addresses[0])
            if 2 * len(self._refused_login.intersection(self.addresses)) <= len(self.addresses):
                raise self._failed(str(reply))
        self._check(reply)
        self._refused_login.clear()

    def _connect(self) -> Connection:
        address = self.addresses[0]
        try:
            return open_connection(address, connect_s_max=CONNECT_S_MAX, tls=self._tls)
        except OSError as error:
            raise NodeFailedError(unreachable(address, error)) from error

    def _call(self, *arguments: str | bytes | int) -> object:
        assert self._connection is not None
        request = encode_request(encode_arguments(arguments))
        for _ in range(WAITS_MAX):
            result = self._connection.exchange(request, 1, reply_s_max=REPLY_S)
            if result.replies:
                return result.replies[0]
            if result.fate is not ExchangeStatus.TIMED_OUT or not self._is_alive():
                break
            request = b""
        self.close()
        raise NodeFailedError(result.detail)

    def _is_alive(self) -> bool:
        with (
            contextlib.suppress(NodeFailedError),
            contextlib.closing(self._connect()) as connection,
        ):
            ping = encode_request([b"PING"])
            return bool(connection.exchange(ping, 1, reply_s_max=REPLY_S).replies)
        return False

    def _check(self, reply: object) -> object:
        if not isinstance(reply, RequestError):
            return reply
        if isinstance(reply, CommandError) and reply.code in _DENIALS:
            self.close()
            raise BackupError(f"{self.addresses[0]}: {reply}")
        if "unknown subcommand" in str(reply):
            raise self._failed("this node is too old to serve backups; upgrade it to 0.3.0")
        raise self._failed(str(reply))

    def _decode(self, reply: object, shape: type[T]) -> T:
        try:
            flat = msgspec.convert(reply, list[Any])
            names = map(bytes.decode, flat[::2])
            return msgspec.convert(dict(zip(names, flat[1::2], strict=True)), shape)
        except (msgspec.ValidationError, TypeError, ValueError) as error:
            raise self._failed(f"unexpected reply to RAFT BACKUP: {error}") from error

    def _failed(self, reason: str) -> NodeFailedError:
        self.close()
        return NodeFailedError(f"{self.addresses[0]}: {reason}")
