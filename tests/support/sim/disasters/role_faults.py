"""Membership changes among all roles, and schemes aimed at the weak moments of a witness."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.types import OBSERVER_AND_WITNESS, ChangeKind, Configuration, MemberRole
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.faults.membership import MembershipNemesis
from tests.support.sim.faults.nemesis import Hold, Nemesis
from tests.support.sim.faults.scenarios import Scheme, around, crash, until
from tests.support.sim.mix import Mix

_FILLER_BYTES = 16 * 1024


def has_its_disk(node: SimNode) -> bool:
    """Whether a node still has the disk with which it last ran."""
    if node.disk.rotten or not hasattr(node, "replica"):
        return False
    record = node.cluster.invariants.record_of(node.replica.disk_id)
    return record is not None and not record.is_lost


def all_disks_are_admitted(cluster: SimCluster) -> bool:
    """Whether the committed configuration names every node's disk, so one may be lost."""
    named = {member.id: member.disk_id for member in cluster.members}
    return not cluster.invariants.has_old_copy and all(
        has_its_disk(node)
        and node.replica.log.admission.identity.admitted
        and named.get(name) == node.replica.disk_id
        for name, node in cluster.nodes.items()
    )


def lose_disk(nemesis: Nemesis, node: SimNode) -> None:
    """Replace a node's disk, whether or not the other nodes are running."""
    if all_disks_are_admitted(nemesis.cluster):
        nemesis.fired["disk_lost"] += 1
        node.crash(power_cut=True)
        node.wipe()
        nemesis.restart_later(node, (50, 2000))


def _followers(nemesis: Nemesis, leader: SimNode, role: MemberRole) -> list[SimNode]:
    """Return the followers with a role, in random order."""
    cluster = nemesis.cluster
    names = [one.id for one in cluster.members if one.role is role and one.id != leader.name]
    nemesis.world.random.shuffle(names)
    return [cluster.nodes[name] for name in names if name in cluster.nodes]


def _cut_off(nemesis: Nemesis, node: SimNode) -> Hold:
    """Isolate a node. If its links also break, the leader keeps no log for it."""
    hold = nemesis.hold(around(nemesis.cluster, {node.name}))
    if nemesis.world.chance(0.7):
        nemesis.cluster.network.node_gone(node.name)
    return hold


def _write_and_compact(nemesis: Nemesis, leader: SimNode) -> Scheme:
    for _ in range(2):
        nemesis.burst(leader, 5 + nemesis.world.random.randrange(20), 3)
        yield nemesis.world.random.uniform(80, 200)
        for node in list(nemesis.cluster.nodes.values()):
            if node.alive:
                nemesis.ask_snapshot(node)
    yield nemesis.world.random.uniform(0, 300)


def only_copy_on_a_witness(nemesis: Nemesis) -> Scheme:
    """A leader commits with a witness while a data voter is cut off, then loses its disk."""
    leader = nemesis.cluster.leader()
    behind = _followers(nemesis, leader, MemberRole.VOTER) if leader else []
    if leader is None or not behind:
        return
    hold = _cut_off(nemesis, behind[0])
    try:
        yield from _write_and_compact(nemesis, leader)
        lose_disk(nemesis, leader)
    finally:
        hold.release(breaks=True)


def witness_behind_the_log(nemesis: Nemesis) -> Scheme:
    """A witness misses entries that the leader compacts; it returns as a data voter fails."""
    world, cluster = nemesis.world, nemesis.cluster
    leader = cluster.leader()
    witnesses = _followers(nemesis, leader, MemberRole.WITNESS) if leader else []
    if leader is None or not witnesses:
        return
    holds = [_cut_off(nemesis, witnesses[0])]
    try:
        yield from _write_and_compact(nemesis, leader)
        for node in _followers(nemesis, leader, MemberRole.VOTER)[:1]:
            holds.append(_cut_off(nemesis, node))
        if world.chance(0.5):
            crash(nemesis, leader, (20, 100))
        holds[0].release(breaks=True)
        yield from until(nemesis, lambda: cluster.leader() is not None, 1500)
        yield world.random.uniform(100, 600)
    finally:
        for hold in holds:
            hold.release(breaks=True)


