"""What a visitor of the lab's page breaks by hand, each thing until he takes it back.

Owns the faults that are held, and the sentences about them; how each is done belongs to
lab.faults. Invariant: whatever is held here is undone by `let_go`, in any order.

Not thread-safe: belongs to one event loop. Users: lab.guide.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import NamedTuple, Protocol

from raftkv.errors import RaftKvError
from raftkv.lab import faults
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.explanations import prospects

SLOW_S = 0.1
CLOCK_AHEAD_MS = 3_600_000


class RefusedError(RaftKvError):
    """That cannot be done now; says why."""


class Teller(Protocol):
    """Where the account goes."""

    def tell(self, kind: str, text: str) -> None:
        """Tell what happened, in a word and a line."""

    def explain(self, text: str) -> None:
        """Tell why."""


class NodeFault(NamedTuple):
    """One thing that can be done to a node.

    Attributes:
        hold: Does it, until the context ends.
        hurt: What happens; `{who}` is the node and that it leads.
        why: What the cluster makes of it; empty where that depends on who is left.
        heal: What is taken back; `{node}` is the node.
        why_leader: The same where the leader is hurt, if that makes a difference.
    """

    hold: Callable[[LabCluster, LabNode], AbstractContextManager[None]]
    hurt: str
    why: str
    heal: str
    why_leader: str = ""


NODE_FAULTS = {
    "kill": NodeFault(
        lambda _cluster, node: faults.killed([node]),
        "{who} is killed: it says goodbye to nobody", "",
        "{node} is started again: it reads its log and asks the leader for the rest",
    ),
    "freeze": NodeFault(
        lambda _cluster, node: faults.frozen([node]),
        "{who} is frozen: it keeps its connections and says nothing", "",
        "{node} wakes up, and does not know how long it slept",
    ),
    "slow": NodeFault(
        lambda cluster, node: faults.slow_links(cluster.links, cluster.links.of(node.id), SLOW_S),
        f"every message to and from {{who}} now takes {1000 * SLOW_S:.0f} ms longer",
        "A write waits for the fastest majority. So a slow follower delays nobody, and a slow "
        "leader delays everybody; but slow is not dead, and nobody needs to be elected.",
        "the messages of {node} are as fast as before",
    ),
    "disk": NodeFault(
        lambda _cluster, node: faults.full_disks([node]),
        "the disk of {who} is full",
        "When its log has no room left, it refuses new entries instead of forgetting old ones. It "
        "still votes, the others are a majority without it, and it catches up once there is space.",
        "there is space on the disk of {node} again",
        "Every write begins in the leader's log. When that has no room left, each write is refused "
        "with an error that says so: the client knows that nothing happened. Reads go on.",
    ),
    "clock": NodeFault(
        lambda _cluster, node: faults.wrong_clocks({node: CLOCK_AHEAD_MS}),
        "the clock of {who} is an hour ahead",
        "No key expires early and no lock is lost: times to live follow the time in the log, "
        "which is the same on every node, and a single wrong clock cannot move it.",
        "the clock of {node} is right again",
    ),
}  # fmt: skip


class Hands:
    """Everything that is held broken by hand.

    Args:
        cluster: Running.
        story: Is told.
        fill_logs: Uses up the space that logs have reserved, or a full disk would be felt
            after minutes only.
    """

    def __init__(self, cluster: LabCluster, story: Teller, fill_logs: Callable[[], None]) -> None:
        self._cluster = cluster
        self._fill_logs = fill_logs
        self._story = story
        # By kind and node, or `cable` and both nodes.
        self._held: dict[tuple[str, ...], ExitStack] = {}

    @property
    def held(self) -> list[tuple[str, ...]]:
        """What is broken: (`kill`, `n1`), (`cable`, `n1`, `n2`), ..."""
        return list(self._held)

    def hurt(self, kind: str, name: str) -> None:
        """Do something to a node and tell of it.

        Raises:
            RefusedError: It is done already, or there is nobody to do it to.
        """
        fault, node = self._fault(kind), self._node(name)
        if (kind, name) in self._held:
            raise RefusedError(f"that is done to {name} already")
        if kind == "freeze" and not node.is_running:
            raise RefusedError(f"{name} does not run, so it cannot be frozen")
        leader = self._cluster.leader
        is_leader = leader is not None and leader.id == name
        who = f"{name}, the leader," if is_leader else name
        why = (is_leader and fault.why_leader) or fault.why
        self._story.tell("hurt", fault.hurt.format(who=who))
        self._hold((kind, name), fault.hold(self._cluster, node))
        self._story.explain(why or self._prospects())
        if kind == "disk":
            self._fill_logs()

    def heal(self, kind: str, name: str) -> None:
        """Take back what was done to a node, and tell of it.

        Raises:
            RefusedError: Nothing was.
        """
        fault = self._fault(kind)
        self._release((kind, self._node(name).id))
        self._story.tell("heal", fault.heal.format(node=name))

    def cut(self, one: str, other: str) -> None:
        """Cut the cable between two nodes.

        Raises:
            RefusedError: It is cut already, or there is none.
        """
        names = self._cable(one, other)
        if ("cable", *names) in self._held:
            raise RefusedError(f"the cable between {one} and {other} is cut already")
        self._story.tell("hurt", f"the cable between {names[0]} and {names[1]} is cut")
        links = self._cluster.links
        self._hold(("cable", *names), faults.cut(links, links.between([one], [other])))
        self._story.explain(self._prospects())

    def mend(self, one: str, other: str) -> None:
        """Mend the cable between two nodes.

        Raises:
            RefusedError: It is not cut.
        """
        names = self._cable(one, other)
        self._release(("cable", *names))
        self._story.tell("heal", f"the cable between {names[0]} and {names[1]} is whole again")

    def let_go(self) -> None:
        """Take everything back."""
        if not self._held:
            return
        self._story.tell("heal", "everything that was broken by hand is mended")
        self.close()

    def close(self) -> None:
        """Take everything back and say nothing."""
        for key in list(self._held):
            self._release(key)

    # -------------------------------------------------------------------- details

    def _hold(self, key: tuple[str, ...], fault: AbstractContextManager[None]) -> None:
        stack = ExitStack()
        stack.enter_context(fault)
        self._held[key] = stack

    def _release(self, key: tuple[str, ...]) -> None:
        stack = self._held.pop(key, None)
        if stack is None:
            raise RefusedError("there is nothing to take back")
        stack.close()
        if key[0] == "slow":
            # Both ends of a link may have been slowed: what the other one holds stays so.
            links = self._cluster.links
            for kind, *names in self._held:
                if kind == "slow":
                    links.slow(links.of(names[0]), SLOW_S)

    def _fault(self, kind: str) -> NodeFault:
        fault = NODE_FAULTS.get(kind)
        if fault is None:
            raise RefusedError(f"nothing is known that is called {kind!r}")
        return fault

    def _node(self, name: str) -> LabNode:
        for node in self._cluster.nodes:
            if node.id == name:
                return node
        raise RefusedError(f"there is no node {name!r}")

    def _cable(self, one: str, other: str) -> tuple[str, str]:
        names = sorted({self._node(one).id, self._node(other).id})
        if len(names) != 2:
            raise RefusedError("a cable has two ends")
        return names[0], names[1]

    def _prospects(self) -> str:
        cluster = self._cluster
        working = {node.id for node in cluster.nodes if node.can_answer()}
        links = cluster.links
        cut = {frozenset(one) for one in links.directions if links.is_cut(one)}
        return prospects(
            [node.id for node in cluster.nodes],
            cluster.leader.id if cluster.leader is not None else "",
            working.__contains__,
            lambda one, other: frozenset((one, other)) not in cut,
        )
