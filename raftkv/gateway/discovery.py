"""Keeps track of the members and the leader by probing every node.

The configured addresses are always probed, and the others for as long as they are members or have
clients. A connection is given to a node only after that node has answered a probe sent since the
client arrived, so a leader that has just died or hangs gets none.

While connections wait, the nodes are probed more often, except those that will announce their own
election in a long poll.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client.cluster_check import several_clusters
from raftkv.client.protocol import Login, unreachable
from raftkv.client.served_cluster import ServedCluster
from raftkv.client.tls import Tls
from raftkv.client.topology import ADDRESSES_MAX
from raftkv.errors import ProtocolError
from raftkv.gateway.clock import SYSTEM_CLOCK, Clock
from raftkv.gateway.probe import Probe
from raftkv.gateway.routing import STRANDED_S, ProbeAnswer, choose_node, find_leader, of_one_cluster

# The time between probes, normally and while connections are waiting.
_IDLE_S: Final = 0.5
_URGENT_S: Final = 0.05
# A node counts as silent after this time, but its answer is still awaited: if every node is slow,
# a late one is better than none.
_SILENT_S: Final = 2.0
# At the start, the fastest node must not decide between two clusters.
_FIRST_ANSWERS_S: Final = 0.5
_REMEDY: Final = (
    "restore the lost data, or stop the gateway and start it again to serve the other cluster"
)

_log = logging.getLogger("raftkv.gateway")


class RelayedClient(Protocol):
    """A connection that closes with its node."""

    def abort(self) -> None: ...


class WatchedNode:
    """The gateway's state for one node address.

    Attributes:
        report: The answer to the last probe; None if there was none.
        problem: Why the last probe failed or was refused; empty if it succeeded.
        clients: The connections relayed to this node.
        stranded_since_s: Since when it has been silent or leaderless while another node leads.
        polled_since_s: Since when it holds a long poll that it answers once it leads, or None.
        wake: Set to probe it now.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self.report: ProbeAnswer | None = None
        self.problem = ""
        self.clients: set[RelayedClient] = set()
        self.stranded_since_s: float | None = None
        self.polled_since_s: float | None = None
        self.wake = asyncio.Event()

    @property
    def is_other_voter(self) -> bool:
        """Whether it last answered as a voter that is not the leader."""
        status = None if self.report is None or self.problem else self.report.status
        return status is not None and status.role in ("follower", "candidate")

    @property
    def may_lead_next(self) -> bool:
        """Whether it last answered as a voter with data that is not the leader."""
        status = self.report.status if self.report and self.is_other_voter else None
        return status is not None and not status.is_witness

    @property
    def announces_election(self) -> bool:
        """Whether a long poll will tell when it leads.

        A poll that is older than the probe's connection may have been lost in a restart.
        """
        report, since_s = self.report, self.polled_since_s
        if report is None or since_s is None:
            return False
        return self.may_lead_next and report.connected_s <= since_s


