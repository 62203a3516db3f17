"""Shared state of a chaos run, and the registry of nemeses (fault injectors).

A nemesis is a context manager: entering injects the fault and leaving removes it. Nemeses may be
nested. Each calls `field.strikes()` just before the fault, which waits for operations in flight and
counts the injection. They are defined in `nemeses` and `disk_nemeses`.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

from tests.support.chaos.faulty_cluster import FaultyCluster, FaultyNode
from tests.support.chaos.load import Load
from tests.support.cluster.wire import ReplyError, Wire

EXIT_DAMAGED = 3
EXIT_DISK_FAILED = 6
EXIT_REFUSED = 7
_ANSWER_S = 2.0
# Short, because another nemesis may be disrupting a node; this one is then retried later.
_EVERYBODY_S = 4.0


@dataclass
class Field:
    """The cluster and load that nemeses act on, and their statistics.

    Attributes:
        strikes_by_name: Number of injections per nemesis.
        in_flight_by_name: Number of those with operations in flight.
        facts: Other counters for the report.
    """

    cluster: FaultyCluster
    load: Load
    dice: random.Random
    say: Callable[[str], None]
    strikes_by_name: Counter[str] = field(default_factory=Counter)
    in_flight_by_name: Counter[str] = field(default_factory=Counter)
    facts: Counter[str] = field(default_factory=Counter)
    name: str = ""

    def strikes(self) -> None:
        """Wait for operations in flight and count an injection; call just before the fault."""
        self.strikes_by_name[self.name] += 1
        if self.load.wait_for_flight():
            self.in_flight_by_name[self.name] += 1

    @property
    def leader(self) -> FaultyNode:
        return self.cluster.leader_or_any(self.dice)

    def minority(self) -> list[FaultyNode]:
        """Return at least one node and fewer than half."""
        return self.dice.sample(
            self.cluster.nodes,
            self.dice.randint(1, len(self.cluster.nodes) - self.cluster.majority),
        )

    def leader_or_random(self) -> FaultyNode:
        """Return the leader half of the time."""
        return self.leader if self.dice.random() < 0.5 else self.dice.choice(self.cluster.nodes)

    def everybody_counts(self) -> bool:
        """Wait briefly until every node is an admitted voter, so that one disk may be lost.

        Learners are not enough: with three nodes and one learner, the majority is both voters, and
        no guarantee holds if one of them loses its disk.
        """
        end_s = time.monotonic() + _EVERYBODY_S
        while time.monotonic() < end_s:
            statuses = [node.status(timeout_s=0.3) for node in self.cluster.nodes]
            if (
                all(status is not None and status["admitted"] == 1 for status in statuses)
                and self._everybody_votes()
            ):
                return True
            time.sleep(0.05)
        self.facts["lost disks that had to wait"] += 1
        return False

    def _everybody_votes(self) -> bool:
        leader = self.cluster.leader()
        if leader is None:
            return False
        with contextlib.suppress(OSError):
            members = self.cluster.members(leader)
            return all(members.get(node.id) for node in self.cluster.nodes)
        return False

    def ask(self, node: FaultyNode, *words: str) -> None:
        """Send a RAFT command; its reply or failure is only counted, not checked."""
        answer = "no answer"
        with contextlib.suppress(OSError):
            with Wire(node.client, timeout_s=_ANSWER_S, connect_timeout_s=_ANSWER_S) as wire:
                reply = wire.call("RAFT", *words)
                answer = "refused" if isinstance(reply, ReplyError) else "done"
        self.facts[f"RAFT {' '.join(words[: 1 + (words[0] == 'MEMBER')])} {answer}"] += 1

    def pause(self, least_s: float, most_s: float) -> None:
        time.sleep(self.dice.uniform(least_s, most_s))


Nemesis = Callable[[Field], AbstractContextManager[None]]
NEMESES: dict[str, Nemesis] = {}


def nemesis(function: Callable[[Field], Iterator[None]]) -> Nemesis:
    """Register a nemesis under the name of its function."""
    made = contextlib.contextmanager(function)
    NEMESES[function.__name__.replace("_", "-")] = made
    return made


@contextlib.contextmanager
def may_end(node: FaultyNode, code: int) -> Iterator[None]:
    """Declare an exit code as expected, so that other nemeses on the node accept it."""
    node.expected_exits = (*node.expected_exits, code)
    try:
        yield
    finally:
        node.expected_exits = tuple(one for one in node.expected_exits if one != code)
