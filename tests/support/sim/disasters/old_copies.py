"""Directed stories about old copies of data directories, and about nodes that only look like one.

Their seeds must be at least `FIRST_MISHAP_SEED`, below which simulated nodes keep no floors.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace

from raftkv.config.schema import DurabilityConfig
from raftkv.errors import IdentityRefusedError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.types import ChangeKind, MemberRole, MembershipChange, NodeId
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disasters.life import Mixture, Run, check_stops, converge, start
from tests.support.sim.faults.old_copies import Copy
from tests.support.sim.healthy_cluster import call, followers_of, leader_of, submit, write

# The leader raises the floors once a second, and the others save them at once.
PROTECTED_MS = 1200
# Time for several elections.
LEADERLESS_MS = 2500


def _started(run: Run, mixture: Mixture = Mixture(3)) -> SimCluster:  # noqa: B008 immutable
    cluster = run.cluster(mixture.roles, run.mix)
    start(cluster)
    write(cluster, b"first")
    converge(cluster)
    return cluster


def _write_and_rest(cluster: SimCluster) -> None:
    write(cluster, b"second")
    cluster.run(PROTECTED_MS)


def _cut_power(nodes: Iterable[SimNode]) -> None:
    for node in nodes:
        node.crash(power_cut=True)


def _start(nodes: Iterable[SimNode]) -> None:
    for node in nodes:
        if not node.alive:
            node.start()


def _expect(condition: object, cluster: SimCluster, invariant: str) -> None:
    if not condition:
        raise Violation(cluster.describe(), invariant=invariant)


def _heal(cluster: SimCluster, value: bytes, *, noticed: int) -> None:
    """Start all nodes, and check that all vote again, and that `key` has this value."""
    cluster.network.heal()
    _start(cluster.insiders())

    def is_whole() -> bool:
        named = {member.disk_id for member in cluster.members}
        replicas = [node.replica for node in cluster.insiders()]
        return all(
            one.disk_id in named and one.status().admitted and not one.status().old_copy_warning
            for one in replicas
        )

    converge(cluster)
    cluster.run_until(is_whole, 5000, invariant="an_old_copy_rejoins")
    converge(cluster)
    is_kept = leader_of(cluster).replica.store.held(b"key")[0] == value
    _expect(is_kept, cluster, "acknowledged_writes_stay")
    count = cluster.events.get("old_copy_detected", 0)
    _expect(count >= noticed, cluster, "an_old_copy_is_noticed")
    _expect(count <= noticed, cluster, "no_honest_node_is_an_old_copy")


def _lose_the_last_write(cluster: SimCluster, copy: Copy, knowing: SimNode) -> None:
    """Leave a write only on the third node, and let the other two try to elect a leader."""
    old = copy.node
    _cut_power([knowing])
    write(cluster, b"last")
    _cut_power(cluster.insiders())
    copy.put_back()
    _start([old, knowing])
    cluster.run(LEADERLESS_MS)
    _expect(old.replica.status().old_copy_warning, cluster, "an_old_copy_is_noticed")
    disk_id, last_index = old.replica.disk_id, old.replica.status().last_index
    _cut_power([old, knowing])
    old.start()
    status = old.replica.status()
    is_same = (old.replica.disk_id, status.last_index) == (disk_id, last_index)
    _expect(is_same and status.old_copy_warning, cluster, "an_old_copy_stays_a_new_disk")
    knowing.start()
    cluster.run(LEADERLESS_MS)
    _expect(cluster.leader() is None, cluster, "an_old_copy_promises_nothing")
    _heal(cluster, b"last", noticed=1)


def _one_goes_back(cluster: SimCluster, old: SimNode, knowing: SimNode) -> None:
    copy = Copy(old)
    _write_and_rest(cluster)
    _lose_the_last_write(cluster, copy, knowing)


def a_follower_goes_back(run: Run) -> None:
    cluster = _started(run)
    _one_goes_back(cluster, *followers_of(cluster))


def the_leader_goes_back(run: Run) -> None:
    cluster = _started(run)
    _one_goes_back(cluster, leader_of(cluster), followers_of(cluster)[0])


def a_witness_goes_back(run: Run) -> None:
    cluster = _started(run, Mixture(2, 1))
    _one_goes_back(cluster, *sorted(followers_of(cluster), key=lambda node: not node.is_witness))


def only_a_witness_knows(run: Run) -> None:
    cluster = _started(run, Mixture(2, 1))
    _one_goes_back(cluster, *sorted(followers_of(cluster), key=lambda node: node.is_witness))


def _depose_with_a_tail(cluster: SimCluster) -> SimNode:
    """Let the leader write entries that it cannot commit, and the others elect a new one."""
    old, others = leader_of(cluster), followers_of(cluster)
    cluster.network.stall((old.name, other.name) for other in others)
    for number in range(20):
        submit(old.replica.writes.propose, [(Opcode.SET, b"key", b"%d" % number)])
        cluster.run(8)
    for other in others:
        # A lost link makes the leader raise the floors at once.
        cluster.network.disconnect(old.name, other.name)
    cluster.run_until(lambda: cluster.leader() not in (None, old))
    return old


def a_longer_log_comes_back(run: Run) -> None:
    """The copy has more entries than its floor, but they are not the cluster's."""
    cluster = _started(run)
    copy = Copy(_depose_with_a_tail(cluster))
    _heal(cluster, b"first", noticed=0)
    _write_and_rest(cluster)
    (knowing,) = (node for node in followers_of(cluster) if node is not copy.node)
    _lose_the_last_write(cluster, copy, knowing)


