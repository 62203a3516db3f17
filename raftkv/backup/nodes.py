"""The client's side of `RAFT BACKUP`: a blocking connection to one node of a cluster at a time."""

from __future__ import annotations

import contextlib
import copy
import re
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec

from raftkv.backup.archive import Block
from raftkv.backup.backup_file import Origin
from raftkv.backup.destination import Destination
from raftkv.backup.records import BackupError, NodeFailedError, NotPermittedError
from raftkv.client._sync.connection import Connection, open_connection
from raftkv.client.cluster_check import ASK_CLUSTER_ID, cluster_in, several_clusters
from raftkv.client.protocol import Login, encode_arguments, encode_request, unreachable
from raftkv.client.retry_policy import ExchangeStatus
from raftkv.client.status import direct_address, members_from_reply
from raftkv.engine.ready import KIND_CONFIGURATION
from raftkv.errors import CommandError, ProtocolError, RequestError

if TYPE_CHECKING:
    from raftkv.client.tls import Tls
    from raftkv.seams import DataKeys

CONNECT_S_MAX: Final = 2.0
# A request that takes longer continues only while the node answers on another connection.
REPLY_S: Final = 10.0
# The same for a request for the log, which any other node can serve at once. It doubles, up to
# REPLY_S, while no node is that fast.
LOG_REPLY_S_MIN: Final = 0.5
# Limit: how many times that happens. A busy node's snapshot takes 15 s per million keys.
WAITS_MAX: Final = 360
_IMPATIENT_WAITS_MAX: Final = 6
# Time between two calls of `meanwhile` during a wait.
_SLICE_S: Final = 0.25
_CONFIGURATION: Final = bytes((KIND_CONFIGURATION,))
_DENIALS: Final = ("NOAUTH", "NOPERM", "WRONGPASS")
_BLOCKED: Final = re.compile(rb"\nrun_id:(\w+).*\nblocked_clients:(\d+)", re.DOTALL)


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to `RAFT BACKUP BEGIN`; see docs/internals/formats/backups.md."""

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
    """The reply to `RAFT BACKUP LOG`; see docs/internals/formats/backups.md."""

    cluster_id: bytes
    first_index: int
    previous_term: int
    applied_index: int
    revision: int
    state_hash: bytes
    time_ms: int
    terms: list[int]
    records: list[bytes]
    previous_hash: bytes
    last_hash: bytes
    apply_ms: int
    wall_offset_ms: int = 0

    def block(self, first: int) -> Block:
        """Return the entries, which were requested from index `first` on."""
        end = first + len(self.records)
        entries = list(zip(self.records, range(first, end), self.terms, strict=True))
        return Block(entries, self.state_hash if end == self.applied_index + 1 else self.last_hash)


class Nodes:
    """Talks to the first of a cluster's nodes, until `rotate` chooses the next.

    Requests raise:
        NodeFailedError: The node is unreachable, cut off, or holds no data.
        BackupError: The login or the permission was denied, or most nodes are of another cluster.
        UnencryptedCopyError: The node encrypts its data, and the destination does not.

    Args:
        addresses: Some nodes of the cluster.
        login: Returns the present credentials, for each new connection.
        tls: TLS settings, which reload their own files.
        cluster_id: The cluster that the nodes must belong to, if it is pinned.
        destination: Where the data will go, unless that is a temporary and encrypted file.

    Attributes:
        addresses: The given nodes and the members that they listed; the current one is first.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        login: Callable[[], Login | None] = lambda: None,
        tls: Tls | None = None,
        cluster_id: str | None = None,
        destination: Destination | None = None,
    ) -> None:
        self.addresses = list(addresses)
        self._given = frozenset(addresses)
        self._login = login
        self._tls = tls
        self._connection: Connection | None = None
        self._refused_login: set[str] = set()
        self._cluster_id = cluster_id
        self._destination = destination
        self._strangers: set[str] = set()
        self._reply_s = REPLY_S
        self._log_reply_s = LOG_REPLY_S_MIN
        self._meanwhile: Callable[[], None] = lambda: None

    @property
    def connection(self) -> object:
        """Stays the same object as long as requests reach the same process; None if closed."""
        return self._connection

    def twin(self, meanwhile: Callable[[], None] = lambda: None) -> Nodes:
        """Return a copy with its own connection, which calls `meanwhile` during requests."""
        twin = copy.copy(self)
        twin.addresses, twin._connection, twin._meanwhile = list(self.addresses), None, meanwhile
        return twin

    def each(self) -> Iterator[str]:
        """Make each node the current one in turn, also those that are learned meanwhile."""
        tried: set[str] = set()
        while not tried.issuperset(self.addresses):
            if self.addresses[0] not in tried:
                tried.add(self.addresses[0])
                yield self.addresses[0]
            self.rotate()

    def adjust_patience(self, *, has_failed: bool) -> None:
        """Note whether any node has served the log in the time that it was given."""
        wanted_s = self._log_reply_s * (2 if has_failed else 0.9)
        self._log_reply_s = min(REPLY_S, max(LOG_REPLY_S_MIN, wanted_s))

    @contextlib.contextmanager
    def patiently(self) -> Iterator[None]:
        """Give requests for the log as much time as all others."""
        before_s, self._log_reply_s = self._log_reply_s, REPLY_S
        try:
            yield
        finally:
            self._log_reply_s = before_s

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def rotate(self) -> None:
        self.close()
        self.addresses.append(self.addresses.pop(0))

    def use_keys(self, keys: DataKeys) -> None:
        """Note that the destination has other keys from now on."""
        if self._destination is not None:
            self._destination = self._destination._replace(keys=keys)
            if self._destination.refuses_encrypted:
                self.close()

    def check_destination(self) -> None:
        """Raise `UnencryptedCopyError` for any node that answers, as `compare_clusters` does."""
        if self._destination is not None and self._destination.refuses_encrypted:
            with contextlib.suppress(BackupError):
                self.compare_clusters()

    def unencrypted_outside(self, cluster_id: str) -> str | None:
        """Return a node that stores data unencrypted, unless the nodes are of this cluster."""
        with contextlib.closing(self.twin()) as twin:
            twin._reply_s, twin._refused_login = CONNECT_S_MAX, set()
            for address in twin.each():
                with contextlib.suppress(BackupError):
                    twin._connection = twin._connect()
                    if cluster_in(twin._call(*ASK_CLUSTER_ID)) == cluster_id:
                        return None
                    twin._introduce()
                    encrypts, may_list_members = twin._ask_encryption()
                    if encrypts is False:
                        return address
                    if may_list_members:
                        twin.learn_members()
        return None

    def compare_clusters(self, *, is_urgent: bool = False) -> str:
        """Ask the nodes and their members for their clusters; describe them if they differ.

        Raises:
            BackupError: They differ and there is no pin, or none is of the pinned cluster. Unless
                `is_urgent`, also if a given node is of another.
        """
        found: dict[str, str] = {}
        with contextlib.closing(self.twin()) as twin:
            twin._reply_s, twin._refused_login = CONNECT_S_MAX, set()
            for address in twin.each():
                twin._given = frozenset(twin.addresses)
                with contextlib.suppress(BackupError):
                    twin._connection = twin._connect()
                    named = cluster_in(twin._call(*ASK_CLUSTER_ID))
                    found[address] = named or ""
                    if named != "":
                        twin._greet()
        conflict, pin = several_clusters(found), self._cluster_id
        others = [address for address, named in found.items() if named not in ("", pin)]
        is_decided = pin in found.values() and (is_urgent or self._given.isdisjoint(others))
        if conflict and not is_decided:
            raise BackupError(conflict)
        if pin and others and not is_decided:
            raise BackupError(f"{others[0]} belongs to cluster {found[others[0]]}, not to {pin}")
        self._strangers = set()
        self.addresses.sort(key=lambda address: address not in found)
        return conflict

    def count_blocked_clients(self) -> int:
        """Return the number of clients in a blocking command, on the nodes that tell this user."""
        # By process, because a node may have two addresses.
        counts: dict[bytes, int] = {}
        with contextlib.closing(self.twin()) as twin:
            twin._reply_s, twin._refused_login = CONNECT_S_MAX, set()
            for _ in twin.each():
                with contextlib.suppress(BackupError):
                    twin._connection = twin._connect()
                    twin._greet()
                    info = twin._call("INFO", "server", "clients")
                    if isinstance(info, bytes) and (found := _BLOCKED.search(info)):
                        counts[found[1]] = int(found[2])
        return sum(counts.values())

    def begin(self, *, keeps_log: bool = False) -> Offer:
        """Have the node take a snapshot."""
        offer = self._decode(self._ask("BEGIN", *["KEEPLOG"] * keeps_log), Offer)
        self._check_cluster(offer.cluster_id)
        return offer

    def report(self, kind: Literal["BACKUP", "ARCHIVE"], time_ms: int) -> None:
        """Tell the cluster up to which log time it is backed up, if it can record that now."""
        # A refusal closes the connection, on which a proof of continuity may rest.
        with contextlib.suppress(BackupError), contextlib.closing(self.twin()) as twin:
            twin._reply_s = max(self._log_reply_s, CONNECT_S_MAX)
            twin._ask("DONE", kind, time_ms)

    def record_backup(self, time_ms: int) -> None:
        """Like `report`, but raise unless the cluster has recorded it."""
        self._ask("DONE", "BACKUP", time_ms)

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
        self._reply_s = self._log_reply_s
        try:
            reply = self._decode(self._ask("LOG", first), LogReply)
        finally:
            self._reply_s = REPLY_S
        self._check_cluster(reply.cluster_id)
        if len(reply.terms) != len(reply.records):
            raise self._failed("unexpected reply to RAFT BACKUP LOG")
        if any(record[:1] == _CONFIGURATION for record in reply.records):
            # All the known members may be replaced while this connection lasts.
            self.learn_members()
        return reply

    def learn_members(self) -> None:
        """Replace the learned addresses with the current members, if the user may list them."""
        with contextlib.suppress(ProtocolError):
            members = members_from_reply(self._call("RAFT", "MEMBERS"))
            listed = list(filter(None, map(direct_address, members)))
            current, *others = self.addresses
            kept = [one for one in others if one in self._given or one in listed]
            self.addresses = list(dict.fromkeys([current, *kept, *listed]))

    def _ask(self, *arguments: str | int) -> object:
        """Send a subcommand of `RAFT BACKUP`, and raise if the reply is an error."""
        if self._connection is not None and not self._connection.is_usable():
            self.close()
        if self._connection is None:
            self._connection = self._connect()
            self._greet()
        return self._check(self._call("RAFT", "BACKUP", *arguments))

    def _introduce(self) -> None:
        # No password goes to another cluster.
        if self._cluster_id and (named := cluster_in(self._call(*ASK_CLUSTER_ID))):
            self._check_cluster(named.encode())
        if login := self._login():
            self._log_in(login)

    def _greet(self) -> None:
        self._introduce()
        wanted = self._destination
        may_list_members = True
        # Once per connection is enough: a node reads its keys at its start.
        if wanted and wanted.refuses_encrypted:
            encrypts, may_list_members = self._ask_encryption()
            if encrypts:
                self.close()
                raise wanted.refusal(f"{self.addresses[0]} encrypts its data")
        if may_list_members:
            self.learn_members()

    def _ask_encryption(self) -> tuple[bool | None, bool]:
        """Return whether the node encrypts, if it says so, and whether to ask for its members."""
        match self._call("HELLO", "ENCRYPTED"):
            case [encrypts, may_list_members]:
                return None if encrypts is None else bool(encrypts), bool(may_list_members)
        return None, True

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
            return open_connection(
                address, connect_s_max=min(CONNECT_S_MAX, self._reply_s), tls=self._tls
            )
        except OSError as error:
            raise NodeFailedError(unreachable(address, error)) from error

    def _call(self, *arguments: str | bytes | int) -> object:
        assert self._connection is not None
        request = encode_request(encode_arguments(arguments))
        slices = round(self._reply_s / _SLICE_S)
        waits = WAITS_MAX if self._reply_s == REPLY_S else _IMPATIENT_WAITS_MAX
        for count in range(1, slices * waits + 1):
            self._meanwhile()
            result = self._connection.exchange(request, 1, reply_s_max=_SLICE_S)
            if result.replies:
                return result.replies[0]
            if result.fate is not ExchangeStatus.TIMED_OUT or not (
                count % slices or self._is_alive()
            ):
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
            for _ in range(round(self._reply_s / _SLICE_S)):
                result = connection.exchange(ping, 1, reply_s_max=_SLICE_S)
                if result.fate is not ExchangeStatus.TIMED_OUT:
                    return bool(result.replies)
                ping = b""
                self._meanwhile()
        return False

    def _check_cluster(self, found: bytes) -> None:
        address, name = self.addresses[0], found.decode(errors="replace")
        if self._cluster_id in (None, name):
            self._strangers.discard(address)
            return
        self._strangers.add(address)
        failure = self._failed(f"it belongs to cluster {name}, not to {self._cluster_id}")
        if 2 * len(self._strangers.intersection(self.addresses)) > len(self.addresses):
            raise BackupError(str(failure))
        raise failure

    def _check(self, reply: object) -> object:
        if not isinstance(reply, RequestError):
            return reply
        if isinstance(reply, CommandError) and reply.code in _DENIALS:
            self.close()
            raise NotPermittedError(f"{self.addresses[0]}: {reply}")
        raise self._failed(str(reply))

    def _decode[T](self, reply: object, shape: type[T]) -> T:
        try:
            flat = msgspec.convert(reply, list[Any])
            names = map(bytes.decode, flat[::2])
            return msgspec.convert(dict(zip(names, flat[1::2], strict=True)), shape)
        except (msgspec.ValidationError, TypeError, ValueError) as error:
            raise self._failed(f"unexpected reply to RAFT BACKUP: {error}") from error

    def _failed(self, reason: str) -> NodeFailedError:
        self.close()
        return NodeFailedError(f"{self.addresses[0]}: {reason}")
