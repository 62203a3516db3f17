"""The first election of a restored cluster, and directories that are restored a second time."""

from __future__ import annotations

from raftkv.engine.ready import SnapshotRecord
from raftkv.types import Configuration, Index, MemberRole, Term
from tests.support.engine.harness import CLUSTER_ID, CoreCluster, snapshot_meta


def restore(cluster: CoreCluster, names: str, *, waits_for_all: bool) -> None:
    for name in names:
        node = cluster[name]
        cluster.isolate(name)
        node.wipe()
        node.snapshot = snapshot_meta(7, 1, Configuration(CLUSTER_ID, node.configuration.members))
        node.writes = [(0, [SnapshotRecord(Index(7), Term(1))], 7)]
        node.admitted = not waits_for_all
        node.start(cluster.now_ms)


def restored(*, waits_for_all: bool) -> CoreCluster:
    cluster = CoreCluster("ABC")
    restore(cluster, "ABC", waits_for_all=waits_for_all)
    cluster.connect("A", "B")
    cluster.settle()
    return cluster


def disks(cluster: CoreCluster, seen_by: str) -> list[str]:
    return [member.disk_id for member in cluster[seen_by].core.configuration.members]


def elects_anyone(cluster: CoreCluster, names: str) -> bool:
    for name in names * 2:
        cluster.expire(name)
        cluster.settle(only=names)
    return any(cluster[name].core.is_leader for name in names)


def test_a_majority_starts_and_names_each_disk_before_it_takes_writes() -> None:
    cluster = restored(waits_for_all=False)
    cluster.elect("A")
    assert disks(cluster, "B") == ["disk-A2", "disk-B2", ""]
    cluster.connect_all()
    cluster.beat(n=2)
    assert disks(cluster, "C") == ["disk-A2", "disk-B2", "disk-C2"]


def test_a_late_voter_can_stand_in_for_one_that_has_died() -> None:
    cluster = restored(waits_for_all=False)
    cluster.elect("A")
    cluster.isolate("A")
    cluster.connect("B", "C")
    cluster.settle()
    cluster.elect("B", only="BC")
    cluster.propose("B", b"write")
    cluster.beat(only="BC", n=2)
    assert cluster["C"].applied() == [b"write"]


def test_two_of_three_voters_elect_no_leader_when_waiting_for_all() -> None:
    cluster = restored(waits_for_all=True)
    assert cluster["A"].core.waiting_for == ("C",)
    assert not elects_anyone(cluster, "AB")


def test_waiting_for_all_does_not_wait_for_an_observer() -> None:
    cluster = CoreCluster("ABC", roles={"C": MemberRole.OBSERVER})
    restore(cluster, "ABC", waits_for_all=True)
    cluster.connect("A", "B")
    cluster.settle()
    assert cluster["A"].core.waiting_for == ()
    cluster.elect("A")
    assert cluster.leaders() == ["A"]


def test_empty_voter_does_not_elect_a_twice_restored_node_when_waiting_for_all() -> None:
    cluster = restored(waits_for_all=True)
    cluster.connect_all()
    cluster.settle()
    cluster.isolate("C")
    cluster.elect("A")
    cluster.propose("A", b"write")
    cluster.beat(n=2)
    assert cluster["A"].applied() == [b"write"]

    cluster.restart("A")
    restore(cluster, "B", waits_for_all=True)
    cluster.connect("B", "C")
    assert not elects_anyone(cluster, "BC")
    cluster.connect_all()
    assert not elects_anyone(cluster, "BC")
    cluster.elect("A")
    cluster.beat(n=5)
    assert cluster["B"].applied() == [b"write"]
    assert cluster["B"].core.admitted
    assert disks(cluster, "C") == ["disk-A2", "disk-B3", "disk-C2"]
