"""Faults that the user injects from the lab's page; each lasts until it is reverted.

Owns the active faults and their narration; `lab.faults` implements them. Invariant: `revert_all`
reverts every active fault, in any order.

Not thread-safe: use it from one event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import NamedTuple, Protocol

from raftkv.errors import RaftKvError
from raftkv.lab import faults
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.explanations import explain_verdict
from raftkv.lab.reports import Reports
from raftkv.lab.verdicts import judge_lab

SLOW_S = 0.1
CLOCK_AHEAD_MS = 3_600_000


class RefusedError(RaftKvError):
    """The action is not possible now; the message gives the reason."""


class EventSink(Protocol):
    """Receives the events and explanations shown to the lab's user."""

    def report_event(self, kind: str, text: str) -> None:
        """Report an event with a one-word kind and a one-line text."""

    def explain(self, text: str) -> None:
        """Explain the last event."""


class NodeFault(NamedTuple):
    """A fault that can be injected into a node, with the texts that describe it.

    Attributes:
        hold: Returns the context manager that injects the fault.
        inject_text: Text on injection; `{who}` is the node id, marked if it is the leader.
        why: What the fault does in any state of the cluster; may be empty.
        revert_text: Text on recovery; `{node}` is the node id.
        why_leader: Replaces `why` and the verdict if the target is the leader.
    """

    hold: Callable[[LabCluster, LabNode], AbstractContextManager[None]]
    inject_text: str
    why: str
    revert_text: str
    why_leader: str = ""


NODE_FAULTS = {
    "kill": NodeFault(
        lambda _cluster, node: faults.killed([node]),
        "{who} is killed with SIGKILL", "",
        "{node} is restarted: it replays its log and catches up from the leader",
    ),
    "freeze": NodeFault(
        lambda _cluster, node: faults.frozen([node]),
        "{who} is frozen: its connections stay open, but it does not respond", "",
        "{node} is resumed",
    ),
    "slow": NodeFault(
        lambda cluster, node: faults.slow_links(cluster.links, cluster.links.of(node.id), SLOW_S),
        f"every message to and from {{who}} now takes {1000 * SLOW_S:.0f} ms longer",
        "A write waits for the fastest majority. A slow follower therefore delays no write, and a "
        "slow leader delays every write. Heartbeats still arrive, so there is no election.",
        "messages to and from {node} are no longer delayed",
    ),
    "disk": NodeFault(
        lambda _cluster, node: faults.full_disks([node]),
        "the disk of {who} is full",
        "Once its log is out of space, it refuses new entries and keeps the old ones. It still "
        "votes, and it catches up when space is freed.",
        "{node} has disk space again",
        "Every write goes to the leader's log first. Before that is out of space, it hands over "
        "to a node that has room. If there is none, writes fail with a definite error.",
    ),
    "clock": NodeFault(
        lambda _cluster, node: faults.wrong_clocks({node: CLOCK_AHEAD_MS}),
        "the clock of {who} is an hour ahead",
        "No key expires early and no lock is lost: TTLs use the time recorded in the log, "
        "which is the same on every node, and a single wrong clock cannot move it.",
        "the clock of {node} is correct again",
    ),
}  # fmt: skip


