"""The gateway's control connection, which verifies the leader and opens and renews sessions.

Clients are linked only to a leader that has answered here, so an election is waited out by one
connection instead of all. Its questions are also the gateway's heartbeat.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from raftkv.client.protocol import unreachable
from raftkv.errors import ProtocolError
from raftkv.gateway import previous_release
from raftkv.gateway.clock import Clock
from raftkv.gateway.discovery import Discovery, WatchedNode
from raftkv.gateway.probe import Probe
from raftkv.gateway.resume.read_confirmer import ReadConfirmer
from raftkv.gateway.resume.restore_report import RestoreReport
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.gateway.routing import ProbeAnswer
from raftkv.resp.gateway_frames import BATCH_REQUESTS_MAX, PROTOCOL
from raftkv.transport.keepalive import KEEPALIVE_SECONDS

UPGRADE_FIRST: Final = (
    "the cluster is too old for this gateway: upgrade every node to 0.7.0 or later"
)
MAY_NOT_RESUME: Final = "its user must be allowed +raft|gateway, or it must run with --no-resume"
# How releases before 0.5.0 answer RAFT GATEWAY INFO with an id.
_NOT_UNDERSTOOD: Final = ("unknown subcommand", "syntax error")
_HEARTBEAT_S: Final = 1.0
_RETRY_S: Final = 0.02

_log = logging.getLogger("raftkv.gateway")

_POLL_RETRY_S: Final = 0.25
# A node that rejects the gateway's login refuses the poll.
_REFUSED_S: Final = 10.0


class LeadPoll:
    """Keeps a long poll at each node but the leader, and offers the connection once that leads.

    An answer is only a hint. It has the node probed, and `LeaderWatch` then checks it as any other.
    """

    def __init__(self, discovery: Discovery) -> None:
        self._discovery = discovery
        self._clock = discovery.clock
        self._offered: dict[WatchedNode, Probe] = {}
        discovery.companions.append(self._keep_polling)

    def take(self, node: WatchedNode) -> Probe:
        """Return a probe for a leader, which the caller closes; logged in already, if possible."""
        return self._offered.pop(node, None) or self._discovery.probe_of(node.address)

    async def _keep_polling(self, node: WatchedNode) -> None:
        while True:
            if node.may_lead_next:
                with contextlib.suppress(OSError, ProtocolError, UnicodeError):
                    await self._poll(node)
            await self._clock.sleep(_POLL_RETRY_S)

    async def _poll(self, node: WatchedNode) -> None:
        probe = self._discovery.probe_of(node.address)
        is_taken = False
        try:
            if await _is_elected(node, probe, self._clock):
                self._offered[node] = probe
                try:
                    await self._clock.sleep(_POLL_RETRY_S)
                finally:
                    is_taken = self._offered.pop(node, None) is None
                return
        finally:
            if not is_taken:
                probe.close()
        await self._clock.sleep(_REFUSED_S)


async def _is_elected(node: WatchedNode, probe: Probe, clock: Clock) -> bool:
    """Poll a node until it leads; return False if it refuses."""
    # Without a leader, the node may be holding the poll only until one has confirmed the login.
    is_accepted = not (await probe.ask()).is_leaderless
    try:
        while True:
            asked_s = clock.now_s()
            node.polled_since_s = asked_s if is_accepted else None
            if (leads := await _ask(probe, b"AWAIT")) != 0:
                return bool(leads == 1)
            is_accepted = True
            # A node that is stopping ends each poll at once.
            if (pause_s := asked_s + _POLL_RETRY_S - clock.now_s()) > 0:
                await clock.sleep(pause_s)
    finally:
        node.polled_since_s = None
        node.wake.set()


@dataclass(frozen=True, slots=True)
class Leader:
    """A leader in one term.

    Attributes:
        limits: Its limits on the bytes and the arguments of a request, unless it refuses.
        client_cas: The CAs of the certificates that it requires of clients, if it does.
        refusal: Why it and this gateway do not serve clients together.
        gateway_id: The number by which it knows this gateway.
    """

    node: WatchedNode
    endpoint: tuple[str, int]
    cluster_id: str
    term: int = 0
    limits: tuple[int, int] = (0, 0)
    client_cas: frozenset[bytes] | None = None
    refusal: str = ""
    gateway_id: int = 0


class LeaderWatch:
    """Follows the leader that discovery finds.

    Attributes:
        leader: None while none is confirmed.
        problem: Why the last connection to a leader failed.
        keepalive_seconds: The latest leader's `tcp-keepalive`.
    """

    def __init__(
        self, discovery: Discovery, confirmer: ReadConfirmer, on_leader: Callable[[Leader], None]
    ) -> None:
        """Prepare to watch; `on_leader` is called when another leader is confirmed."""
        self.leader: Leader | None = None
        self.problem = ""
        self.keepalive_seconds = KEEPALIVE_SECONDS
        self._wake = asyncio.Event()
        self.pool = SessionPool(self._wake.set)
        self.restore_report = RestoreReport(self._wake.set)
        self._id = int.from_bytes(os.urandom(8)) >> 1
        self._discovery = discovery
        self._clock = discovery.clock
        self._poll = LeadPoll(discovery)
        self._confirmer = confirmer
        self._on_leader = on_leader
        self._previous: Leader | None = None
        self._confirmed_s = 0.0
        self._confirmation = asyncio.Event()
        self._address: str | None = None
        self._following: asyncio.Task[None] | None = None
        self._is_starting = True
        self._is_closing = False
        discovery.on_leader = self._leader_found

    async def confirmed(self, since_s: float) -> Leader:
        """Return the leader, once it has answered a question that was asked after `since_s`."""
        while self.leader is None or self._confirmed_s < since_s:
            self._wake.set()
            await self._confirmation.wait()
        return self.leader

    def finish(self) -> None:
        """Let `run` close all sessions and return."""
        self._is_closing = True
        self._wake.set()

    async def run(self) -> None:
        while not self._is_closing:
            self._following = asyncio.create_task(self._follow())
            (outcome,) = await asyncio.gather(self._following, return_exceptions=True)
            if isinstance(outcome, Exception) and not isinstance(outcome, (OSError, ProtocolError)):
                _log.error("the connection to the leader failed", exc_info=outcome)
            address = self._address or ""
            self.problem = unreachable(address, outcome) if isinstance(outcome, Exception) else ""
            # Only an attempt that confirmed no leader is not repeated at once.
            pause_s = _RETRY_S if self.leader is None else 0
            self.leader = self._address = None
            await self._clock.sleep(pause_s)

    def _leader_found(self, address: str) -> None:
        """Leave a node as soon as another leads: fences make it unnecessary to wait for it."""
        if self._following is not None and self._address not in (None, address):
            self._following.cancel()

    async def _follow(self) -> None:
        node, _ = await self._discovery.next_node(leader_only=True)
        self._address = node.address
        # The clients of a previous process should not wait for a second handshake.
        found_by = self._discovery.take_probe(node) if self._is_starting else None
        self._is_starting = False
        with contextlib.closing(found_by or self._poll.take(node)) as probe:
            report = await probe.ask()
            while report.status is None or report.status.is_leader:
                self._wake.clear()
                asked_s = self._clock.now_s()
                reply = await _ask(probe, b"INFO", self._id)
                leader = _leader_in(reply, node, report, self._id)
                is_unnamed = leader.refusal or previous_release.names_no_keepalive(reply)
                self.keepalive_seconds = KEEPALIVE_SECONDS if is_unnamed else int(reply[6])
                is_old = leader.refusal or previous_release.may_have_old_nodes(reply)
                self.pool.can_return = self._confirmer.is_understood = not is_old
                self._confirm(leader, asked_s)
                if self._is_closing:
                    self.pool.clear()
                    await self._close_sessions(probe)
                    return
                if not leader.refusal:
                    await self._report_restored(probe)
                    await self._return_pops(probe)
                    await self._close_sessions(probe)
                    await self._renew_sessions(probe)
                    await self._open_sessions(probe)
                with contextlib.suppress(TimeoutError):
                    async with self._clock.timeout(_HEARTBEAT_S):
                        await self._wake.wait()
                if leader.refusal:
                    report = await probe.ask()

    def _confirm(self, leader: Leader, asked_s: float) -> None:
        previous, self._previous = self._previous, leader
        self.leader, self._confirmed_s = leader, asked_s
        if previous is not None and previous.cluster_id != leader.cluster_id:
            # In this cluster, the same ids may belong to other sessions.
            self.pool.clear()
            self.pool.to_close.clear()
        if leader != previous:
            self._on_leader(leader)
        confirmation, self._confirmation = self._confirmation, asyncio.Event()
        confirmation.set()

    async def _report_restored(self, probe: Probe) -> None:
        while due := self.restore_report.due:
            _results(await _ask(probe, b"RESTORED", *due[:BATCH_REQUESTS_MAX]))
            del due[:BATCH_REQUESTS_MAX]

    async def _return_pops(self, probe: Probe) -> None:
        pool = self.pool
        while due := [*islice(pool.to_return, BATCH_REQUESTS_MAX // 2)]:
            counts: list[object] = [0] * len(due)
            if pool.can_return:
                numbers = [number for one in due for number in (one.id, one.first)]
                counts = _results(await _ask(probe, b"RETURN", *numbers))[1::2]
            if not counts:
                return
            for session, count in zip(due, counts, strict=False):
                pool.note_returned(session, max(count, 0) if isinstance(count, int) else 0)

    async def _open_sessions(self, probe: Probe) -> None:
        if count := self.pool.wanted:
            asked_s = self._clock.now_s()
            results = _results(await _ask(probe, b"OPEN", count))
            ids = [one for one in results if isinstance(one, int)]
            self.pool.add(ids, asked_s, is_short=len(ids) < min(count, BATCH_REQUESTS_MAX))
        self.pool.serve_waiting()

    async def _renew_sessions(self, probe: Probe) -> None:
        asked_s = self._clock.now_s()
        due = sorted(self.pool.due(asked_s), key=lambda one: one.renewed_s)[:BATCH_REQUESTS_MAX]
        if not due:
            return
        numbers = [number for one in due for number in (one.id, one.first)]
        results = _results(await _ask(probe, b"RENEW", *numbers))
        expired = []
        for session, result in zip(due, results, strict=False):
            if isinstance(result, Exception):
                expired.append(session)
            session.renewed_s, session.was_used, session.holds_much = asked_s, False, False
        self.pool.expire(expired)

    async def _close_sessions(self, probe: Probe) -> None:
        to_close = self.pool.to_close
        for _ in range(0, len(to_close), BATCH_REQUESTS_MAX):
            ids = to_close[:BATCH_REQUESTS_MAX]
            _results(await _ask(probe, b"CLOSE", *ids))
            del to_close[: len(ids)]


async def _ask(probe: Probe, action: bytes, *numbers: int) -> Any:
    (reply,) = await probe.exchange([(b"RAFT", b"GATEWAY", action, *(b"%d" % n for n in numbers))])
    return reply


def _results(reply: Any) -> list[object]:
    """Return the result for each session; none while the cluster cannot change sessions."""
    if isinstance(reply, Exception):
        raise ConnectionError(str(reply))
    return reply or []


def is_too_old(reply: Any) -> bool:
    """Whether this reply to RAFT GATEWAY INFO with an id comes from a release before 0.7.0."""
    if isinstance(reply, list):
        return bool(reply[5] < PROTOCOL)
    return any(words in str(reply) for words in _NOT_UNDERSTOOD)


def _leader_in(reply: Any, node: WatchedNode, report: ProbeAnswer, gateway_id: int) -> Leader:
    """Interpret the reply to RAFT GATEWAY INFO; raise `ConnectionError` if it is no leader's."""
    if is_too_old(reply):
        refusal = UPGRADE_FIRST
    elif isinstance(reply, list):
        cluster_id, term, bytes_max, arguments_max, cas = reply[:5]
        return Leader(
            node, report.endpoint, cluster_id.decode(), term, (bytes_max, arguments_max),
            None if cas is None else frozenset(cas), gateway_id=gateway_id,
        )  # fmt: skip
    elif report.is_leaderless or not str(reply).startswith(("NOAUTH", "NOPERM")):
        raise ConnectionError(str(reply))
    elif report.refusal.startswith("WRONGPASS"):
        refusal = f"its login is refused ({report.refusal})"
    elif report.has_old_version:
        refusal = f"{UPGRADE_FIRST}, and allow the gateway's user +raft|gateway"
    else:
        refusal = f"{MAY_NOT_RESUME} ({report.refusal or reply})"
    return Leader(node, report.endpoint, report.cluster_id, refusal=refusal)
