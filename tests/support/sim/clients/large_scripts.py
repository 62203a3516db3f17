"""A client whose scripts need several chunks, and a rival that writes while those are sent.

A script's first effects record the counter that it has read, and its last effect copies the counter
as apply finds it. The two differ if the effects are torn, or if a write came between.

Active from `FIRST_MISHAP_SEED` on, in the runs whose entries are small.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

from raftkv.kv.apply.chunked_commands import unchunked_bytes_max
from raftkv.kv.apply.transactions import with_commands
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.state.entries import VALUE
from raftkv.seams import Failure
from tests.support.kv.commands import command
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation
from tests.support.sim.mix import FIRST_MISHAP_SEED, draw

KINDS = SENT, HELD_A_WRITE, INTERRUPTED = (
    "effects_in_chunks", "write_waits_for_effects", "effects_interrupted",
)  # fmt: skip
_COUNTER, _READ, _FOUND, _LAST = (b"large:" + name for name in (b"n", b"read", b"found", b"last"))
_SCRIPT = b"""
redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1]))
redis.call('SET', KEYS[4], string.rep('.', ARGV[2]))
redis.call('SET', KEYS[4], ARGV[1])
return redis.call('COPY', KEYS[1], KEYS[3], 'REPLACE')"""
_BYTES_MAX = 6 * 1024


class LargeScripts:
    """The clients of one run.

    Attributes:
        counts: What they have provoked, by `KINDS`.
    """

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._dice = random.Random(f"large scripts of seed {seed}")
        self._bytes_min = unchunked_bytes_max(draw(seed).limits)
        self._number = 0
        self._refused: set[bytes] = set()
        # The effects that each node is sending, and the revision at which they were tried.
        self._sending: dict[str, tuple[object, int]] = {}
        self._running = seed >= FIRST_MISHAP_SEED and self._bytes_min <= _BYTES_MAX
        if self._running:
            cluster.turn_listeners.append(self._turned)
            self._act()

    def stop(self) -> None:
        self._running = False

    def _act(self) -> None:
        if not self._running:
            return
        cluster, dice = self._cluster, self._dice
        cluster.world.after(dice.uniform(200, 2000), self._act)
        leader = cluster.leader()
        if leader is None or cluster.world.now_ms < cluster.quiet_until_ms:
            return
        if leader.replica.store.cluster_version < cluster_version.OLDEST_SERVED:
            return
        self._number += 1
        name, size = b"%d" % self._number, int(dice.uniform(1, 2) * self._bytes_min)
        script = command("EVAL", _SCRIPT, 4, _COUNTER, _READ, _FOUND, _LAST, name, size)
        if dice.random() < 0.3:
            script = with_commands((int(Opcode.EXEC), 0), [script])

        def answered(results: list[Any] | None, failure: Failure | None) -> None:
            if results is None:
                assert failure is not None
                if failure.definite:
                    self._refused.add(name)
            elif type(results[0]) is ErrorReply:
                self._refused.add(name)
            elif results[0] in (1, [1]) and _value(leader, _LAST) != name:
                raise Violation(f"script {name} is lost", invariant="effects_are_whole")

        # A key that has expired by the time of the script.
        self._send(leader, command("SET", "large:mortal", 1, "PX", 1))
        completion = SimCompletion(answered, leader)
        leader.guarded(lambda: leader.replica.writes.propose([script], completion))

    def _send(self, node: SimNode, write: Command) -> None:
        if node.alive and not node.is_frozen:
            self.counts[HELD_A_WRITE] += node.replica.writes.batches.is_held
            completion = SimCompletion(lambda _results, _failure: None, node)
            node.guarded(lambda: node.replica.writes.propose([write], completion))

    def _turned(self, node: SimNode) -> None:
        self._cluster.invariants.checks["effects_are_whole"] += 1
        read, found, last = (_value(node, key) for key in (_READ, _FOUND, _LAST))
        if read != found or last in self._refused:
            raise Violation(
                f"on {node.name}, script {last} has read {read} and found {found}",
                invariant="effects_are_whole",
            )
        effects, revision = node.replica.writes.batches.effects, node.replica.store.revision
        before, tried_at = self._sending.pop(node.name, (None, 0))
        if effects is None:
            self.counts[INTERRUPTED] += before is not None and not node.replica.is_leader
            return
        self._sending[node.name] = (effects, revision)
        if effects is not before:
            self._disturb(node)
        elif revision != tried_at and node.replica.is_leader:
            raise Violation(
                f"the keys of {node.name} changed between a script and its effects",
                invariant="chunks_change_nothing",
            )

    def _disturb(self, leader: SimNode) -> None:
        """Write at once, and sometimes cut the leader off."""
        cluster, dice = self._cluster, self._dice
        self.counts[SENT] += 1
        cluster.world.after(0.1, lambda: self._send(leader, command("INCR", _COUNTER)))
        if self._running and dice.random() < 0.1:
            ways = [(leader.name, name) for name in cluster.nodes if name != leader.name]
            cluster.network.stall(ways)
            cluster.world.after(dice.uniform(100, 1500), lambda: cluster.network.release(ways))


def _value(node: SimNode, key: bytes) -> bytes | None:
    entry = node.replica.store.held(key)
    return None if entry is None else bytes(entry[VALUE])
