"""The gateway's trunks: one logged-in connection to each node, in which links are streams.

All voters get theirs in advance, so that they can confirm reads and a failover waits for no
handshake. A trunk that is retired opens no more links, but carries those that it has until the last
one closes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final, cast

from raftkv.gateway.clock import Clock
from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.read_confirmer import ReadConfirmer
from raftkv.gateway.resume.read_quorum import Respondent
from raftkv.transport.trunk import Stream, Trunk

# The node passes over the blocked clients of a gateway that misses two pings.
_PING_S: Final = 0.5
# A trunk is silent if its node has answered a probe that was sent this long after a ping, but not
# the ping. That leaves TCP time for three retransmissions.
SILENT_S: Final = 2.0
# How long a refusal holds, such as that of the gateway's login.
_FOLLOWER_REFUSAL_S: Final = 10.0
_LEADER_REFUSAL_S: Final = 1.0
# An attempt that is older when its node becomes the leader may hang in TCP's retransmissions.
_STALE_ATTEMPT_S: Final = 1.0

_log = logging.getLogger("raftkv.gateway")

Endpoint = tuple[str, int]
# Returns a connection on which a node has accepted a trunk, or None if the node refuses. Raises
# `OSError` if another attempt may succeed.
Connect = Callable[[str, Endpoint], Awaitable[NodeLink | None]]


class _TrunkEvents:
    """Implements `TrunkOwner`.

    It must not refer to a lost trunk. A cycle would keep its buffers until the next full garbage
    collection, which may be hours away.

    Attributes:
        pinged_s: When the first ping was sent that no input has followed.
        respondent: The node as it answers on this trunk; None once the trunk is lost.
    """

    def __init__(self, address: str, confirmer: ReadConfirmer, clock: Clock) -> None:
        self.pinged_s: float | None = None
        self.respondent: Respondent | None = None
        self._confirmer = confirmer
        self._clock = clock
        self._address = address
        self._loop = asyncio.get_running_loop()

    def call_soon(self, callback: Callable[[], None]) -> object:
        return self._loop.call_soon(callback)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> object:
        return self._clock.call_later(delay_s, callback)

    def flush_soon(self, flush: Callable[[], None]) -> object:
        return self._loop.call_soon(flush)

    def accept(self, stream: Stream) -> None:
        """Never called: nodes open no streams."""

    def trunk_was_read(self) -> None:
        self.pinged_s = None

    def message_received(self, body: bytes) -> None:
        if self.respondent is not None:
            self._confirmer.answer_received(self.respondent, body)

    def trunk_failed(self, problem: str) -> None:
        _log.error("closing the trunk to %s: %s", self._address, problem)

    def stream_failed(self, error: Exception) -> None:
        _log.error("a link to %s failed", self._address, exc_info=error)

    def trunk_lost(self) -> None:
        """Ask it no more. Each link reports its own loss, and the next one opens another trunk."""
        if self.respondent is not None:
            self._confirmer.remove(self.respondent)
            self.respondent = None


class _NodeTrunk:
    """One trunk, and the check that it works.

    Attributes:
        credentials: Those with which it was opened.
    """

    def __init__(
        self, link: NodeLink, address: str, endpoint: Endpoint, credentials: object,
        confirmer: ReadConfirmer, clock: Clock,
    ) -> None:  # fmt: skip
        self.endpoint = endpoint
        self.credentials = credentials
        self._address = address
        self._events = _TrunkEvents(address, confirmer, clock)
        self._confirmer = confirmer
        self._is_reported = False
        self.trunk = Trunk(link.transport, self._events, is_gateway=True)
        self._events.respondent = Respondent(self.trunk.send_message)
        confirmer.add(self._events.respondent)
        if early := link.take_early_input():
            self.trunk.data_received(early)

    def look(self, node: WatchedNode, now_s: float) -> None:
        """Ping the node, and move the clients off the trunk if only probes reach the node."""
        trunk, report = self.trunk, node.report
        pinged_s = self._events.pinged_s = self._events.pinged_s or now_s
        trunk.ping()
        if self._events.respondent is not None:
            self._confirmer.measure(self._events.respondent)
        if report is None and not trunk.streams:
            # After a partition, a new connection works sooner than TCP retransmits on this one.
            trunk.abort()
        elif report is not None and report.asked_s > pinged_s + SILENT_S:
            if not self._is_reported:
                _log.warning("%s answers, but not on the trunk; opening another", self._address)
            self._is_reported = True
            trunk.retire()
            for stream in trunk.streams:
                cast(NodeLink, stream.attached).leave_silent_trunk()
            if not trunk.streams:
                trunk.abort()


class _NodeTrunks:
    """The trunks to one node, of which at most one is not retired."""

    def __init__(
        self, address: str, connect: Connect, credentials: Callable[[], object],
        confirmer: ReadConfirmer, clock: Clock,
    ) -> None:  # fmt: skip
        self._confirmer = confirmer
        self.all: list[_NodeTrunk] = []
        self.refused_s = -_FOLLOWER_REFUSAL_S
        self._address = address
        self._connect = connect
        self._credentials = credentials
        self._clock = clock
        self._attempt: asyncio.Task[OSError | None] | None = None
        self._attempted_s = 0.0

    def usable(self, endpoint: Endpoint) -> Trunk | None:
        newest = self.all[-1] if self.all else None
        if newest is None or newest.endpoint != endpoint or newest.trunk.is_retired:
            return None
        return newest.trunk

    def has_refused(self, within_s: float) -> bool:
        return self._clock.now_s() - self.refused_s < within_s

    def attempt(self, endpoint: Endpoint) -> asyncio.Task[OSError | None]:
        """Begin to open a trunk, unless that is under way. The task returns why it has failed."""
        if self._attempt is None or self._attempt.done():
            self._attempt = asyncio.create_task(self._open(endpoint))
            self._attempted_s = self._clock.now_s()
        return self._attempt

    def cancel_attempt(self, *, older_than_s: float = 0.0) -> None:
        if self._attempt is not None and self._clock.now_s() - self._attempted_s >= older_than_s:
            self._attempt.cancel()
            self._attempt = None

    async def _open(self, endpoint: Endpoint) -> OSError | None:
        credentials = self._credentials()
        try:
            link = await self._connect(self._address, endpoint)
        except OSError as error:
            return error.with_traceback(None)
        if link is None:
            self.refused_s = self._clock.now_s()
        elif not link.is_lost:
            self.retire()
            self.all.append(
                _NodeTrunk(link, self._address, endpoint, credentials, self._confirmer, self._clock)
            )
        return None

    def retire(self) -> None:
        for one in self.all:
            one.trunk.retire()

    def look(self, node: WatchedNode) -> None:
        self.all = [one for one in self.all if not one.trunk.is_lost]
        if self.all and self.all[-1].credentials != self._credentials():
            self.retire()
        for one in self.all:
            one.look(node, self._clock.now_s())


class Trunks:
    """Opens, pings and replaces the trunks to all nodes.

    Args:
        credentials: Returns a value that changes with the gateway's login and certificates.

    Attributes:
        confirmer: Confirms reads over these trunks.
    """

    def __init__(self, connect: Connect, credentials: Callable[[], object], clock: Clock) -> None:
        self.confirmer = ReadConfirmer(clock)
        self._connect = connect
        self._credentials = credentials
        self._clock = clock
        self._nodes: dict[str, _NodeTrunks] = {}

    def existing(self, address: str, endpoint: Endpoint) -> Trunk | None:
        """Return the trunk to a node, if one is open and takes new links."""
        trunks = self._nodes.get(address)
        return None if trunks is None else trunks.usable(endpoint)

    async def to_leader(self, address: str, endpoint: Endpoint) -> Trunk | None:
        """Return the trunk to the leader, opening it if necessary; None if the leader refuses.

        Raises:
            OSError: Another attempt may succeed.
        """
        trunks = self._nodes.get(address)
        if trunks is None:
            return None
        if trunks.usable(endpoint) is None and not trunks.has_refused(_LEADER_REFUSAL_S):
            attempt = trunks.attempt(endpoint)
            # Unlike `await attempt`, this leaves the attempt to the others if a client leaves.
            await asyncio.wait([attempt])
            if not attempt.cancelled() and (error := attempt.result()):
                raise ConnectionError(str(error))
            if trunks.usable(endpoint) is None and not trunks.has_refused(_LEADER_REFUSAL_S):
                raise ConnectionError("the trunk has closed")
        return trunks.usable(endpoint)

    def leader_changed(self, address: str) -> None:
        """Forget what has failed at a node before it became the leader."""
        if (trunks := self._nodes.get(address)) is not None:
            trunks.refused_s = -_FOLLOWER_REFUSAL_S
            trunks.cancel_attempt(older_than_s=_STALE_ATTEMPT_S)
        self.confirmer.measure_all()

    async def keep_at(self, node: WatchedNode) -> None:
        """Look after the trunks to a node, until cancelled."""
        trunks = _NodeTrunks(
            node.address, self._connect, self._credentials, self.confirmer, self._clock
        )
        self._nodes[node.address] = trunks
        try:
            while True:
                await self._clock.sleep(_PING_S)
                trunks.look(node)
                report = node.report
                if report is None or trunks.usable(report.endpoint) or not node.is_other_voter:
                    continue
                if not trunks.has_refused(_FOLLOWER_REFUSAL_S):
                    trunks.attempt(report.endpoint)
        finally:
            trunks.cancel_attempt()
            trunks.retire()
            if self._nodes.get(node.address) is trunks:
                del self._nodes[node.address]

    def close(self) -> None:
        """Send what the links have written, and close all trunks."""
        nodes, self._nodes = self._nodes, {}
        for trunks in nodes.values():
            trunks.cancel_attempt()
            for one in trunks.all:
                one.trunk.abort()
