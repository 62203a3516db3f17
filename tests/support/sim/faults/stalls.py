"""Long commands: a node takes no turn for a while, but its stall timer keeps ticking.

Simulated time cannot pass inside a turn, so a stall lies between two turns. The engine cannot tell
the difference, because it takes no step during a command. A stall is announced, silent (one long
call into C), or announced by frames that may be lost, fail or arrive late.

Uses its own random generator, so the rest of a run does not depend on it.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

from raftkv.engine.ready import PeerBusy
from raftkv.replica.runtime.stalls import HOLD_MS_MAX, OTHER_MS_MAX
from tests.support.builds import replace_method
from tests.support.sim.clients.read_levels import read_at_every_level
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.faults import scenarios

ANNOUNCED = "stall_announced"
SILENT = "stall_silent"
LOSSY = "stall_with_lost_frames"
CUT_OFF = "stall_cut_off"
LONG_ENTRY = "stall_long_entry"
WRITING = "stall_with_writes_under_way"
KINDS = (ANNOUNCED, SILENT, LOSSY, CUT_OFF, LONG_ENTRY, WRITING)

TICK_MS = 25.0


def stall(
    node: SimNode, duration_ms: float, *, applying: bool = False, lost_share: float = 0.0
) -> None:
    """Simulate a command of `duration_ms` on a node, with its stall timer ticking."""
    world, stalls, life = node.world, node.replica.context.stalls, node.life
    end_ms = node.paused_until_ms = world.now_ms + duration_ms
    node.stalled_ms += duration_ms
    if not lost_share and duration_ms < OTHER_MS_MAX:
        node.cluster.foresight.announces(node, end_ms)

    def tick() -> None:
        if not node.alive or node.life != life:
            return
        if node.paused_until_ms != end_ms:
            # Another fault froze or resumed the node; its next turn ends the stall.
            node.stalled_ms += HOLD_MS_MAX + node.config.timing.election_timeout_ms[0]
            node.cluster.foresight.stops_announcing(node, end_ms)
            node.wake()
        elif not node.is_frozen:
            node.guarded(stalls.end)
        else:
            stalls.is_applying, node.busy_lost_share = applying, lost_share
            node.guarded(lambda: _a_tick_changes_nothing(node))
            stalls.is_applying, node.busy_lost_share = False, 0.0
            world.after(min(TICK_MS, max(node.frozen_for_ms, 0.001)), tick)

    tick()


def _consensus(engine: Any) -> object:
    """Return the engine state that only a step may change, never a busy frame."""
    peers = [
        (
            state.confirmed_round,
            engine.raft.match_indexes[state.node],
            engine.raft.next_indexes[state.node],
        )
        for state in engine.members.peers.values()
    ]
    positions = (
        engine.rounds.latest,
        engine.raft.commit_index,
        engine.log.last_index,
        engine.reads.lease_end_ms(),
    )
    return (
        engine.log.hard_state,
        engine.raft.role,
        len(engine.local.ready.messages),
        positions,
        peers,
    )


def _a_tick_changes_nothing(node: SimNode) -> None:
    """A tick interrupts a command, so it must not raise or change the engine."""
    invariant = "a_tick_changes_nothing"
    node.cluster.invariants.checks[invariant] += 1
    engine = node.replica._core._engine
    before = _consensus(engine)
    try:
        node.replica.context.stalls.tick()
    except Exception as error:
        raise Violation(f"{node.name} raises {error!r} in a tick", invariant=invariant) from error
    if _consensus(engine) != before:
        raise Violation(f"{node.name} changes its engine in a tick", invariant=invariant)


def _watch_busy_frames(node: SimNode) -> None:
    """Check how each busy frame affects the receiver's timers."""
    engine, invariant = node.replica._core._engine, "a_busy_frame_only_postpones"

    def timers() -> object:
        return engine.election.due_ms(), [
            state.busy_until_ms for state in engine.members.peers.values()
        ]

    def watched(item: PeerBusy) -> None:
        node.cluster.invariants.checks[invariant] += 1
        before, was_sticky = timers(), engine.election.is_sticky()
        on_busy(item)
        if item.term != engine.raft.term and timers() != before:
            raise Violation(
                f"{node.name} in term {engine.raft.term} heeds {item}", invariant=invariant
            )
        if was_sticky and not engine.election.is_sticky():
            raise Violation(f"{node.name} would vote at once after {item}", invariant=invariant)

    on_busy = replace_method(engine.detector, "on_busy", watched)