def new_witness_disk(nemesis: Nemesis) -> Scheme:
    """A witness loses its disk when it and the leader are the only ones with some entries."""
    leader = nemesis.cluster.leader()
    if leader is None:
        return
    witnesses = _followers(nemesis, leader, MemberRole.WITNESS)
    behind = _followers(nemesis, leader, MemberRole.VOTER)
    if not witnesses or not behind:
        return
    hold = _cut_off(nemesis, behind[0])
    try:
        yield from _write_and_compact(nemesis, leader)
        lose_disk(nemesis, witnesses[0])
        yield nemesis.world.random.uniform(300, 1200)
    finally:
        hold.release(breaks=True)


def alone_with_observers(nemesis: Nemesis) -> Scheme:
    """A leader keeps writing while it reaches only the members that do not vote."""
    leader = nemesis.cluster.leader()
    if leader is None:
        return
    inside = {member.id for member in nemesis.cluster.members if not member.voter}
    hold = nemesis.hold(around(nemesis.cluster, inside | {leader.name}))
    try:
        nemesis.burst(leader, 10, 20)
        yield nemesis.world.random.uniform(200, 900)
    finally:
        hold.release(breaks=nemesis.world.chance(0.5))


def full_witness(nemesis: Nemesis) -> Scheme:
    """The disk of a witness fills up while the quorum depends on it."""
    leader = nemesis.cluster.leader()
    if leader is None:
        return
    witnesses = _followers(nemesis, leader, MemberRole.WITNESS)
    behind = _followers(nemesis, leader, MemberRole.VOTER)
    if not witnesses or not behind:
        return
    disk = witnesses[0].disk
    hold = _cut_off(nemesis, behind[0])
    space, disk.capacity_bytes = disk.capacity_bytes, 0
    try:
        # Enough to fill the segment that it has already allocated.
        for _ in range(leader.config.limits.wal_segment_bytes // _FILLER_BYTES + 2):
            if leader.alive:
                nemesis.propose(leader, (Opcode.SET, b"filler", bytes(_FILLER_BYTES)))
            yield 20
        if leader.alive:
            nemesis.propose(leader, (Opcode.DEL, b"filler"))
        if nemesis.world.chance(0.5):
            # The witness can now get space only by relying on a disk that is not admitted.
            lose_disk(nemesis, behind[0])
            hold.release(breaks=True)
            if nemesis.world.chance(0.5):
                crash(nemesis, leader, (20, 100))
            yield nemesis.world.random.uniform(500, 3000)
    finally:
        disk.capacity_bytes = max(space, disk.capacity_bytes)
        hold.release(breaks=True)


SCHEMES: tuple[Callable[[Nemesis], Scheme], ...] = (
    only_copy_on_a_witness,
    witness_behind_the_log,
    new_witness_disk,
    alone_with_observers,
    full_witness,
)


class RoleNemesis(Nemesis):
    """The usual faults at a faster pace; half of the time goes to the schemes above."""

    def __init__(self, cluster: SimCluster, mix: Mix) -> None:
        super().__init__(cluster, replace(mix, pause_ms=(150, 1000)))
        self._weights += [sum(self._weights) / len(SCHEMES)] * len(SCHEMES)
        self._faults += [self._of(scheme) for scheme in SCHEMES]

    def _wipe(self) -> None:
        self.fired["wipe"] += 1
        lose_disk(self, self.any())


class RoleChanges(MembershipNemesis):
    """Also adds observers and witnesses, and asks for changes that must be refused."""

    def __init__(self, cluster: SimCluster, *, pause_ms: tuple[float, float]) -> None:
        super().__init__(cluster, pause_ms=pause_ms)
        self._actions += [self._add_with_role] * 3 + [self._change_any_role, self._remove]

    def _add_with_role(self, leader: SimNode) -> None:
        dice = self._cluster.world.random
        members: Configuration = leader.replica.configuration
        spares = [name for name in self._cluster.spares() if members.member(name) is None]
        if spares:
            name = dice.choice(spares)
            role = dice.choice([MemberRole.OBSERVER, MemberRole.WITNESS, MemberRole.WITNESS])
            self._cluster.join(name, is_witness=role is MemberRole.WITNESS)
            self._ask(leader, ChangeKind.ADD, name, role=role)

    def _change_any_role(self, leader: SimNode) -> None:
        member = self._cluster.world.random.choice(leader.replica.configuration.members)
        kind = ChangeKind.PROMOTE if member.role not in OBSERVER_AND_WITNESS else ChangeKind.DEMOTE
        self._ask(leader, kind, member.id)
