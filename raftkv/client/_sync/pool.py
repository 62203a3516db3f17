# Made from client/_async/pool.py by `python -m tests.tools.sync_client`: change it there.
"""Connection pool of the blocking client.

Limits concurrent calls, keeps idle connections, and performs the I/O that the generators in
client.retry_policy request.

Invariant: a connection serves one caller at a time. It is reused only after its last reply was
read, and closed otherwise. So not even a cancelled or interrupted caller leaves a reply for another
to read.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from raftkv.client import retry_policy
from raftkv.client._sync.connection import Connection, end_all, open_connection
from raftkv.client._sync.waiting import (
    Wakeup,
    at_loop_end,
    current_loop,
    has_ended,
    sleep,
)
from raftkv.client.cluster_check import ASK_STATUS, ClusterCheck
from raftkv.client.pool import ConnectPermits, IdleConnections, Permits, WeakRegistry
from raftkv.client.protocol import encode_request, unreachable
from raftkv.client.retry_policy import Conversation, Exchange, ExchangeResult, ExchangeStatus, Pause
from raftkv.client.topology import Route
from raftkv.errors import CommandError, ConnectFailedError, ConnectionLostError
from raftkv.types.protected_mode import denial_in

if TYPE_CHECKING:
    from raftkv.client.tls import Tls


class _Closable(Protocol):
    def close(self) -> None: ...


def wait_for_turn(permits: Permits[Wakeup], caller: object, longest_s: float) -> bool:
    """Queue for a permit, and return False on timeout. The caller must leave the queue itself."""
    permits.callers[caller] = None
    if permits.has_turn(caller):
        return True
    wakeup = permits.callers[caller] = Wakeup()
    end_s = time.monotonic() + longest_s
    while not permits.has_turn(caller):
        left_s = end_s - time.monotonic()
        if left_s <= 0:
            return False
        # Poll: the caller that should wake this one may have been interrupted.
        wakeup.wait(min(left_s, 0.5))
    return True


class Lifetime:
    """What the pools of one client have in common, across forks.

    Attributes:
        is_closed: The client is closed.
        watches: The watches and mirrors to close with it.
    """

    def __init__(self) -> None:
        self.is_closed = False
        self.watches: WeakRegistry[_Closable] = WeakRegistry()


class Pool:
    """The connections that a client and its views share in one process.

    Args:
        lifetime: That of the client.
        connections_max: Maximum number of concurrent callers.
        keep_state: See `Client`.
        tls: TLS settings, or None for plaintext.
    """

    def __init__(
        self, lifetime: Lifetime, connections_max: int, *, keep_state: bool, tls: Tls | None
    ) -> None:
        self.lifetime = lifetime
        self.tls = tls
        # Number of connections opened so far.
        self.opened = 0
        self._connections_max = connections_max
        self._keep_state = keep_state
        self._loop: object = None
        self._moving = threading.Lock()
        self._cancel_loop_end: Callable[[], object] = lambda: None
        self._begin()

    def _begin(self) -> None:
        self._permits: Permits[Wakeup] = Permits(self._connections_max)
        self._connecting: dict[str, ConnectPermits[Wakeup]] = {}
        self._idle: IdleConnections[Connection] = IdleConnections()
        self._open: WeakRegistry[Connection] = WeakRegistry()

    def enter_loop(self) -> bool:
        """Bind the pool to the caller's event loop; return True if it was not bound to it yet.

        Raises:
            RuntimeError: It belongs to another loop that is still open; nothing was sent.
        """
        here = current_loop()
        if self._loop is here:
            return False
        with self._moving:
            if self._loop is not None and not has_ended(self._loop):
                raise RuntimeError(retry_policy.WRONG_LOOP)
            self._cancel_loop_end()
            if self._loop is not None:
                self.lifetime.watches = WeakRegistry()
            self._begin()
            self._cancel_loop_end = at_loop_end(self._disconnect)
            self._loop = here
        return True

    def keep(self, watch: _Closable) -> None:
        """Register a watch to be closed with the pool.

        Raises:
            ConnectFailedError: The client is already closed; the watch is closed too.
        """
        self.lifetime.watches.add(watch)
        if self.lifetime.is_closed:
            watch.close()
            raise ConnectFailedError(retry_policy.CLOSED)

    def close(self) -> None:
        """Close all watches and connections."""
        self.lifetime.is_closed = True
        watches = iter(self.lifetime.watches.all())
        try:
            for watch in watches:
                watch.close()
        finally:
            # Some are left if the caller was cancelled or interrupted.
            for watch in watches:
                watch.close()
            self._disconnect()
            self._cancel_loop_end()

    def _disconnect(self) -> None:
        self._idle.close()
        end_all(self._open.all())

    def send_and_close(self, address: str, payload: bytes) -> None:
        """Send a request on an idle connection, if any, without waiting for the reply."""
        connection = self._idle.take(address)
        if connection is not None:
            connection.send_and_close(payload)

    # ------------------------------------------------------------ conversations

    def converse(
        self,
        caller: object,
        route: Route,
        begin: Callable[[], Conversation],
        *,
        turn_s_max: float | None,
    ) -> list[object]:
        """Perform the I/O that a retry policy generator requests, and return the replies.

        Args:
            caller: Identifies the caller, whose nested calls need no further permit.
            route: Cluster topology, updated from each new connection.
            begin: Creates the generator once the caller has a permit.
            turn_s_max: Seconds to wait for a permit; None to bypass the limit.

        Raises:
            ConnectFailedError: The client is closed, or the wait timed out.
        """
        if self.lifetime.is_closed:
            raise ConnectFailedError(retry_policy.CLOSED)
        permits = self._permits
        if turn_s_max is None or caller in permits.callers:
            return self._run_conversation(begin(), route, None)
        try:
            if not wait_for_turn(permits, caller, turn_s_max):
                raise ConnectFailedError("no connection became free before the deadline")
            return self._run_conversation(begin(), route, caller)
        finally:
            permits.callers.pop(caller, None)
            permits.wake_next()

    def _run_conversation(
        self, conversation: Conversation, route: Route, caller: object
    ) -> list[object]:
        """Perform each effect. Without a `caller`, connecting does not wait for a turn."""
        event: Any = None
        try:
            while True:
                effect = conversation.send(event)
                event = self._perform(effect, route, caller)
        except StopIteration as stop:
            replies: list[object] = stop.value
            return replies
        finally:
            conversation.close()

    def _perform(self, effect: Exchange | Pause, route: Route, caller: object) -> ExchangeResult:
        if isinstance(effect, Pause):
            sleep(effect.seconds)
            return ExchangeResult(ExchangeStatus.COMPLETE)
        if self.lifetime.is_closed:
            raise ConnectionLostError(retry_policy.CLOSED_DURING_CALL)
        now_s = time.monotonic()
        # A connection that keeps its state may be inside MULTI, and must stay with its node.
        if self._keep_state or not route.begin_leader_check(effect.address, now_s):
            return self._exchange(effect, route, caller, now_s)
        exchanged = self._exchange(
            retry_policy.with_leader_check(route, effect), route, caller, now_s
        )
        return retry_policy.accept_leader_check(route, effect.address, exchanged, now_s)

    def _exchange(
        self, effect: Exchange, route: Route, caller: object, now_s: float
    ) -> ExchangeResult:
        end_s = now_s + effect.reply_s_max
        try:
            connection = self._take_idle(effect.address, route)
            if connection is None:
                connection = self._connect_in_turn(effect, route, caller, end_s)
        except CommandError as error:
            return ExchangeResult(ExchangeStatus.COMPLETE, [error] * effect.reply_count)
        except OSError as error:
            return ExchangeResult(
                ExchangeStatus.UNREACHABLE, detail=unreachable(effect.address, error)
            )
        idle = self._idle.at(effect.address)
        is_idle = False
        try:
            exchanged = connection.exchange(
                effect.payload,
                effect.reply_count,
                reply_s_max=end_s - time.monotonic(),
                is_futile=self._futility(effect.address, route) if effect.may_leave else None,
            )
            if retry_policy.may_reuse(effect, exchanged, keep_state=self._keep_state):
                if not effect.reusable:
                    # This connection's state changed, so the idle ones no longer match it.
                    self._idle.close()
                # No signal handler can run between these lines: `append` is a C function.
                is_idle = True
                idle.append(connection)
            return exchanged
        finally:
            if not is_idle:
                connection.close()
            self._close_late()

    def _futility(self, address: str, route: Route) -> Callable[[], bool]:
        """Return a test of whether a wait should end. A machine that dies closes no connection."""
        expected = (None, address, route.leader)
        return lambda: self.lifetime.is_closed or route.leader not in expected

    def _take_idle(self, address: str, route: Route) -> Connection | None:
        """Return an idle connection that leads to the route's cluster, or None."""
        while (connection := self._idle.take(address)) and not route.may_reuse(connection.cluster):
            # One from before the first election must keep its state, or a MULTI would fall apart.
            if self._keep_state and not connection.cluster:
                break
            connection.close()
        return connection

    def _close_late(self) -> None:
        """Close connections that were returned after the client was closed."""
        if self.lifetime.is_closed:
            self._idle.close()

    def _connect_in_turn(
        self, effect: Exchange, route: Route, caller: object, end_s: float
    ) -> Connection:
        """Return a new connection, or one that became idle during the wait for a turn.

        Callers that wait share the failure of an attempt, so a dead node costs them one timeout.
        """
        if caller is None:
            return self._connect(effect, route, end_s)
        permits = self._connecting.setdefault(effect.address, ConnectPermits())
        failures_before, _ = permits.failure
        try:
            if not wait_for_turn(permits, caller, end_s - time.monotonic()):
                raise TimeoutError
            if self.lifetime.is_closed:
                raise ConnectionLostError(retry_policy.CLOSED_DURING_CALL)
            if connection := self._take_idle(effect.address, route):
                return connection
            failures, reason = permits.failure
            if failures != failures_before:
                raise ConnectionError(reason)
            try:
                return self._connect(effect, route, end_s)
            except OSError as error:
                # The end of one caller's deadline says nothing about the node.
                if time.monotonic() < end_s:
                    permits.failure = permits.failure[0] + 1, unreachable(effect.address, error)
                raise
        finally:
            permits.callers.pop(caller, None)
            permits.wake_next()

    def _connect(self, effect: Exchange, route: Route, deadline_s: float) -> Connection:
        longest_s = min(deadline_s - time.monotonic(), effect.connect_s_max)
        end_s = time.monotonic() + longest_s
        connection = open_connection(effect.address, connect_s_max=longest_s, tls=self.tls)
        is_alive = False

        def ask(payload: bytes, reply_count: int) -> Sequence[object]:
            exchanged = connection.exchange(
                payload, reply_count, reply_s_max=end_s - time.monotonic()
            )
            if is_alive and exchanged.fate is ExchangeStatus.TIMED_OUT:
                raise ConnectionError(retry_policy.SLOW_LOGIN)
            if denial := denial_in(exchanged.replies):
                raise ConnectionError(denial)
            if exchanged.fate is not ExchangeStatus.COMPLETE:
                raise ConnectionError(exchanged.detail)
            return exchanged.replies

        try:
            self._open.add(connection)
            self.opened += 1
            # Other routes may reuse the connection, so its cluster is always asked for.
            check = ClusterCheck(
                route.cluster_id, route.login, served=route.served, needs_reply=True
            )
            while check.request:
                replies = ask(check.request, 1)
                check.receive(replies[0])
                if route.waits_for_login:
                    is_alive = True
                    end_s = min(deadline_s, time.monotonic() + retry_policy.LOGIN_S_MAX)
            replies = ask(*retry_policy.handshake(route))
            if follow_up := retry_policy.handshake_follow_up(replies[-1]):
                slots = ask(follow_up, 1)
                replies = [*replies[:-1], *slots]
            if refusal := retry_policy.accept_handshake(route, effect.address, replies):
                raise ConnectionError(refusal)
            connection.cluster = check.found
            if check.is_first_contact:
                replies = ask(encode_request(ASK_STATUS), 1)
                check.remember(replies[0])
        except ConnectionError as error:
            connection.close()
            raise retry_policy.refused_login(str(error)) or error from None
        except BaseException:
            connection.close()
            raise
        return connection