class ManualFaults:
    """Tracks the active faults that the user injected from the lab's page.

    Args:
        cluster: A running cluster.
        reports: Its nodes' reports.
        narrator: Receives the narration.
        fill_logs: Uses up the logs' preallocated space; otherwise a full disk would take minutes to
            have an effect.
    """

    def __init__(
        self,
        cluster: LabCluster,
        reports: Reports,
        narrator: EventSink,
        fill_logs: Callable[[], None],
    ) -> None:
        self._reports = reports
        self._cluster = cluster
        self._fill_logs = fill_logs
        self._narrator = narrator
        # Keyed by (kind, node) or ("cable", node, node).
        self._active: dict[tuple[str, ...], ExitStack] = {}

    @property
    def held(self) -> list[tuple[str, ...]]:
        """Active faults, such as (`kill`, `n1`) or (`cable`, `n1`, `n2`)."""
        return list(self._active)

    def inject(self, kind: str, name: str) -> None:
        """Inject a fault into a node and report it.

        Raises:
            RefusedError: The fault is already active, or does not apply to the node.
        """
        fault, node = self._fault(kind), self._node(name)
        if (kind, name) in self._active:
            raise RefusedError(f"fault {kind!r} is already active on {name}")
        if kind == "freeze" and not node.is_running:
            raise RefusedError(f"{name} is not running, so it cannot be frozen")
        leader = self._cluster.leader
        is_leader = leader is not None and leader.id == name
        who = f"{name}, the leader," if is_leader else name
        self._narrator.report_event("hurt", fault.inject_text.format(who=who))
        self._hold((kind, name), fault.hold(self._cluster, node))
        if kind == "kill" and ("freeze", name) in self._active:
            # The freeze ended with the process.
            self._release(("freeze", name))
        why = f"{fault.why} {self._explain_availability()}".strip()
        self._narrator.explain((is_leader and fault.why_leader) or why)
        if kind == "disk":
            self._fill_logs()

    def revert(self, kind: str, name: str) -> None:
        """Revert a node fault and report it.

        Raises:
            RefusedError: The fault is not active.
        """
        fault = self._fault(kind)
        self._release((kind, self._node(name).id))
        self._narrator.report_event("heal", fault.revert_text.format(node=name))

    def cut(self, one: str, other: str) -> None:
        """Cut the link between two nodes.

        Raises:
            RefusedError: The link is already cut, or does not exist.
        """
        names = self._link_ends(one, other)
        if ("cable", *names) in self._active:
            raise RefusedError(f"the link between {one} and {other} is already cut")
        self._narrator.report_event("hurt", f"the link between {names[0]} and {names[1]} is cut")
        links = self._cluster.links
        self._hold(("cable", *names), faults.cut(links, links.between([one], [other])))
        self._narrator.explain(self._explain_availability())

    def restore(self, one: str, other: str) -> None:
        """Restore the link between two nodes.

        Raises:
            RefusedError: The link is not cut.
        """
        names = self._link_ends(one, other)
        self._release(("cable", *names))
        self._narrator.report_event(
            "heal", f"the link between {names[0]} and {names[1]} is restored"
        )

    def revert_all(self) -> None:
        """Revert all faults and report it."""
        if not self._active:
            return
        self._narrator.report_event("heal", "all manual faults are reverted")
        self.close()

    def close(self) -> None:
        """Revert all faults without reporting events."""
        for key in list(self._active):
            self._release(key)

    # -------------------------------------------------------------------- helpers

    def _hold(self, key: tuple[str, ...], fault: AbstractContextManager[None]) -> None:
        stack = ExitStack()
        stack.enter_context(fault)
        self._active[key] = stack

    def _release(self, key: tuple[str, ...]) -> None:
        stack = self._active.pop(key, None)
        if stack is None:
            raise RefusedError("that fault is not active")
        stack.close()
        if key[0] == "slow":
            # Both ends of a link may be slowed; reapply the delay of the other end.
            links = self._cluster.links
            for kind, *names in self._active:
                if kind == "slow":
                    links.slow(links.of(names[0]), SLOW_S)

    def _fault(self, kind: str) -> NodeFault:
        fault = NODE_FAULTS.get(kind)
        if fault is None:
            raise RefusedError(f"unknown fault {kind!r}")
        return fault

    def _node(self, name: str) -> LabNode:
        for node in self._cluster.nodes:
            if node.id == name:
                return node
        raise RefusedError(f"unknown node {name!r}")

    def _link_ends(self, one: str, other: str) -> tuple[str, str]:
        names = sorted({self._node(one).id, self._node(other).id})
        if len(names) != 2:
            raise RefusedError(f"a link must join two different nodes, got {one!r} twice")
        return names[0], names[1]

    def _explain_availability(self) -> str:
        return explain_verdict(judge_lab(self._cluster, self._reports, is_forecast=True))
