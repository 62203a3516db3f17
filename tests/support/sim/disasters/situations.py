"""Directed scenarios: situations that random stories rarely reach, and the manual's table."""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any, NamedTuple

from raftkv.kv.catalog.opcodes import OK, Opcode
from raftkv.types import ChangeKind, MemberRole, MembershipChange, NodeId
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation
from tests.support.sim.disasters import lost_majority
from tests.support.sim.disasters.life import Life, Mixture, Run, destroy, start
from tests.support.sim.disasters.role_checks import MEMBERS_MAX
from tests.support.sim.disasters.role_faults import all_disks_are_admitted
from tests.support.sim.faults.scenarios import around, between
from tests.support.sim.healthy_cluster import leader_of
from tests.support.storage.crashing_disk import PLENTY_BYTES

# Several elections, and a snapshot transfer.
SERVE_MS = 5000


class Loss(NamedTuple):
    """Which voters are lost.

    Attributes:
        count: How many.
        witnesses: How many of them are witnesses.
        with_leader: Whether the leader is among them.
    """

    count: int
    witnesses: int
    with_leader: bool


def losses(mixture: Mixture, count: int) -> list[Loss]:
    """Return every kind of loss of this many voters."""
    return [
        Loss(count, witnesses, with_leader)
        for witnesses in range(min(count, mixture.witnesses) + 1)
        for with_leader in (True, False)
        if with_leader <= count - witnesses <= mixture.data_voters - (not with_leader)
    ]


def _started(run: Run, mixture: Mixture) -> Life:
    life = Life(run, mixture.roles)
    start(life.cluster)
    life.cluster.run(200)
    return life


def _split(cluster: SimCluster, loss: Loss) -> tuple[list[SimNode], list[SimNode]]:
    """Return the voters that will be lost, and the other voters."""
    leader = leader_of(cluster)
    voters = [cluster.nodes[one.id] for one in cluster.members if one.voter]
    data = [leader] * loss.with_leader
    data += [node for node in voters if node is not leader and not node.is_witness]
    lost = data[: loss.count - loss.witnesses]
    lost += [node for node in voters if node.is_witness][: loss.witnesses]
    return lost, [node for node in voters if node not in lost]


def _cut_off(cluster: SimCluster, nodes: Iterable[SimNode]) -> None:
    for node in nodes:
        cluster.network.stall(around(cluster, {node.name}))
        cluster.network.node_gone(node.name)


def _reconnect(cluster: SimCluster) -> None:
    """Heal the network, dropping the frames that were held back."""
    for one, other in sorted(cluster.network.stalled):
        cluster.network.disconnect(one, other)
    cluster.network.heal()


def _write_and_compact(run: Run, cluster: SimCluster) -> None:
    """Let the ledger write while all nodes take snapshots, and stop at a random moment."""
    for _ in range(2):
        cluster.run(250)
        for node in cluster.nodes.values():
            if node.alive:
                node.replica.snapshots.take(SimCompletion(lambda _results, _failure: None))
    cluster.run(random.Random(f"moment of seed {run.seed}").uniform(200, 400))


def serves_after(run: Run, mixture: Mixture, loss: Loss) -> bool:
    """Lose voters for good while another lags; return whether the cluster then takes writes."""
    life = _started(run, mixture)
    cluster = life.cluster
    lost, others = _split(cluster, loss)
    # With two witnesses, one that lags behind the leader's log counts as down.
    followers = [
        node
        for node in others
        if node is not leader_of(cluster) and not (node.is_witness and mixture.witnesses > 1)
    ]
    if followers and mixture.data_voters + mixture.witnesses > 2:
        _cut_off(cluster, [followers[run.seed % len(followers)]])
    _write_and_compact(run, cluster)
    destroy(lost)
    _reconnect(cluster)
    life.ledger.running = False
    if not life.ledger.serves_within(SERVE_MS):
        return False
    life.ledger.judge([leader_of(cluster)])
    return True


