"""Reads keys, hash fields and leased keys around their deadlines, from every node.

* A linearizable read that begins more than `GRACE_MS` after a deadline, by the clock of the leader
  that confirms it, does not see the value.
* Once a value was reported missing, no later read sees it, not even one in the log.

Each value is written once, under a new name. Uses its own random generator.
"""

from __future__ import annotations

import random
from bisect import bisect_right
from collections import Counter, deque
from dataclasses import dataclass
from typing import Any

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode, is_sliced
from raftkv.replica.reads.expiry import CANNOT_EXPIRE
from raftkv.seams import Failure
from raftkv.types import Term
from tests.support.kv.commands import command, grant, leased_set, multi
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation

# Covers only rounding: the product has no grace period.
GRACE_MS = 3
# Upper bound on the drift and slewing of a leader's clocks.
_DRIFT = 0.03
_TTLS_MS = (60, 300, 1000, 2500)
_KEPT = 6
_FIRST_LEASE = 1 << 40
_VALUE = b"value"
_PREFIX = b"mortal"


def lease_of(key: bytes) -> int:
    """Return the lease that one of these clients' keys has if it has no deadline; 0 for others."""
    number = key.removeprefix(_PREFIX)
    return _FIRST_LEASE + int(number) if key.startswith(_PREFIX) and number.isdigit() else 0


@dataclass
class _Expiring:
    """A value with a deadline: in lease time if it has a lease, otherwise in log time."""

    kind: str
    key: bytes
    deadline_ms: int
    due_ms: float
    is_reported_missing: bool = False


class LeaderClocks:
    """Samples each leader's two clocks after its turns, whether or not it stamps an entry."""

    def __init__(self, cluster: SimCluster) -> None:
        self._world = cluster.world
        self._samples: dict[Term, list[tuple[float, int, int]]] = {}
        cluster.turn_listeners.append(self.sample)

    def sample(self, node: SimNode) -> None:
        clock = node.replica.writes.clock
        if node.replica.is_leader and clock.term == node.replica.term:
            time = clock._time
            passed_ms = int((node.clock.now_ms() - time.read_ms) * (1 - _DRIFT))
            self._samples.setdefault(clock.term, []).append(
                (self._world.now_ms, time.log_time_ms + passed_ms, time.lease_time_ms + passed_ms)
            )

    def at_least_ms(self, term: Term, true_ms: float, *, of_leases: bool) -> float:
        """Return a lower bound on a leader's clock at a moment, which may precede its election."""
        samples = self._samples.get(term)
        if not samples:
            return 0
        # Later samples count too, because lease time is set back after a long command.
        first = max(0, bisect_right(samples, (true_ms,)) - 1)
        return min(
            times[of_leases] + (true_ms - at_ms) - abs(true_ms - at_ms) * _DRIFT
            for at_ms, *times in samples[first:]
        )


