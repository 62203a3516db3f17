"""Files rot or are deleted under running nodes, which also crash during and after the repair.

One disk is damaged at a time. A node that crashes before it has repaired the damage may refuse to
start, and is then wiped. If it does start, or once it calls its files repaired, the usual
invariants hold: it wakes with every term, vote and entry that was durable.
"""

from __future__ import annotations

import random
from dataclasses import replace

from raftkv.config.schema import StorageConfig
from raftkv.engine import messages
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disasters.life import Life, Mixture, Run, converge, start
from tests.support.sim.disasters.role_faults import all_disks_are_admitted
from tests.support.sim.disasters.stories import suffer
from tests.support.sim.disk import SimDisk
from tests.support.sim.faults.encryption_keys import hand_out_keys
from tests.support.sim.faults.hardware import choose_place
from tests.support.sim.workers import Crash

DAMAGE_GOALS = (
    "bit_flipped", "files_deleted", "file_truncated", "repaired", "repaired_on_a_witness",
    "crash_during_repair", "crash_after_repair", "rot_noticed", "started_despite_damage",
    "a_damaged_node_promises_nothing",
)  # fmt: skip
_MIXTURES = (Mixture(3), Mixture(3), Mixture(5), Mixture(2, 1), Mixture(3, 0, 1))


def delete(disk: SimDisk, prefix: str) -> None:
    """Delete files for good, as another program would. Those that are open stay usable."""
    for name in [name for name in disk.seen if name.startswith(prefix)]:
        content = disk.seen.pop(name)
        disk.durable = {
            one: held for one, held in disk.durable.items() if one != name and held is not content
        }
        disk.changes = [one for one in disk.changes if one.target != name]


class DamageNemesis:
    """Damages the files of one running node after another."""

    def __init__(self, run: Run, cluster: SimCluster) -> None:
        self._counts = run.counts
        self._cluster = cluster
        self._dice = random.Random(f"damage of seed {run.seed}")
        self.running = True
        self._victim: SimNode | None = None
        # The victim's process, and the number of its passes by which it must have seen the damage.
        self._life = self._passes = 0
        # Its term and last index when it noticed.
        self._promised: tuple[int, int] | None = None
        cluster.turn_listeners.append(self._turned)
        cluster.witness_listeners.append(self._turned)
        cluster.invariants.message_listeners.append(self.a_damaged_node_promises_nothing)
        self._act()

    @property
    def is_healed(self) -> bool:
        return self._victim is None or not self._victim.disk.is_ill

    def _act(self) -> None:
        cluster, dice = self._cluster, self._dice
        cluster.world.after(dice.uniform(50, 500), self._act)
        if self._victim is not None and not self._victim.alive:
            self._victim.start()
        if not (self.running and self.is_healed and all_disks_are_admitted(cluster)):
            return
        node = cluster.nodes[dice.choice(sorted(cluster.nodes))]
        if node.alive and self._damage(node):
            node.disk.rotten = node.disk.is_ill = True
            self._victim, self._life, self._promised = node, node.life, None
            self._passes = node.replica.files.scrubber.passes + 2
            if dice.random() < 0.4:
                self._crash_during_repair(node, dice.randrange(40))

    def _damage(self, node: SimNode) -> bool:
        disk, dice = node.disk, self._dice
        name = dice.choice(sorted(one for one in disk.seen if not one.startswith("damaged/")))
        content, choice = disk.seen[name], dice.random()
        if choice < 0.45:
            # A start takes damage in the very last write for a torn one, so that write is spared.
            place = choose_place(disk, dice.random)
            if choice < 0.15 and content.seen:
                place = name, len(content.seen) - 1
            if place is None:
                return False
            disk.flip_bit(*place, dice.randrange(8))
            self._counts["bit_flipped"] += 1
        elif choice < 0.55:
            size = dice.randrange(len(content.seen) + 1) // 2
            del content.seen[size:], content.durable[size:]
            self._counts["file_truncated"] += 1
        else:
            prefix = dice.choice([name, name, "wal/", "snapshots/", ""])
            if node.is_witness and prefix.startswith("wal/"):
                # A start cannot tell the loss of the oldest segments from compaction.
                prefix = "wal/"
            delete(disk, prefix)
            self._counts["files_deleted"] += 1
        return True

    def _crash_during_repair(self, node: SimNode, steps: int) -> None:
        def effect(kind: str) -> None:
            nonlocal steps
            node.effect(kind)
            steps -= node.replica.files.is_active
            if steps < 0:
                self._counts["crash_during_repair"] += 1
                node.power_cut_on_crash = self._dice.random() < 0.7
                raise Crash

        node.disk.effect = effect

    def _turned(self, node: SimNode) -> None:
        if node is not self._victim or self.is_healed:
            return
        files, log = node.replica.files, node.replica._core.log
        if node.life != self._life:
            self._counts["started_despite_damage"] += 1
            self._life, self._passes, self._promised = node.life, 1, None
        if files.is_active:
            self._promised = self._promised or (log.hard_state.term, log.last_index)
        elif self._promised or files.scrubber.passes >= self._passes:
            node.disk.rotten = node.disk.is_ill = False
            if self._promised:
                self._counts["repaired_on_a_witness" if node.is_witness else "repaired"] += 1
            if self._dice.random() < 0.7:
                self._counts["crash_after_repair"] += 1
                delay_ms = self._dice.choice([0, 0, 20])
                self._cluster.world.after(delay_ms, lambda: node.crash(power_cut=True))

    def a_damaged_node_promises_nothing(self, node: SimNode, _to, message) -> None:
        if node is not self._victim or not self._promised or not node.replica.files.is_active:
            return
        self._counts["a_damaged_node_promises_nothing"] += 1
        term, index = self._promised
        if type(message) is messages.AppendReply:
            is_new = message.success and message.index > index
        else:
            is_new = type(message) is messages.VoteReply and not message.pre and message.term > term
        if is_new:
            raise Violation(
                f"{node.name} sends {message}", invariant="a_damaged_node_promises_nothing"
            )


def with_damage(run: Run) -> None:
    """Files are damaged under steady writes: first alone, then among all other faults."""
    life = Life(run, _MIXTURES[run.seed % len(_MIXTURES)].roles)
    cluster = life.cluster
    for node in cluster.nodes.values():
        node.config = replace(node.config, storage=StorageConfig(scrub_interval_seconds=0))
    if run.mix.is_encrypted:
        hand_out_keys(cluster)
    start(cluster)
    damage = DamageNemesis(run, cluster)
    cluster.run(15_000)
    suffer(run, cluster, 15_000, changes_members=False)
    damage.running = False
    cluster.run_until(lambda: damage.is_healed, invariant="damage_is_repaired")
    cluster.run(1000)
    cluster.stops = [one for one in cluster.stops if "this witness holds" not in one[1].reason]
    converge(cluster)
    for node in cluster.nodes.values():
        node.crash(power_cut=True)
    cluster.start()
    life.finish()
    run.counts["rot_noticed"] += cluster.noted["rot_noticed"]
    run.counts["snapshot_unverified"] += cluster.events.get("snapshot_unverified", 0)