def writes_lost_after(run: Run, mixture: Mixture, loss: Loss) -> int:
    """Lose disks that were part of a bare quorum; return how many acknowledged writes are gone."""
    life = _started(run, mixture)
    cluster = life.cluster
    lost, others = _split(cluster, loss)
    voters = len(lost) + len(others)
    followers = [node for node in [*others, *lost] if node is not leader_of(cluster)]
    # Data voters lag first, so that the witnesses hold the only other copies.
    followers.sort(key=lambda node: (node in lost, node.is_witness))
    _cut_off(cluster, followers[: voters - (voters // 2 + 1)])
    _write_and_compact(run, cluster)
    destroy(cluster.nodes.values())
    if all(node.is_witness for node in others):
        return len(life.ledger.receipts)
    return lost_majority.judge(life, others, lost_majority.rebuild(others), clocks_ok=True)


def leader_lost_beside_a_witness(run: Run) -> None:
    """The leader is lost while the other data voter lags, or with an odd seed the witness."""
    if not serves_after(run, Mixture(2, 1), Loss(1, 0, with_leader=True)):
        raise Violation(run.clusters[0].describe(), invariant="a_quorum_serves")


def majority_lost_beside_a_witness(run: Run) -> None:
    """A data voter that lags and a witness survive."""
    writes_lost_after(run, Mixture(3, 1), Loss(2, 0, with_leader=True))


def observer_beside_a_witness(run: Run) -> None:
    """For a while, the leader reaches only an observer."""
    life = _started(run, Mixture(2, 1, 1))
    cluster = life.cluster
    cluster.network.stall(around(cluster, {leader_of(cluster).name, "n4"}))
    cluster.run(250)
    _reconnect(cluster)
    life.finish()


def deposed_leader_survives(run: Run) -> None:
    """A leader that was cut off has the longest log; it survives alone, or with a follower."""
    life = _started(run, Mixture(5))
    cluster, ledger = life.cluster, life.ledger
    deposed = leader_of(cluster)
    _cut_off(cluster, [deposed])
    for _ in range(60):
        ledger.send(deposed, [ledger.receipt() for _ in range(3)])
        cluster.run(3)
    cluster.run_until(lambda: cluster.leader() not in (None, deposed))
    cluster.run(300)
    follower = next(one for one in cluster.nodes.values() if one not in (deposed, cluster.leader()))
    destroy(cluster.nodes.values())
    for survivors in ([deposed], [deposed, follower]):
        lost_majority.judge(life, survivors, lost_majority.rebuild(survivors), clocks_ok=True)


def _fill(cluster: SimCluster, size: int) -> None:
    """Propose a write of this size that leaves no data."""
    commands = [(int(Opcode.SET), b"filler", bytes(size)), (int(Opcode.DEL), b"filler")]
    leader_of(cluster).replica.writes.propose(
        commands, SimCompletion(lambda _results, _failure: None)
    )
    cluster.run(50)


def _return_behind_the_log(run: Run, leader: SimNode, witness: SimNode, *, down: SimNode) -> None:
    """Stop two nodes, and start the witness again once the leader has dropped what it lacks."""
    cluster = leader.cluster
    for node in (down, witness):
        node.crash(power_cut=False)
    index = cluster.invariants.commit_index + 1
    for _ in range(3):
        _fill(cluster, run.mix.limits.snapshot_log_bytes)
    cluster.run_until(lambda: leader.replica._core.log.base_index > index)
    witness.start()
    cluster.run(500)


def witness_needs_a_snapshot(run: Run) -> None:
    """One of two witnesses returns behind the leader's log while a data voter is still down."""
    life = _started(run, Mixture(3, 2))
    cluster = life.cluster
    life.ledger.running = False
    leader, witness = leader_of(cluster), cluster.nodes["n5"]
    absent = next(node for node in cluster.data_nodes() if node is not leader)
    _return_behind_the_log(run, leader, witness, down=absent)
    absent.start()
    life.finish()


def new_disk_beside_a_lagging_witness(run: Run) -> None:
    """The removal of one witness, and with it an admission, waits for the other's snapshot."""
    life = _started(run, Mixture(3, 2))
    cluster = life.cluster
    leader, lagging, removed = leader_of(cluster), cluster.nodes["n4"], cluster.nodes["n5"]
    wiped = next(node for node in cluster.data_nodes() if node is not leader)
    cluster.run_until(lambda: all_disks_are_admitted(cluster))
    _return_behind_the_log(run, leader, lagging, down=wiped)
    removal = MembershipChange(kind=ChangeKind.REMOVE, node=NodeId(removed.name))
    leader.replica.cluster.change_membership(removal, SimCompletion(lambda *_: None))
    cluster.run_until(lambda: leader.replica._core.configuration.member(removal.node) is None)
    wiped.wipe()
    wiped.start()
    if not life.ledger.serves_within(SERVE_MS):
        raise Violation(cluster.describe(), invariant="a_quorum_serves")
    life.finish()


def witness_fills_up(run: Run) -> None:
    """The disk of a witness fills up while a data voter is down; writes go on once it is back."""
    life = _started(run, Mixture(2, 1))
    cluster = life.cluster
    witness = cluster.nodes["n3"]
    _cut_off(cluster, [node for node in cluster.data_nodes() if node is not leader_of(cluster)])
    witness.disk.capacity_bytes = witness.disk.used_bytes
    for _ in range(12):
        _fill(cluster, run.mix.limits.wal_segment_bytes // 4)
    cluster.run_until(lambda: witness.replica.status().disk_full)
    _reconnect(cluster)
    if not life.ledger.serves_within(SERVE_MS):
        raise Violation(cluster.describe(), invariant="a_quorum_serves")
    witness.disk.capacity_bytes = PLENTY_BYTES
    life.finish()


def _new_disk_beside_a_full_witness(run: Run, *, overflows: bool) -> None:
    """A data voter's disk dies, the witness fills up, and the other data voter restarts."""
    segment_bytes = 256 * 1024
    run.limits = {"wal_segment_bytes": segment_bytes, "append_bytes_max": 16 * 1024}
    life = _started(run, Mixture(2, 1))
    cluster = life.cluster
    survivor, witness = leader_of(cluster), cluster.nodes["n3"]
    (lost,) = (node for node in cluster.data_nodes() if node is not survivor)
    cluster.run_until(lambda: all_disks_are_admitted(cluster))
    destroy([lost])
    lost.wipe()
    for _ in range(16):
        _fill(cluster, segment_bytes // 4)
    witness.disk.capacity_bytes = witness.disk.used_bytes
    for size in [segment_bytes * 3 // 2] if overflows else [segment_bytes // 8] * 20:
        _fill(cluster, size)
    cluster.run_until(lambda: witness.replica.status().disk_full)
    survivor.crash(power_cut=True)
    survivor.start()
    cluster.run(2000)
    if not overflows:
        read: list[object] = []
        completion = SimCompletion(lambda results, _failure: read.append(results))
        leader_of(cluster).replica.reads.read([(int(Opcode.GET), b"filler")], completion)
        cluster.run_until(lambda: any(read), SERVE_MS, invariant="a_full_witness_allows_reads")
    elif survivor.replica._core.has_own_noop:
        raise Violation(f"the witness took the large write: {cluster.describe()}")
    lost.is_destroyed = False
    lost.start()
    cluster.run_until(lambda: all_disks_are_admitted(cluster), 3 * SERVE_MS)
    if not life.ledger.serves_within(SERVE_MS):
        raise Violation(cluster.describe(), invariant="a_quorum_serves")
    witness.disk.capacity_bytes = PLENTY_BYTES
    survivor.crash(power_cut=True)
    survivor.wipe()
    survivor.start()
    life.finish()


def new_disk_beside_a_full_witness(run: Run) -> None:
    """Reads continue, and the new disk is admitted."""
    _new_disk_beside_a_full_witness(run, overflows=False)


def new_disk_behind_a_write_that_the_witness_refused(run: Run) -> None:
    """Nothing can commit until the witness has dropped what the new disk holds."""
    _new_disk_beside_a_full_witness(run, overflows=True)


def _change(cluster: SimCluster, kind: ChangeKind, name: str, **fields: Any) -> bool:
    """Ask for a change until it is made or refused for good; return whether it was made."""
    change = MembershipChange(
        kind=kind, node=NodeId(name), client=f"{name}:1", peer=f"{name}:2", **fields
    )
    for _ in range(10):
        answers: list[list[Any] | None] = []
        completion = SimCompletion(
            lambda results, _failure, answers=answers: answers.append(results)
        )
        leader_of(cluster).replica.cluster.change_membership(change, completion)
        cluster.run_until(answers.__len__)
        if answers[0] is not None:
            return answers[0] == [OK]
        cluster.run(50)
    return False


def shrinking_past_a_laggard(run: Run) -> None:
    """The data voters that hold what a witness has dropped are removed, while another lags."""
    life = _started(run, Mixture(4, 1))
    cluster = life.cluster
    leader = leader_of(cluster)
    laggard, *others = (node for node in cluster.data_nodes() if node is not leader)
    cluster.network.stall(between({leader.name}, {laggard.name}))
    _write_and_compact(run, cluster)
    for node in others:
        _change(cluster, ChangeKind.REMOVE, node.name)
    _reconnect(cluster)
    life.finish()


def dead_data_voter_replaced(run: Run) -> None:
    """One of two data voters is replaced, as the manual says; then the other loses its disk."""
    life = _started(run, Mixture(2, 1))
    cluster = life.cluster
    _write_and_compact(run, cluster)
    leader = leader_of(cluster)
    (dead,) = (node for node in cluster.data_nodes() if node is not leader)
    destroy([dead])
    _write_and_compact(run, cluster)
    lost_majority.add_member(life, MemberRole.VOTER)
    if not _change(cluster, ChangeKind.REMOVE, dead.name):
        raise Violation(cluster.describe(), invariant="a_dead_voter_can_be_replaced")
    leader.crash(power_cut=True)
    leader.wipe()
    leader.start()
    life.finish()


def _founders_return_empty(life: Life, founders: list[SimNode]) -> None:
    """All nodes stop, and the founders start first: without data, and with their first configs."""
    cluster = life.cluster
    cluster.run_until(lambda: all_disks_are_admitted(cluster))
    others = [node for node in cluster.nodes.values() if node not in founders]
    for node in (*others, *founders):
        node.crash(power_cut=True)
    for node in founders:
        node.keeps_config = True
        node.wipe()
        node.start()

    def check(node: SimNode) -> None:
        if node in founders and node.replica.cluster.hello().admitted:
            raise Violation(cluster.describe(), invariant="no_second_cluster")

    # Such a disk may vote, so the next election would found the cluster.
    cluster.turn_listeners.append(check)
    cluster.run(SERVE_MS)
    cluster.turn_listeners.remove(check)
    for node in others:
        node.start()


def founder_loses_its_disk(run: Run) -> None:
    """One node grows to three, loses its disk, and starts before the others."""
    life = _started(run, Mixture(1))
    for _ in range(2):
        lost_majority.add_member(life, MemberRole.VOTER)
    _founders_return_empty(life, [life.cluster.nodes["n1"]])
    life.finish()


def founders_without_join_records(run: Run) -> None:
    """Two founders cannot write their records. A later member leads, and is asked to grow."""
    life = _started(run, Mixture(2))
    cluster = life.cluster
    founders = list(cluster.nodes.values())
    for node in founders:
        node.join_record.obstacle = "simulated: read-only"
    lost_majority.add_member(life, MemberRole.VOTER)

    def third_leads() -> bool:
        leader = leader_of(cluster)
        if leader in founders:
            leader.replica.cluster.transfer_leadership(NodeId("n3"), SimCompletion(lambda *_: None))
            cluster.run(500)
        return leader not in founders

    cluster.run_until(third_leads)
    lost_majority.add_member(life, MemberRole.LEARNER)
    cluster.run(1000)
    for kind, name in ((ChangeKind.PROMOTE, "n4"), (ChangeKind.REMOVE, "n1")):
        if _change(cluster, kind, name):
            raise Violation(cluster.describe(), invariant="exposed_founders_keep_the_majority")
    for node in founders:
        node.join_record.obstacle = ""
        node.replica.cluster.founding.update()
    cluster.run(500)
    if not _change(cluster, ChangeKind.PROMOTE, "n4"):
        raise Violation(cluster.describe(), invariant="members_can_be_added")
    life.finish()


def member_commands(run: Run) -> None:
    """Changes that must be refused, and those that must give the roles of earlier releases."""
    life = _started(run, Mixture(2, 1, 1))
    cluster = life.cluster
    life.ledger.running = False
    _change(cluster, ChangeKind.ADD, "second", role=MemberRole.WITNESS)
    for member in cluster.members[2:]:
        for kind in (ChangeKind.PROMOTE, ChangeKind.DEMOTE):
            _change(cluster, kind, member.id)
    name = cluster.spares()[0]
    cluster.join(name)
    for kind, votes in (
        (ChangeKind.ADD, False),
        (ChangeKind.PROMOTE, True),
        (ChangeKind.DEMOTE, False),
    ):
        _change(cluster, kind, name)
        cluster.run(300)
        member = leader_of(cluster).replica.configuration.member(NodeId(name))
        role = MemberRole.VOTER if votes else MemberRole.LEARNER
        if member is None or (member.role, member.voter) != (role, votes):
            raise Violation(
                f"{kind} gives {member}", invariant="member_commands_keep_their_meaning"
            )
    for number in range(MEMBERS_MAX):
        _change(cluster, ChangeKind.ADD, f"absent{number}", role=MemberRole.OBSERVER)
    if len(cluster.members) != MEMBERS_MAX:
        raise Violation(f"{len(cluster.members)} members", invariant="at_most_15_members")


SITUATIONS = (
    leader_lost_beside_a_witness,
    majority_lost_beside_a_witness,
    observer_beside_a_witness,
    deposed_leader_survives,
    shrinking_past_a_laggard,
    witness_needs_a_snapshot,
    new_disk_beside_a_lagging_witness,
    witness_fills_up,
    new_disk_beside_a_full_witness,
    new_disk_behind_a_write_that_the_witness_refused,
    dead_data_voter_replaced,
    member_commands,
    founder_loses_its_disk,
    founders_without_join_records,
)
