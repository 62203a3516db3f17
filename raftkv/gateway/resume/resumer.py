"""The resumable clients of one gateway, and the limits on their number, wait and memory."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Final

from raftkv.client.protocol import decode_text
from raftkv.config.defaults import READ_AHEAD_BYTES_MAX
from raftkv.errors import ProtocolError
from raftkv.gateway.discovery import Discovery, WatchedNode
from raftkv.gateway.resume.busy_leader import BusyLeader
from raftkv.gateway.resume.client import FULL, STOPPING, ResumedClient
from raftkv.gateway.resume.dismissal import dismiss_saved
from raftkv.gateway.resume.leader_watch import Leader, LeaderWatch
from raftkv.gateway.resume.link_check import LinkCheck
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.memory_limit import MemoryLimit
from raftkv.gateway.resume.outage_setup import OutageSetup
from raftkv.gateway.resume.saved_state import SavedClient, SavedReturn, SavedSession, return_for
from raftkv.gateway.resume.session_pool import Session
from raftkv.gateway.statistics import CLOSE_REASONS, Counters
from raftkv.system.fair_share import Budget, warning_text
from raftkv.transport.tls_recheck import CertificateRecheck

# Beyond this, clients are closed. It grows with the limit on reading ahead.
BUFFER_BYTES_MAX: Final = 512 * 1024 * 1024
_SWEEP_S: Final = 0.25
_IDLE_LINKS_PER_SWEEP: Final = 32
# Without a trunk, many more TLS handshakes at once can all time out, again and again.
_LINKS_OPENING_MAX: Final = 256
# How long a gateway that stops waits for answers in flight, and then for its sessions to close
# and for its last errors to be read.
_DRAIN_S: Final = 1.0
# The latter while clients wait for the next process. Sessions also expire.
_HURRIED_S: Final = 0.2
# How long a gateway without a successor waits for a leader to undo pops, which takes an election.
_RETURNS_S: Final = 5.0
_POLL_MS: Final = 10
# Nodes are probed twice a second.
_SILENT_S: Final = 1.0
# Only so soon after an election does such a short silence mean that a node has failed.
_AFTER_ELECTION_S: Final = 5.0
_WARNING_INTERVAL_S: Final = 60.0
_NO_SESSION: Final = "all are in use, or the cluster refuses writes"
_ORDINARY_REASONS: Final = ("by_node", "relay_lost")

_log = logging.getLogger("raftkv.gateway")


class Resumer:
    """Implements `client.ClientHost`.

    Attributes:
        connections: The clients that have logged in. The others have only the limit on all.
    """

    def __init__(
        self,
        discovery: Discovery,
        linker: Linker,
        counters: Counters,
        *,
        listen_tls: Callable[[], ssl.SSLContext] | None,
        hold_s: float,
        clients_max: int,
        read_ahead_bytes_max: int,
    ) -> None:
        self.clock = clock = discovery.clock
        self.watch = LeaderWatch(discovery, linker.trunks.confirmer, self._leader_changed)
        self.linker = linker
        self.link_turns = asyncio.Semaphore(_LINKS_OPENING_MAX)
        self.link_check = LinkCheck(linker, clock)
        self.counters = counters
        self.read_ahead_bytes_max = read_ahead_bytes_max
        self.clients: set[ResumedClient] = set()
        self.connections: Budget[bytes] = Budget("gateway's connections", clients_max)
        self.memory = MemoryLimit(
            self.clients,
            BUFFER_BYTES_MAX + 2 * max(read_ahead_bytes_max - READ_AHEAD_BYTES_MAX, 0),
            # Once parsed, short arguments take ten times their size.
            BUFFER_BYTES_MAX // 32,
            lambda: self.note_closing("memory", ""),
        )
        discovery.companions.append(linker.trunks.keep_at)
        self._discovery = discovery
        self._busy = BusyLeader(discovery)
        self._listen_tls = listen_tls
        self.hold_s = hold_s
        self._clients_max = clients_max
        self._elected_s = 0.0
        self._warned_s: dict[str, float] = {}
        self.unreturned: list[SavedReturn] = []  # set by `close`
        self._cluster_id = ""  # that of the pool's sessions
        self._tasks: list[asyncio.Task[None]] = []
        self._inherited_from: set[str | None] = set()  # clusters; until a leader is confirmed
        self._setup = OutageSetup(
            linker, lambda: discovery.answers_since(clock.now_s() - _SILENT_S), clock
        )

    @property
    def unready_reason(self) -> str:
        leader = self.watch.leader
        if leader is None:
            return self.watch.problem or "the leader has not accepted the gateway yet"
        if refusal := self.refusal(leader):
            return refusal
        if len(self.clients) >= self._clients_max:
            return f"the gateway has reached its max number of clients ({self._clients_max})"
        if not self.watch.pool:
            return f"no session: {_NO_SESSION}"
        return self.link_check.problem

    def refusal(self, leader: Leader) -> str:
        """Return why no client is served under this leader, or ""."""
        return self.linker.refusal(leader, self._listen_tls() if self._listen_tls else None)

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self.watch.run()), asyncio.create_task(self._sweep())]

    async def take_over(self, clients: list[tuple[socket.socket, SavedClient]]) -> None:
        """Serve the clients of the previous process. Call it at once after `start`."""
        loop = asyncio.get_running_loop()

        async def connect(connection: socket.socket, client: ResumedClient) -> None:
            try:
                await loop.connect_accepted_socket(lambda: client, connection)
            except OSError:
                connection.close()
                client.discard()

        connecting = []
        for connection, saved in clients:
            try:
                connecting.append(connect(connection, ResumedClient(self, saved)))
            except ProtocolError:
                dismiss_saved(connection, saved)
                self.take_over_returns(return_for(saved))
            if (free := saved.session) is not None:
                session = Session(free.id, free.renewed_s, free.first)
                self.watch.pool.take_over(session, is_free=True)
            if saved.conversation.batch is not None or free is not None:
                self._inherit_from(saved.cluster_id)
        await asyncio.gather(*connecting)
        self.memory.measure()

    def take_over_returns(self, returns: list[SavedReturn]) -> None:
        """Have the pops undone that the previous process has left, at once after `start`."""
        for one in returns:
            session = Session(one.id, one.renewed_s, one.first)
            self.watch.pool.take_over(session)
            self.watch.pool.return_pop(session)
            self._inherit_from(one.cluster_id)

    def _inherit_from(self, cluster_id: str | None) -> None:
        self._inherited_from.add(cluster_id)
        self._cluster_id = cluster_id or self._cluster_id

    async def close(
        self, *, hands_over: bool = False, has_successor: bool = False
    ) -> list[tuple[socket.socket, SavedClient]]:
        """Deliver the answers in flight, and close the clients and the sessions.

        With `hands_over`, return the clients that can continue in another process instead.
        With `has_successor`, that process undoes the pops that `unreturned` lists afterwards.
        """
        tasks, self._tasks = self._tasks, []
        count = sum(not client.is_ending for client in self.clients)
        self._setup.stop()
        for client in tuple(self.clients):
            (client.leave if hands_over else client.finish)()
        with contextlib.suppress(TimeoutError):
            async with self.clock.timeout(_DRAIN_S):
                # The event loop sends what the links were given only after this iteration.
                await self.clock.sleep(0.001)
                # A list, because each client must be asked each time.
                while [one for one in self.clients if not (hands_over and one.has_left(_POLL_MS))]:
                    await self.clock.sleep(_POLL_MS / 1000)
        has_subscribers = any(client.is_resumable_subscriber for client in self.clients)
        kept = await self._hand_over() if hands_over else []
        carrier = next((saved for _, saved in kept if saved.cluster_id is not None), None)
        if carrier and has_subscribers and (free := self.watch.pool.hand_over_free()):
            carrier.session = SavedSession(free.id, free.renewed_s, free.first)
        if hands_over:
            _log.info("handing over %d of %d clients", len(kept), count)
        for client in tuple(self.clients):
            if not client.is_dismissed:
                client.abort(STOPPING)
        await self._settle_returns(has_successor=has_successor)
        self.watch.finish()
        with contextlib.suppress(TimeoutError):
            async with self.clock.timeout(_HURRIED_S if kept else _DRAIN_S):
                if self.watch.leader is not None:
                    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                while any(client.is_dismissed for client in self.clients):
                    await self.clock.sleep(_POLL_MS / 1000)
        for client in tuple(self.clients):
            client.abort()
        self.link_check.stop()
        self._busy.stop()
        self.linker.trunks.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        return kept

    async def _settle_returns(self, *, has_successor: bool) -> None:
        """Wait until the pops of closed clients are undone, and keep the others from closing."""
        pool = self.watch.pool
        with contextlib.suppress(TimeoutError):
            async with self.clock.timeout(_HURRIED_S if has_successor else _RETURNS_S):
                # An inherited pop may be waiting for the first leader of this process.
                while pool.to_return and (pool.can_return or self._inherited_from):
                    await self.clock.sleep(_POLL_MS / 1000)
        self.unreturned = [
            SavedReturn(one.id, one.renewed_s, one.first, self._cluster_id)
            for one in pool.hand_over_returns()
        ]
        if self.unreturned and not has_successor:
            count = len(self.unreturned)
            _log.warning("no leader has undone %d blocking pops, which may lose elements", count)

    async def _hand_over(self) -> list[tuple[socket.socket, SavedClient]]:
        kept = {client: one for client in tuple(self.clients) if (one := client.hand_over())}
        # Only a transport that has closed can tell which output is left.
        while not self.clients.isdisjoint(kept):
            await self.clock.sleep(0)
        return [*kept.values()]

    def opened(self, client: ResumedClient) -> None:
        if not self._tasks:
            client.abort(STOPPING)
        elif len(self.clients) >= self._clients_max:
            client.close("clients_max", FULL)
        else:
            self.counters.accepted += 1
            self.clients.add(client)
            self._setup.opened(client)

    def closed(self, client: ResumedClient) -> None:
        self.clients.discard(client)
        self._setup.forget(client)

    def note_closing(self, reason: str, error: str) -> None:
        self.counters.closed[reason] += 1
        if reason not in _ORDINARY_REASONS:
            self._warn(reason, f"closing a connection: {error or CLOSE_REASONS[reason]}")

    def note_unprotected(self) -> None:
        self.counters.unprotected += 1
        self._warn(
            "no_session",
            f"requests run without a session, so they cannot be resumed: {_NO_SESSION}",
        )

    def note_not_resumable(self, client: str, command: str) -> None:
        hint = "; subscribers need durable-pubsub" if command.endswith("SUBSCRIBE") else ""
        self._warn(command, f"after {command}, a failover will close the client at {client}{hint}")

    def _name_culprits(self) -> None:
        pool = self.watch.pool
        for budget in (self.connections, self.memory.budget, pool.lent):
            for user in budget.take_culprit():
                if budget is pool.lent and pool.is_short:
                    continue  # The cause is a full disk, or the clients of other gateways.
                text = warning_text(budget.name, f"the user {decode_text(user)}")
                self._warn(text, text)

    def _warn(self, subject: str, text: str) -> None:
        now_s = self.clock.now_s()
        if now_s - self._warned_s.get(subject, -_WARNING_INTERVAL_S) >= _WARNING_INTERVAL_S:
            self._warned_s[subject] = now_s
            _log.warning("%s", text)

    def _leader_changed(self, leader: Leader) -> None:
        if self._inherited_from - {leader.cluster_id}:
            # In this cluster, the same ids may belong to other sessions.
            self.watch.pool.clear()
            self.watch.pool.to_close.clear()
        self._inherited_from.clear()
        self._cluster_id = leader.cluster_id
        self.link_check.follow(leader)
        self.linker.trunks.leader_changed(leader.node.address)
        self._setup.leader_changed(leader)
        if refusal := self.refusal(leader):
            _log.error("the gateway cannot serve clients: %s", refusal)
        self._elected_s = self.clock.now_s()
        for client in tuple(self.clients):
            client.leader_changed(leader)
        subscribers = (client for client in self.clients if client.is_resumable_subscriber)
        self.watch.restore_report.begin(self.watch.pool.ids(), subscribers)

    def _has_failed(self, node: WatchedNode, now_s: float) -> bool:
        """Whether another node has just been elected, and this one is silent or cut off."""
        leader, report = self.watch.leader, node.report
        if leader is None or leader.node is node or now_s - self._elected_s > _AFTER_ELECTION_S:
            return False
        if report is None or _is_silent(node, now_s):
            return True
        return report.is_leaderless and report.asked_s > self._elected_s + _SWEEP_S

    async def _sweep(self) -> None:
        """Close the clients that have waited too long, and link the idle ones."""
        recheck = self._listen_tls and CertificateRecheck(self._listen_tls, lambda: self.clients)
        now_s = self.clock.now_s()
        while True:
            await self.clock.sleep(_SWEEP_S)
            swept_s, now_s = now_s, self.clock.now_s()
            if recheck:
                recheck.second_passed(int(now_s))
            # Idle clients that queued for a turn would make later requests miss their deadline.
            may_link = self.watch.leader is not None and not self.link_turns.locked()
            links = _IDLE_LINKS_PER_SWEEP if may_link else 0
            self.memory.long_pushes.sweep()
            if not self.memory.has_room:
                self.memory.measure()
            self._name_culprits()
            leader = self.watch.leader
            is_leader_silent = leader is None or _is_silent(leader.node, now_s)
            self._setup.look(now_s, is_leader_silent=is_leader_silent)
            excused_s = now_s - swept_s if is_leader_silent and self._busy.is_busy else 0.0
            waits_long = False
            for client in tuple(self.clients):
                client.check_output(int(_SWEEP_S * 1000))
                client.report_outage(now_s, is_leader_silent=is_leader_silent)
                if (node := client.subscribed_node) is not None and self._has_failed(node, now_s):
                    client.close("relay_lost")
                if not client.is_stalled:
                    client.stalled_since_s = None
                    if links > 0 and client.start_link():
                        links -= 1
                elif client.stalled_since_s is None:
                    client.stalled_since_s, client.excused_s = now_s, 0.0
                else:
                    waits_long = True
                    client.excused_s += excused_s
                    if now_s - client.stalled_since_s - client.excused_s >= self.hold_s:
                        self._give_up(client)
            if waits_long and is_leader_silent:
                self._busy.ask()

    def _give_up(self, client: ResumedClient) -> None:
        why = self._cause_of_stall(client.route.failure)
        client.close("no_leader", f"CLUSTERDOWN no leader serves the gateway ({why})")

    def _cause_of_stall(self, link_failure: str) -> str:
        leader, problems = self.watch.leader, self._discovery.problems()
        if leader is None:
            return problems or "no leader elected"
        overdue = f"{leader.node.address} leads, but this client's link was not ready in time"
        return link_failure or problems or overdue


def _is_silent(node: WatchedNode, now_s: float) -> bool:
    return node.report is None or now_s - node.report.asked_s > _SILENT_S