def only_a_distant_voter_knows(run: Run) -> None:
    """The old copy could elect a leader with two voters, of which one reaches a third."""
    cluster = _started(run, Mixture(5))
    old, knowing, near, far = followers_of(cluster)
    _cut_power([near, far])
    copy = Copy(old)
    _write_and_rest(cluster)
    _cut_power(cluster.insiders())
    copy.put_back()
    for other in (old, far):
        cluster.network.refuse(knowing.name, other.name)
    _start([old, knowing, near, far])
    cluster.run(LEADERLESS_MS)
    _heal(cluster, b"second", noticed=1)


def a_copy_meets_its_leader(run: Run) -> None:
    """The leader notices even the loss of the latest write, and of the same copy twice."""
    cluster = _started(run)
    leader, (old, other) = leader_of(cluster), followers_of(cluster)
    copy = Copy(old)
    for noticed in (1, 2):
        write(cluster, b"second")
        converge(cluster)
        copy.put_back()
        old.start()
        _heal(cluster, b"second", noticed=noticed)
    # Only its acknowledgement could commit this write.
    copy = Copy(old)
    _write_and_rest(cluster)
    copy.put_back()
    _cut_power([other])
    old.start()
    answers = submit(leader.replica.writes.propose, [(Opcode.SET, b"other", b"1")])
    cluster.run(LEADERLESS_MS)
    _expect(answers != [["OK"]], cluster, "an_old_copy_promises_nothing")
    _heal(cluster, b"second", noticed=3)


def one_of_two_voters_goes_back(run: Run) -> None:
    """Two voters cannot admit a new disk, so the floors from their time as three are void."""
    cluster = _started(run)
    old, removed = followers_of(cluster)
    copy = Copy(old)
    _write_and_rest(cluster)
    change = MembershipChange(kind=ChangeKind.REMOVE, node=NodeId(removed.name))
    call(cluster, leader_of(cluster).replica.cluster.change_membership, change)
    removed.crash(power_cut=False)
    copy.put_back()
    _heal(cluster, b"second", noticed=0)
    write(cluster, b"last")


def _change(cluster: SimCluster, kind: ChangeKind, name: str, **fields: object) -> None:
    change = MembershipChange(kind=kind, node=NodeId(name), **fields)

    def is_made() -> bool:
        answers = submit(leader_of(cluster).replica.cluster.change_membership, change)
        cluster.run(200)
        return answers == [["OK"]]

    cluster.run_until(is_made, 5000)


def _grow(cluster: SimCluster) -> None:
    """Add voters until there are three."""
    while len(cluster.members) < 3:
        name = cluster.spares()[0]
        cluster.join(name)
        addresses = {"client": f"{name}:1", "peer": f"{name}:2"}
        _change(cluster, ChangeKind.ADD, name, role=MemberRole.LEARNER, **addresses)
        _change(cluster, ChangeKind.PROMOTE, name)
    _write_and_rest(cluster)


def _copied_and_grown(run: Run, voters: int, *, has_records: bool) -> tuple[SimCluster, list[Copy]]:
    """Copy the founders, and grow to three voters. They are pinned, or they might not grow."""
    cluster = _started(run, Mixture(voters))
    copies = [Copy(node) for node in cluster.insiders()]
    for copy in copies:
        copy.node.join_record.obstacle = "" if has_records else "simulated: read-only"
        copy.node.config = replace(
            copy.node.config,
            node=replace(copy.node.config.node, cluster_id=copy.node.replica.cluster_id),
        )
        copy.node.crash(power_cut=False)
        copy.node.start()
    converge(cluster)
    _grow(cluster)
    return cluster, copies


def a_copy_from_before_the_growth(run: Run) -> None:
    """The founder starts first. The second time, its disk id is long replaced."""
    cluster, (copy,) = _copied_and_grown(run, 1, has_records=True)
    for noticed in (1, 2):
        _cut_power(cluster.insiders())
        copy.put_back()
        for _ in range(2):
            _cut_power([copy.node])
            copy.node.start()
            cluster.run(LEADERLESS_MS)
            _expect(cluster.leader() is None, cluster, "an_old_copy_promises_nothing")
        _heal(cluster, b"second", noticed=noticed)


class _Unwatched:
    """Stands in for a checker, and ignores all that it is told."""

    def __init__(self) -> None:
        self.checks: Counter[str] = Counter()

    def __getattr__(self, _name: str) -> Callable[..., None]:
        return lambda *_, **__: None


