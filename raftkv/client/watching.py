"""The I/O-free state machine of a watch.

The clients connect to the node that `WatchState` chooses, feed it the received bytes, and send the
bytes it returns. It tracks the last complete revision and resumes after it on each new connection,
so no change is lost or duplicated, however often nodes fail.

The watch switches nodes when the connection fails, when the node stays silent for too long, or when
the node is cut off from the cluster, which it detects by sending RAFT STALENESS after a period of
silence.

Source: docs/reference/commands.md, Watches.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

import hiredis

from raftkv.client import retry_policy
from raftkv.client.cluster_check import ASK_STATUS, ClusterCheck
from raftkv.client.protocol import (
    NOT_READY,
    Argument,
    ReplyReader,
    decode_text,
    encode_argument,
    encode_request,
    unreachable,
)
from raftkv.client.retry_policy import back_off_s
from raftkv.client.topology import Route
from raftkv.errors import (
    CompactedError,
    ConnectFailedError,
    NotAppliedError,
    ProtocolError,
    RequestError,
)

# Silence after which RAFT STALENESS is sent, and the timeout for its reply.
SILENCE_S_MAX: Final = 2.0
ANSWER_S_MAX: Final = 2.0
# A node that may be staler than this counts as cut off from the cluster.
STALENESS_MS_MAX: Final = 5000

_COMPACTED: Final = re.compile(r"ERR revision \d+ is compacted; the oldest available is (\d+)")
_KINDS: Final = {b"put": "put", b"delete": "delete", b"expire": "expire"}


class WatchEvent[V](NamedTuple):
    """A change to one key.

    Attributes:
        kind: `put` (also for a TTL change), `delete` or `expire`.
        key: The key.
        type: `string`, `hash`, ...; None if the key was removed.
        value: The new value of a string; None for other types.
        deadline_ms: Expiry as a Unix time in milliseconds, or 0.
        create_revision: Revision at which the key was created; 0 if it was removed.
        version: Number of changes since its creation; 0 if it was removed.
        previous: The previous string value, if the watch has `prev=True`.
    """

    kind: str
    key: V
    type: str | None
    value: V | None
    deadline_ms: int
    create_revision: int
    version: int
    previous: V | None


class Change[V](NamedTuple):
    """The changes that one command or transaction made to the watched keys.

    Attributes:
        revision: Revision of the change; strictly increasing.
        events: One event per key.
    """

    revision: int
    events: tuple[WatchEvent[V], ...]


class WatchState[V]:
    """State of one watch, kept across reconnections.

    Attributes:
        revision: All changes up to this revision have been delivered; None before the start.
        is_started: A node has accepted or rejected the watch. Once accepted, it misses no change.
    """

    def __init__(
        self,
        route: Route,
        *,
        key: Argument | None,
        prefix: Argument | None,
        from_revision: int | None,
        prev: bool,
        decode: bool,
        reach_s_max: float,
        rand: Callable[[], float],
    ) -> None:
        """Prepare a watch.

        Args:
            route: Cluster topology.
            key: Key to watch, or None.
            prefix: Key prefix to watch, or None.
            from_revision: First revision to deliver, at least 1; None for future changes only.
            prev: Whether to include previous values.
            decode: Whether to return keys and values as `str`.
            reach_s_max: Give up after this many seconds without reaching any node.
            rand: Returns random numbers from 0 to 1, for jitter.

        Raises:
            ValueError: Both or neither of `key` and `prefix` are given, or the revision is below 1.
        """
        if (key is None) == (prefix is None):
            raise ValueError("exactly one of key and prefix is required")
        if from_revision is not None and from_revision < 1:
            raise ValueError(f"from_revision must be at least 1, got {from_revision}")
        what = (b"KEY", key) if key is not None else (b"PREFIX", prefix)
        self._args = (b"KV", b"WATCH", what[0], encode_argument(cast(Argument, what[1])))
        self._options = (b"PREV",) if prev else ()
        self._route = route
        self._decode = decode
        self._reach_s_max = reach_s_max
        self._rand = rand
        self.revision: int | None = None if from_revision is None else from_revision - 1
        self.is_started = False
        self._received: int | None = self.revision
        # The first change may already have been delivered; compare it with `revision`.
        self._changes: deque[Change[V]] = deque()
        self._reader = ReplyReader(keeps_pushes=True)
        self._replies_due: deque[Callable[[Any], None]] = deque()
        self._address = ""
        self._hello: object = None
        self._check = ClusterCheck(None)
        self._unsent = b""
        self._received_s = self._reached_s = 0.0
        self._has_probed = False
        self._failures = 0
        self._leave = ""
        self._error: RequestError | None = None

    def resume_after(self, revision: int) -> None:
        """Start after `revision`; call this before connecting."""
        self.revision = self._received = revision

    # ------------------------------------------------------------ connections

    def begin(self, now_s: float) -> None:
        """Start the timeout (`reach_s_max`) for reaching any node."""
        self._reached_s = now_s

    def choose(self) -> str:
        """Return the next node to connect to; any node with data can serve a watch."""
        route = self._route
        addresses = [
            one for one in route.addresses if one not in route.witnesses
        ] or route.addresses
        if self._address in addresses:
            position = addresses.index(self._address) + 1
        else:
            position = int(self._rand() * len(addresses))
        self._address = addresses[position % len(addresses)]
        return self._address

    def connected(self, now_s: float) -> bytes:
        """Reset the state for a new connection and return the requests to send on it."""
        self._reader = ReplyReader(keeps_pushes=True)
        self._leave = ""
        self._has_probed = False
        self._received_s = now_s
        self._unsent = b""
        route = self._route
        self._check = ClusterCheck(route.cluster_id, route.login, served=route.served)
        return self._opening_requests()

    def _opening_requests(self) -> bytes:
        if self._check.request:
            self._replies_due = deque((self._take_check,))
            return self._check.request
        selected = (self._take_selected,) if self._route.database else ()
        self._replies_due = deque((self._take_hello, *selected, self._take_slots, self._take_watch))
        args: tuple[bytes, ...] = self._args
        if self._received is not None:
            args += (b"FROM", b"%d" % (self._reached() + 1))
        handshake, _ = retry_policy.handshake(self._route)
        requests = handshake + encode_request((*args, *self._options))
        if self._check.is_first_contact:
            self._replies_due.append(self._check.remember)
            requests += encode_request(ASK_STATUS)
        return requests

    def failed(self, error: Exception, now_s: float) -> float:
        """Handle a lost connection or a failed attempt to connect.

        Returns:
            Seconds to wait before reconnecting. Call `take` first.

        Raises:
            ConnectFailedError: No node was reachable for too long. The watch can be resumed later
                without missing changes.
        """
        if self._error is not None:
            return 0.0
        if now_s - self._reached_s > self._reach_s_max:
            self._reached_s = now_s
            raise ConnectFailedError(self._leave or unreachable(self._address, error))
        self._failures += 1
        # Try each node once without delay, then back off.
        rounds = self._failures - len(self._route.addresses)
        return 0.0 if rounds < 0 else back_off_s(rounds, self._rand())

    def check_accepted(self) -> None:
        """Check that the watch was not rejected.

        Raises:
            CompactedError: Its first revision has been compacted.
            CommandError: The cluster rejected the request.
        """
        if self._error is not None:
            raise self._error

    def left(self) -> str:
        """Return why the watch should switch to another node, or an empty string."""
        return self._leave

    # ------------------------------------------------------------ bytes

    def received(self, data: bytes, now_s: float) -> None:
        """Process received bytes."""
        self._received_s = now_s
        self._has_probed = False
        try:
            self._reader.feed(data)
            while not self._leave and (message := self._reader.next_reply()) is not NOT_READY:
                if isinstance(message, hiredis.PushNotification):
                    self._take_push(message)
                elif self._replies_due:
                    self._replies_due.popleft()(message)
                else:
                    self._leave = f"{self._address}: {message}"
            if self.is_started and not self._replies_due and not self._check.request:
                self._reached_s = now_s
                self._failures = 0
        except (ProtocolError, ValueError, IndexError, TypeError, KeyError) as error:
            self._leave = f"{self._address}: {error}"

    def due(self, now_s: float) -> bytes:
        """Return what to send now: the next opening requests, or a probe of a silent node."""
        if self._unsent:
            unsent, self._unsent = self._unsent, b""
            return unsent
        silence_s = now_s - self._received_s
        if silence_s < SILENCE_S_MAX:
            return b""
        if self._has_probed or self._replies_due:
            if silence_s >= SILENCE_S_MAX + ANSWER_S_MAX:
                self._leave = f"{self._address}: no answer in time"
            return b""
        self._has_probed = True
        self._replies_due.append(self._take_staleness)
        return encode_request((b"RAFT", b"STALENESS"))

    def wait_s(self, now_s: float) -> float:
        """Return how long to wait for data before calling `due` again."""
        patience_s = SILENCE_S_MAX
        if self._has_probed or self._replies_due:
            patience_s += ANSWER_S_MAX
        return max(0.01, self._received_s + patience_s - now_s)

    def take(self) -> Change[V] | None:
        """Return the next change, or None if there is none yet.

        Raises:
            CompactedError: The next changes were compacted before they were delivered.
            CommandError: The cluster rejected the watch.
        """
        while self._changes and self._changes[0].revision <= (self.revision or 0):
            self._changes.popleft()
        if not self._changes:
            if self._error is not None:
                raise self._error
            if self._received is not None:
                self.revision = self._reached()
            return None
        change = self._changes[0]
        self.revision = change.revision
        return change

    # ------------------------------------------------------------ replies

    def _take_check(self, reply: Any) -> None:
        try:
            self._check.receive(reply)
        except ConnectionError as error:
            self._leave = f"{self._address}: {error}"
        else:
            self._unsent = self._opening_requests()

    def _take_hello(self, reply: Any) -> None:
        self._hello = reply

    def _take_selected(self, reply: Any) -> None:
        if isinstance(reply, RequestError):
            self._leave = str(reply)

    def _take_slots(self, reply: Any) -> None:
        refusal = retry_policy.accept_handshake(self._route, self._address, (self._hello, reply))
        self._leave = self._leave or refusal or ""
        if follow_up := retry_policy.handshake_follow_up(reply):
            self._unsent = follow_up
            self._replies_due.append(self._take_slots)

    def _take_watch(self, reply: Any) -> None:
        if isinstance(reply, NotAppliedError):
            self._leave = f"{self._address}: {reply}"
        elif isinstance(reply, RequestError):
            compacted = _COMPACTED.match(str(reply))
            if compacted is not None:
                reply = CompactedError(int(compacted[1]), reached=self._reached())
            self._end(reply)
        else:
            if self._received is None:
                self._received = self.revision = int(reply[b"revision"])
            self.is_started = True

    def _take_staleness(self, reply: Any) -> None:
        if not isinstance(reply, int) or reply > STALENESS_MS_MAX:
            self._leave = f"{self._address}: cut off from the cluster"

    def _take_push(self, message: list[Any]) -> None:
        if message[0] != b"kv-watch":
            return
        what, revision = message[2], int(message[3])
        if what == b"compacted":
            self._end(CompactedError(revision, reached=self._reached()))
            return
        received = self._reached()
        if what == b"progress":
            self._received = max(received, revision)
        elif what == b"events":
            if revision <= received:
                raise ProtocolError(f"revision {revision} arrived after {received}")
            events = tuple(map(self._event, message[4]))
            self._changes.append(Change(revision, events))
            self._received = revision

    def _reached(self) -> int:
        """Return the last revision that was fully received, even if a call was interrupted."""
        newest = self._changes[-1].revision if self._changes else 0
        # An interruption may have come after a change was queued but before `_received` was set.
        return max(newest, self._received or 0, self.revision or 0)

    def _end(self, error: RequestError) -> None:
        """End the watch with an error, which is raised after the queued changes are delivered."""
        self._error = error
        self.is_started = True
        self._leave = str(error)

    def _event(self, fields: list[Any]) -> WatchEvent[V]:
        kind, key, type_name, value, deadline_ms, created, version, previous = fields
        return WatchEvent(
            _KINDS[kind],
            self._text(key),
            None if type_name is None else type_name.decode(),
            self._text(value),
            deadline_ms,
            created,
            version,
            self._text(previous),
        )

    def _text(self, data: bytes | None) -> Any:
        return decode_text(data) if self._decode and data is not None else data