def _watch_own_stalls(node: SimNode) -> None:
    """Check the read lease directly, because reads rarely hit an overlong one."""
    engine, invariant = node.replica._core._engine, "a_stall_extends_no_read_lease"

    def watched(stalled_ms: int) -> None:
        node.cluster.invariants.checks[invariant] += 1
        before_ms = engine.reads.lease_end_ms()
        excuse_stall(stalled_ms)
        if engine.reads.lease_end_ms() > before_ms:
            raise Violation(f"{node.name} keeps its lease for {stalled_ms} ms", invariant=invariant)

    excuse_stall = replace_method(engine.detector, "excuse_stall", watched)


class StallNemesis:
    """Injects long commands on single nodes, and long entries on all of them.

    Attributes:
        fired: Stalls by kind.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._dice = random.Random(f"stalls of seed {cluster.world.seed}")
        self._pause_ms = self._dice.choice([(500, 4000), (2000, 10_000)])
        self._running = True
        self._lives: dict[str, int] = {}
        # The newest long entry: index, duration, and the nodes that have not applied it.
        self._entry: tuple[int, float, set[str]] = (0, 0.0, set())
        # Stall duration for the next leader with a pending proposal; 0 for none.
        self._writing_ms = 0.0
        self.fired: Counter[str] = Counter()
        cluster.turn_listeners.append(self._turned)
        self._next()

    def stop(self) -> None:
        self._running = False

    def _next(self) -> None:
        self._world.after(self._dice.uniform(*self._pause_ms), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        self._next()
        dice, cluster = self._dice, self._cluster
        kind = dice.choice(KINDS)
        node = cluster.leader()
        if node is None or (kind != LONG_ENTRY and dice.random() < 0.3):
            node = cluster.nodes[dice.choice(sorted(cluster.nodes))]
        if not self._can_stall(node):
            return
        self.fired[kind] += 1
        duration_ms = dice.choice([dice.uniform(30, 700), dice.uniform(700, 2500)])
        if kind == ANNOUNCED:
            # Rarely exceed the bound, because such a stall takes a fifth of a run.
            stall(node, OTHER_MS_MAX + 2500 if dice.random() < 0.05 else duration_ms)
        elif kind == SILENT:
            node.paused_until_ms = self._world.now_ms + duration_ms
        elif kind == LOSSY:
            stall(node, duration_ms, lost_share=dice.choice([0.3, 0.9, 1.0]))
        elif kind == CUT_OFF:
            self._cut_off(node, dice.uniform(800, 2000))
        elif kind == WRITING:
            self._writing_ms = duration_ms
        else:
            self._entry = (node.replica._core.log.last_index + 1, duration_ms, set(cluster.nodes))

    def _can_stall(self, node: SimNode) -> bool:
        return node.alive and not node.is_frozen and node.replica.context.stalls.current is None

    def _cut_off(self, node: SimNode, duration_ms: float) -> None:
        """Stall an isolated node, which assumes that its peers wait, then read from it."""
        cluster = self._cluster
        ways = scenarios.around(cluster, {node.name})
        cluster.network.stall(ways)
        stall(node, duration_ms)

        def read() -> None:
            if node.alive and self._running:
                read_at_every_level(cluster, node)

        def release() -> None:
            if self._running:
                cluster.network.release(ways)

        for after_ms in (5, 40, 150):
            self._world.after(duration_ms + after_ms, read)
        self._world.after(duration_ms + 200, release)

    def _turned(self, node: SimNode) -> None:
        if self._lives.get(node.name) != node.life:
            self._lives[node.name] = node.life
            _watch_busy_frames(node)
            _watch_own_stalls(node)
        # A sync on the loop may have paused it for a moment.
        is_free = self._running and node.frozen_for_ms < 1
        index, duration_ms, waiting = self._entry
        if node.name in waiting and node.replica.store.applied_index >= index:
            waiting.remove(node.name)
            if is_free:
                stall(node, duration_ms * self._dice.uniform(0.7, 1.3), applying=True)
        elif self._writing_ms and is_free and node.replica.writes.batches.pending:
            stall(node, self._writing_ms)
            self._writing_ms = 0.0