def _fork(cluster: SimCluster, copies: list[Copy], *, terms: int, writes: int) -> None:
    """Let the copies run by themselves, start one other node, and expect the copies to stop."""
    old = [copy.node for copy in copies]
    _cut_power(cluster.insiders())
    for copy in copies:
        copy.put_back()
    # A fork breaks every invariant.
    cluster.invariants = cluster.log_time = cluster.lease_time = _Unwatched()
    cluster.after_turn = lambda _node: None
    for _ in range(terms):
        _cut_power(old)
        _start(old)
        cluster.run_until(lambda: cluster.leader() is not None)
        for _ in range(writes):
            write(cluster, b"stray")
    cluster.insiders()[-1].start()
    cluster.run_until(lambda: not any(one.alive for one in old), 5000, invariant="a_fork_stops")
    _cut_power(cluster.insiders())
    for node in old:
        with contextlib.suppress(IdentityRefusedError):
            node.start()
        _expect(not node.alive, cluster, "a_fork_stays_stopped")


def a_copy_repeats_the_term_of_its_floor(run: Run) -> None:
    """It seems to hold its floor, and no peer has a higher term or a longer log."""
    _fork(*_copied_and_grown(run, 1, has_records=False), terms=1, writes=25)


def two_copies_outrun_their_floors(run: Run) -> None:
    cluster, copies = _copied_and_grown(run, 2, has_records=False)
    for _ in range(25):
        write(cluster, b"second")
    cluster.run(PROTECTED_MS)
    _fork(cluster, copies, terms=leader_of(cluster).replica.term + 1, writes=1)


def a_copy_knows_all_voters(run: Run) -> None:
    """Its record must not make it a new disk, which two voters could not admit."""
    cluster, (first,) = _copied_and_grown(run, 1, has_records=True)
    copy = Copy(first.node)
    _change(cluster, ChangeKind.REMOVE, followers_of(cluster)[-1].name)
    _write_and_rest(cluster)
    copy.put_back()
    _heal(cluster, b"second", noticed=0)


def an_honest_cluster_shrinks_to_one_voter(run: Run) -> None:
    """Its record is outdated, and a voter that missed its removal still has floors."""
    cluster, (first,) = _copied_and_grown(run, 1, has_records=True)
    node, (other, away) = first.node, followers_of(cluster)
    node.join_record.obstacle = "simulated: read-only"
    _cut_power([away])
    for removed in (away, other):
        _change(cluster, ChangeKind.REMOVE, removed.name)
    _cut_power([node, other])
    cluster.run(500)
    _start([node, away])
    cluster.run(2 * LEADERLESS_MS)
    _expect(cluster.leader() is node, cluster, "no_honest_node_is_an_old_copy")
    _expect(not node.knows(away), cluster, "a_removed_node_is_refused")


def an_honest_log_is_truncated(run: Run) -> None:
    cluster = _started(run)
    _depose_with_a_tail(cluster)
    _heal(cluster, b"first", noticed=0)
    _cut_power(cluster.insiders())
    _heal(cluster, b"first", noticed=0)


def an_honest_node_does_not_sync(run: Run) -> None:
    """Each node in turn loses its unsynced writes, and is then told to sync every write."""
    cluster = _started(run)
    # These rest on synced writes.
    invariants, foresight = cluster.invariants, cluster.foresight
    invariants.no_message_before_its_write = invariants.floors_are_true = lambda *_: None
    invariants.committed_means_durable_on_a_quorum = lambda *_: None
    foresight.acknowledged_means_held = foresight.committed_cannot_be_lost = lambda *_: None
    for leads in (False, True):
        node = followers_of(cluster)[0]
        synced = node.config
        node.config = replace(synced, durability=DurabilityConfig(sync="never"))
        node.crash(power_cut=False)
        node.start()
        converge(cluster)
        if leads:
            call(cluster, leader_of(cluster).replica.cluster.transfer_leadership, node.name)
            converge(cluster)
        _write_and_rest(cluster)
        for content in node.disk.seen.values():
            content.unsynced = []
        node.crash(power_cut=True)
        node.config = synced
        _heal(cluster, b"second", noticed=0)


def an_idle_cluster_rests(run: Run) -> None:
    cluster = _started(run)
    _write_and_rest(cluster)

    def activity() -> list[object]:
        # The next segment is preallocated once, at a random moment.
        files = [
            {name: bytes(one.seen) for name, one in node.disk.seen.items() if name != "wal/next"}
            for node in cluster.insiders()
        ]
        return [cluster.invariants.checks["floors_are_true"], *files]

    before = activity()
    cluster.run(4000)
    _expect(activity() == before, cluster, "idle_disks_rest")
    check_stops(cluster)


STORIES = (
    a_follower_goes_back, the_leader_goes_back, a_witness_goes_back, only_a_witness_knows,
    a_longer_log_comes_back, only_a_distant_voter_knows, a_copy_meets_its_leader,
    one_of_two_voters_goes_back, an_honest_log_is_truncated, an_honest_node_does_not_sync,
    an_idle_cluster_rests, a_copy_from_before_the_growth, a_copy_repeats_the_term_of_its_floor,
    two_copies_outrun_their_floors, a_copy_knows_all_voters, an_honest_cluster_shrinks_to_one_voter,
)  # fmt: skip
