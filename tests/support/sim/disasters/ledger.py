"""A client that writes unique values, and remembers what the cluster has acknowledged or issued.

It also changes users and opens sessions, which a new cluster must keep and drop. A *receipt* is a
key that is written once and never removed, except by FLUSHALL.
"""

from __future__ import annotations

import random
from typing import Any, NamedTuple

from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.seams import Failure
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation
from tests.support.sim.disasters.timeline import State, Timeline

DAY_MS = 24 * 3600 * 1000
# Longer than any jump of the clocks.
TTL_MS = DAY_MS


class Receipt(NamedTuple):
    """An acknowledged write, whose key is also its value.

    Attributes:
        at_ms: True time of the acknowledgement.
        time_ms: The cluster's time then.
    """

    key: bytes
    at_ms: float
    time_ms: int


class Ledger:
    """Writes to the leader until `running` is cleared.

    Attributes:
        revision: The highest revision that any node has reached; a client may hold it as a token.
        sessions: The session ids that were issued.
    """

    def __init__(self, cluster: SimCluster, first: State | None = None, *, flushes: bool = False):
        self._cluster = cluster
        self._dice = random.Random(f"ledger of seed {cluster.world.seed} {cluster.world.now_ms}")
        self._flushes = flushes
        self._prefix = b"%d:" % cluster.world.now_ms
        self.timeline = Timeline(cluster, first or State())
        self.running = True
        self.sent = self.acknowledged = self.revision = 0
        self.receipts: list[Receipt] = []
        self.sessions: list[int] = []
        cluster.invariants.apply_listeners.append(self._applied)
        self._next()

    def _applied(self, store: KvStore) -> None:
        self.revision = max(self.revision, store.revision)

    def _next(self) -> None:
        self._cluster.world.after(self._dice.uniform(1, 120), self._act)

    def _act(self) -> None:
        if self.running:
            # A leader that was deposed and does not know it yet gets writes too.
            for node in list(self._cluster.nodes.values()):
                if node.alive and not node.is_frozen and node.replica.is_leader:
                    self.send(node, [self._command() for _ in range(self._dice.randrange(1, 5))])
            self._next()

    def _unique(self) -> bytes:
        self.sent += 1
        return self._prefix + b"%d" % self.sent

    def receipt(self) -> Command:
        value = self._unique()
        return (int(Opcode.SET), value, value)

    def _command(self) -> Command:
        choice = self._dice.random()
        if choice < 0.45:
            return self.receipt()
        value = self._unique()
        key, user = b"key%d" % self._dice.randrange(6), b"user%d" % self._dice.randrange(4)
        commands: list[tuple[float, Command]] = [
            (0.65, (Opcode.SET, key, value.ljust(self._dice.choice([0, 100])))),
            (0.75, (Opcode.SET_WITH, key, value, 0, TTL_MS, None, b"set")),
            (0.83, (Opcode.DEL, key)),
            (0.89, (Opcode.ACL_SETUSER, user, b"on", b"~" + value)),
            (0.93, (Opcode.ACL_DELUSER, user)),
            (0.99 if self._flushes else 1.0, (Opcode.SESSION_OPEN, DAY_MS)),
            (1.0, (Opcode.FLUSH,)),
        ]
        opcode, *operands = next(command for limit, command in commands if choice < limit)
        return (int(opcode), *operands)

    def send(self, node: SimNode, commands: list[Command]) -> None:
        """Propose commands, and record their results."""

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None:
                return
            store = node.replica.store
            self._cluster.floors.note(store.applied_index)
            self.acknowledged += len(results)
            for command, result in zip(commands, results, strict=True):
                if command[0] == Opcode.SESSION_OPEN and type(result) is int:
                    self.sessions.append(result)
                elif command[0] == Opcode.SET and command[1] == command[2] and result == OK:
                    now_ms = self._cluster.world.now_ms
                    self.receipts.append(Receipt(command[1], now_ms, store.log_time_ms))

        node.guarded(
            lambda: node.replica.writes.propose(commands, SimCompletion(answered, node, asked=node))
        )

    def serves_within(self, limit_ms: float) -> bool:
        """Run until a new write is acknowledged; return whether one was."""
        cluster = self._cluster
        end_ms = cluster.world.now_ms + limit_ms
        keys = set()
        while cluster.world.now_ms < end_ms:
            leader = cluster.leader()
            if leader is not None:
                command = self.receipt()
                keys.add(command[1])
                self.send(leader, [command])
            cluster.run(100)
            if any(one.key in keys for one in self.receipts):
                return True
        return False

    def judge(self, nodes: list[SimNode]) -> None:
        """Check that the log has every acknowledged write, and that the nodes hold what it says."""
        self._cluster.invariants.checks["acknowledged_writes_stay"] += len(self.receipts)
        indexes = self.timeline.indexes_of_values()
        for node in nodes:
            store = node.replica.store
            missing = [
                one.key
                for one in self.receipts
                if indexes.get(one.key, store.applied_index + 1) > store.applied_index
            ]
            if missing:
                raise Violation(
                    f"{node.name} lacks {missing[:5]}", invariant="acknowledged_writes_stay"
                )
            state = self.timeline.state(index=store.applied_index)
            state.compare(store, node.name, "acknowledged_writes_stay")