class Discovery:
    """The nodes of one cluster, as seen from the gateway.

    Args:
        addresses: The configured nodes.
        login: Credentials for the probes.
        tls: TLS settings for the probes.
        pin: Nodes of any other cluster than this count as unreachable.
        is_exposed: Other machines can connect to the gateway.
        needs_proxying: Its clients would get MOVED from a follower that redirects.
        clock: That of the whole gateway, which compares the times of probes with its own.

    Attributes:
        leader: Address of the leader; None if no node that answers is the leader.
        served: The cluster that it stays with. If that is known at the start, its leader is
            followed without waiting for the other nodes.
        on_leader: Called with the address of each new leader.
        on_protected: Called with a node that has begun to refuse clients from other machines.
        companions: Each runs for every node while that is probed. Add them before `start`.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        login: Login | None,
        tls: Tls | None,
        *,
        pin: str | None = None,
        is_exposed: bool,
        needs_proxying: bool = True,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self.clock = clock
        self.leader: str | None = None
        self._latest_leader = ""
        self.served = ServedCluster(pin or "")
        self.on_leader: Callable[[str], None] = lambda _address: None
        self.on_protected: Callable[[WatchedNode], None] = lambda _node: None
        self.companions: list[Callable[[WatchedNode], Coroutine[Any, Any, None]]] = []
        self._configured = tuple(addresses)
        self.login = login
        self._probes: weakref.WeakSet[Probe] = weakref.WeakSet()
        self._tls = tls
        self._pin = pin
        self._refusal = ""
        self._conflict = ""
        self._started_s = 0.0
        self._is_exposed = is_exposed
        self._needs_proxying = needs_proxying
        self._members: tuple[str, ...] = ()
        self._nodes: dict[str, WatchedNode] = {}
        self._idle_probes: dict[WatchedNode, Probe] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        self._leaderless_since_s: float | None = None
        self._urgent_until_s = 0.0
        self._retried_term = 0

    def inherit(self, saved: str) -> None:
        """Stay with the cluster of the previous process, unless one is pinned or known."""
        if not self.served.cluster_id:
            self.served = ServedCluster(saved)

    def start(self) -> None:
        self._leaderless_since_s = self._started_s = self.clock.now_s()
        self._watch_new_nodes()

    async def close(self) -> None:
        self._nodes.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def problems(self) -> str:
        """Describe the nodes whose last probe failed or was rejected."""
        problems = (self._refusal, self._conflict, *(node.problem for node in self._nodes.values()))
        return "; ".join(filter(None, problems))

    @property
    def presumed_leader(self) -> str:
        """The address of the node that should lead, even if it is silent; or "".

        It is the leader that the nodes name in the latest term. If no node answers, it is the last
        one that did lead, or else the only one that is configured.
        """
        statuses = [one.status for one in self._reports() if one.status]
        if not statuses:
            return self._latest_leader or (
                "" if self._configured[1:] else "".join(self._configured)
            )
        latest = max(statuses, key=lambda one: (one.term, bool(one.leader_id)))
        return latest.leader_address if latest.leader_address in self._nodes else ""

    def answers_since(self, since_s: float) -> list[ProbeAnswer]:
        """Return the answers to the probes that were sent after this time."""
        return [one for one in self._all_reports() if one.asked_s > since_s]

    def release(self, client: RelayedClient) -> None:
        """Forget a connection that has closed."""
        for node in self._nodes.values():
            node.clients.discard(client)

    def probe_of(self, address: str) -> Probe:
        probe = Probe(address, self.login, self._tls, self._pin, self.clock)
        self._probes.add(probe)
        return probe

    def take_probe(self, node: WatchedNode) -> Probe | None:
        """Give away the connection on which a node is probed, unless it awaits an answer."""
        return self._idle_probes.pop(node, None)

    async def change_login(self, login: Login) -> str:
        """Use another login if the best node that answers accepts it; otherwise return why not."""
        reports = sorted(
            self._reports(), key=lambda one: (one.address != self.leader, one.is_leaderless)
        )
        if not reports:
            return "no node answers"
        address = reports[0].address
        with contextlib.closing(Probe(address, login, self._tls, self._pin, self.clock)) as trial:
            try:
                if refusal := await trial.login_refusal():
                    return f"{address}: {refusal}"
            except (OSError, ProtocolError, UnicodeError) as error:
                return unreachable(address, error)
        self.login = login
        for probe in self._probes:
            probe.use_login(login)
        return ""

    async def reaches_leader(self) -> bool:
        """Whether there is a leader that still answers."""
        if self.leader is not None:
            with contextlib.suppress(TimeoutError):
                async with self.clock.timeout(_SILENT_S):
                    await self.next_node(leader_only=True)
                    return True
        return False

    async def next_node(self, *, leader_only: bool = False) -> tuple[WatchedNode, ProbeAnswer]:
        """Return the best node for a new connection, once it has answered a fresh probe."""
        arrived_s = self.clock.now_s()
        while True:
            now_s, since_s = self.clock.now_s(), self._leaderless_since_s
            waited_s = 0.0 if since_s is None else now_s - since_s
            reports = self._reports()
            if self._awaits_first_answers(now_s):
                expected = self.served.cluster_id if leader_only else ""
                reports = [one for one in reports if expected and one.cluster_id == expected]
            report = (
                find_leader(reports) if leader_only else choose_node(reports, leaderless_s=waited_s)
            )
            if report is not None:
                node = self._nodes[report.address]
                if report.asked_s >= arrived_s:
                    self.served.use(report.cluster_id, report.revision)
                    return node, report
                node.wake.set()
            if report is None or now_s - arrived_s >= _URGENT_S:
                self._hurry(now_s)
            with contextlib.suppress(TimeoutError):
                async with self.clock.timeout(_URGENT_S):
                    await self._changed.wait()

    def _hurry(self, now_s: float) -> None:
        if now_s >= self._urgent_until_s:
            for node in filter(self._needs_urgent_probes, self._nodes.values()):
                if node.report or node.problem:  # Otherwise its first probe is under way.
                    node.wake.set()
        self._urgent_until_s = now_s + 2 * _URGENT_S

    def _needs_urgent_probes(self, node: WatchedNode) -> bool:
        # Only the other nodes can tell that one which refused the login has been elected.
        return not node.announces_election or any(one.refusal for one in self._all_reports())

    def _awaits_first_answers(self, now_s: float) -> bool:
        return now_s - self._started_s < _FIRST_ANSWERS_S and not all(
            node.report or node.problem for node in self._nodes.values()
        )

    def _reports(self) -> list[ProbeAnswer]:
        return of_one_cluster(self._all_reports(), self.served)

    def _all_reports(self) -> list[ProbeAnswer]:
        return [node.report for node in self._nodes.values() if node.report is not None]

    def _watch_new_nodes(self) -> None:
        for address in (*self._configured, *self._members):
            if address not in self._nodes:
                node = self._nodes[address] = WatchedNode(address)
                watch = self._start(self._watch(node))
                for companion in self.companions:
                    watch.add_done_callback(partial(_cancel, self._start(companion(node))))

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _watch(self, node: WatchedNode) -> None:
        address = node.address
        try:
            while address in self._configured or address in self._members or node.clients:
                node.wake.clear()
                await self._probe(node)
                is_urgent = self.clock.now_s() < self._urgent_until_s
                is_urgent = is_urgent and self._needs_urgent_probes(node)
                with contextlib.suppress(TimeoutError):
                    async with self.clock.timeout(_URGENT_S if is_urgent else _IDLE_S):
                        await node.wake.wait()
        finally:
            if probe := self.take_probe(node):
                probe.close()
        del self._nodes[address]

    async def _probe(self, node: WatchedNode) -> None:
        address = node.address
        probe = self.take_probe(node) or self.probe_of(address)
        probe.is_exposed = self._is_exposed
        silence = asyncio.create_task(self._record_silence(node))
        try:
            report = await probe.ask()
        except (OSError, ProtocolError, UnicodeError) as error:
            self._record(node, None, unreachable(address, error))
        else:
            self._record(node, report, report.refusal and f"{address}: {report.refusal}")
        finally:
            silence.cancel()
            self._idle_probes[node] = probe

    async def _record_silence(self, node: WatchedNode) -> None:
        await self.clock.sleep(_SILENT_S)
        while True:
            self._record(node, None, f"{node.address}: no answer in time")
            await self.clock.sleep(_IDLE_S)

    def _record(self, node: WatchedNode, report: ProbeAnswer | None, problem: str) -> None:
        self._log_changes(node, report, problem)
        if report and report.is_protected and not (node.report and node.report.is_protected):
            _log.warning("%s requires no password: refusing other machines", node.address)
            self.on_protected(node)
        node.report, node.problem = report, problem
        conflict = several_clusters({one.address: one.cluster_id for one in self._all_reports()})
        if conflict and conflict != self._conflict:
            _log.warning("%s; choose one with --cluster-id", conflict)
        self._conflict = conflict
        now_s = self.clock.now_s()
        leader = find_leader(self._reports())
        self._note_refusal()
        if leader is not None:
            if not self._awaits_first_answers(now_s):
                self.served.use(leader.cluster_id, leader.revision)
            if leader.address != self.leader:
                _log.info("the leader is %s", leader.address)
                self.on_leader(leader.address)
            self._leaderless_since_s, self._latest_leader = None, leader.address
        elif self._leaderless_since_s is None:
            self._leaderless_since_s = now_s
        self.leader = leader.address if leader else None
        if leader is None and report is not None:
            self._retry_logins(report)
        # Only the leader's list is current, but any list helps to find the leader.
        if report is not None and report.members:
            known = () if report is leader else self._members
            if leader is None or report is leader:
                self._members = tuple(dict.fromkeys((*known, *report.members)))[:ADDRESSES_MAX]
                self._watch_new_nodes()
        self._close_if_stranded(node, now_s)
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def _note_refusal(self) -> None:
        """Explain it if the only nodes that answer are those of a cluster that must not be used."""
        foreign = [] if self._reports() else self._all_reports()
        # A node that has joined a cluster explains more than one that is still empty.
        foreign.sort(key=lambda one: not one.cluster_id)
        obstacles = (
            f"{one.address}: {why}" for one in foreign if (why := one.obstacle(self.served))
        )
        refusal = next((f"{one}; {_REMEDY}" for one in obstacles), "")
        if refusal and refusal != self._refusal:
            _log.error("not serving %s", refusal)
        self._refusal = refusal

    def _retry_logins(self, report: ProbeAnswer) -> None:
        """Repeat refused logins once in each term whose leader only the other nodes know.

        That leader may have refused because it was new, and had not received the users yet.
        """
        status = report.status
        if self.login and status and status.leader_id and status.term > self._retried_term:
            self._retried_term = status.term
            for probe in self._probes:
                probe.use_login(self.login)

    def _close_if_stranded(self, node: WatchedNode, now_s: float) -> None:
        """Close the connections to a node that hangs or is cut off, so that clients reconnect."""
        if self.leader is None or (node.report is not None and not node.report.is_leaderless):
            node.stranded_since_s = None
        elif node.stranded_since_s is None:
            node.stranded_since_s = now_s
        elif now_s - node.stranded_since_s >= STRANDED_S and node.clients:
            why = node.problem or f"{node.address} is cut off from the leader"
            _log.warning("%s; closing its %d connections", why, len(node.clients))
            for client in tuple(node.clients):
                client.abort()

    def _log_changes(self, node: WatchedNode, report: ProbeAnswer | None, problem: str) -> None:
        if report is None:
            if (
                node.report is not None
                or not node.problem
                or (self._pin and problem != node.problem)
            ):
                _log.warning("cannot reach %s", problem)
            return
        if problem and report.is_leaderless:
            if problem != node.problem:
                _log.warning("cannot log in to %s", problem)
        elif problem and problem != node.problem:
            _log.warning(
                "cannot find the leader or the members through %s (the gateway needs a login that "
                "may run RAFT STATUS, RAFT MEMBERS and RAFT ROUTING: see --user, --password-file)",
                problem,
            )
        elif node.problem and not problem:
            _log.info("%s answers again", node.address)
        if self._is_exposed and report.is_open and not report.is_protected and node.report is None:
            _log.warning(
                "%s requires no password and the gateway does not listen on loopback: anyone who "
                "reaches the gateway can read and write everything",
                node.address,
            )
        is_witness = report.status is not None and report.status.is_witness
        is_harmful = report.redirects and self._needs_proxying and not is_witness
        if is_harmful and not (node.report and node.report.redirects):
            _log.warning(
                "%s redirects instead of proxying, so its clients get MOVED errors whenever it is "
                'not the leader: set writes.on_follower = "proxy" on every node',
                node.address,
            )


def _cancel(task: asyncio.Task[None], _ended: object) -> None:
    task.cancel()