class ExpiryReaders:
    """Clients that write short-lived values, and read them when they are due.

    Attributes:
        counts: Reads by outcome.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._dice = random.Random(f"expiry of seed {cluster.world.seed}")
        self._clocks = LeaderClocks(cluster)
        self._values: deque[_Expiring] = deque(maxlen=_KEPT)
        self._written = 0
        self._running = True
        self.counts: Counter[str] = Counter()
        self._write()
        self._read_any()

    def stop(self) -> None:
        self._running = False

    def _write(self) -> None:
        if not self._running:
            return
        self._world.after(self._dice.uniform(100, 1400), self._write)
        leader = self._cluster.leader()
        if (
            leader is None
            or leader.is_frozen
            or self._world.now_ms < self._cluster.quiet_until_ms
            or leader.replica.store.cluster_version < cluster_version.OLDEST_SERVED
        ):
            return
        self._written += 1
        kind, ttl_ms = self._dice.choice(("key", "field", "lease")), self._dice.choice(_TTLS_MS)
        key = _PREFIX + b"%d" % self._written
        lease_id = lease_of(key)
        steps = {
            "key": [command("SET", key, _VALUE, "PX", ttl_ms)],
            "field": [
                command("HSET", key, "f", _VALUE, "other", 1),
                command("HPEXPIRE", key, ttl_ms, "FIELDS", 1, "f"),
                command("PEXPIRE", key, 10_000),
            ],
            "lease": [grant(lease_id, ttl_ms), leased_set(lease_id, key, _VALUE)],
        }[kind]
        due_ms = self._world.now_ms + ttl_ms

        def written(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None or isinstance(results[0], ErrorReply):
                return
            store = leader.replica.store
            stamp_ms = store.lease_time_ms if kind == "lease" else store.log_time_ms
            value = _Expiring(kind, key, stamp_ms + ttl_ms, due_ms)
            self._values.append(value)
            for late_ms in (4, 8, 60):
                self._world.after(
                    max(0, due_ms + late_ms - self._world.now_ms), lambda: self._read(value)
                )

        completion = SimCompletion(written, asked=leader)
        leader.guarded(lambda: leader.replica.writes.propose([multi(*steps)], completion))

    def _read_any(self) -> None:
        if not self._running:
            return
        self._world.after(self._dice.uniform(20, 300), self._read_any)
        if self._values:
            unseen = [one for one in self._values if not one.is_reported_missing]
            self._read(self._dice.choice(unseen or self._values))

    def _read(self, value: _Expiring) -> None:
        node = self._cluster.nodes[self._dice.choice(sorted(self._cluster.nodes))]
        if self._dice.random() < 0.5:
            node = self._cluster.leader() or node
        if not self._running or not node.alive or node.is_witness:
            return
        life, began_ms, was_missing = node.life, self._world.now_ms, value.is_reported_missing
        request = self._request(value)

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None or isinstance(results[0], ErrorReply):
                self.counts["expiry_refused"] += results == [CANNOT_EXPIRE]
            elif not _shows(request, results[0], value.key):
                self.counts["expiry_missing"] += 1
                value.is_reported_missing = True
            elif was_missing:
                raise Violation(
                    f"{node.name} returns {value}, which had been reported missing",
                    invariant="expired_keys_do_not_come_back",
                )
            elif request[0] not in (Opcode.KEYS, Opcode.SCAN) or self._cluster.full_ms < began_ms:
                # While the disks are full, a listing goes on without an entry.
                self._judge_live(node, value, began_ms)

        def arrive() -> None:
            if node.alive and node.life == life:
                node.guarded(lambda: self._send(node, request, SimCompletion(answered, asked=node)))

        self._world.after(node.frozen_for_ms, arrive)

    def _request(self, value: _Expiring) -> Command:
        key = value.key
        if value.kind == "field":
            return self._dice.choice([command("HGET", key, "f"), command("HVALS", key)])
        return self._dice.choice(
            [
                *(command("GET", key), command("MGET", key), command("EXISTS", key)),
                *(command("KEYS", key), command("SCAN", 0, "MATCH", key, "COUNT", 1000)),
            ]
        )

    def _send(self, node: SimNode, request: Command, completion: SimCompletion) -> None:
        reads, choice = node.replica.reads, self._dice.random()
        if is_sliced(request):
            reads.read_sliced(request, completion, linearizable=True)
        elif not node.replica.is_leader and request[0] != Opcode.SCAN:
            reads.read_by_index([request], completion)
        elif choice < 0.4:
            reads.read_leased([request], completion)
        elif (
            choice < 0.9
            or request[0] == Opcode.SCAN
            or self._world.now_ms < self._cluster.quiet_until_ms
        ):
            reads.read([request], completion)
        else:
            node.replica.writes.propose([request], completion)

    def _judge_live(self, node: SimNode, value: _Expiring, began_ms: float) -> None:
        self.counts["expiry_live"] += 1
        of_leases = value.kind == "lease"
        # The turn that answers may have set lease time back.
        self._clocks.sample(node)
        clock_ms = self._clocks.at_least_ms(node.replica.term, began_ms, of_leases=of_leases)
        if clock_ms > value.deadline_ms + GRACE_MS:
            raise Violation(
                f"{node.name} returns {value} to a read that began "
                f"{clock_ms - value.deadline_ms:.0f} ms after its deadline",
                invariant="reads_do_not_see_expired_keys",
            )


def _shows(request: Command, result: Any, key: bytes) -> bool:
    """Return whether a reply shows the value."""
    if request[0] == Opcode.SCAN:
        return key in result[1]
    if isinstance(result, list):
        return key in result or _VALUE in result
    return result in (_VALUE, 1)
