"""An admission is saved only once the log that it is based on is durable."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.errors import IdentityRefusedError
from raftkv.replica.log.admission import Admission
from raftkv.storage.identity import Identity, load_identity
from raftkv.types import Configuration, Member, NodeId, WriteSequence
from tests.support.fakes import FakeObserver
from tests.support.sim.disk import SimDisk
from tests.support.sim.healthy_cluster import healthy
from tests.support.sim.world import World

MINE = Identity(cluster_id="", node_id="n1", disk_id="d1")


class FakeWal:
    cluster_id = ""

    def set_cluster_id(self, cluster_id: str) -> None:
        self.cluster_id = cluster_id


def member(disk_id: str) -> Member:
    return Member(id=NodeId("n1"), client="", peer="", disk_id=disk_id)


def admission(disk: SimDisk, identity: Identity = MINE) -> Admission:
    return Admission(disk, identity, FakeWal(), FakeObserver())  # type: ignore[arg-type]


def saved(disk: SimDisk) -> Identity | None:
    return load_identity(disk, node_id="n1")


def test_an_admission_waits_for_the_write_of_its_step() -> None:
    disk = SimDisk(World(0), "n1")
    one = admission(disk)
    one.note_admission(True, member("d1"), WriteSequence(5))
    one.note_durable(WriteSequence(4))
    assert saved(disk) is None
    one.note_durable(WriteSequence(5))
    assert saved(disk) == replace(MINE, admitted=True)


def test_a_disk_that_the_cluster_replaced_is_refused_once_that_is_committed() -> None:
    one = admission(SimDisk(World(0), "n1"), replace(MINE, admitted=True))
    one.note_admission(False, member("d1"), WriteSequence(5))
    with pytest.raises(IdentityRefusedError, match="disk id d2"):
        one.note_admission(False, member("d2"), WriteSequence(6))


@pytest.mark.parametrize("was_named", [False, True])
def test_restored_disk_yields_to_an_earlier_disk_unless_it_was_configured(was_named: bool) -> None:
    disk, identity = SimDisk(World(0), "n1"), replace(MINE, cluster_id="c1", admitted=True)
    one = Admission(disk, identity, FakeWal(), FakeObserver(), is_provisional=True)  # type: ignore[arg-type]
    one.note_committed(Configuration("c1", (member("d1" if was_named else ""),)))
    if was_named:
        with pytest.raises(IdentityRefusedError):
            one.note_admission(False, member("d0"), WriteSequence(5))
    else:
        one.note_admission(False, member("d0"), WriteSequence(5))
        assert saved(disk) == replace(identity, admitted=False)


def test_another_cluster_is_refused() -> None:
    disk = SimDisk(World(0), "n1")
    one = admission(disk)
    one.note_committed(Configuration("a" * 32, ()))
    assert one.identity.cluster_id == "a" * 32
    with pytest.raises(IdentityRefusedError, match="belongs to cluster a"):
        one.note_committed(Configuration("b" * 32, ()))


def test_a_node_that_is_admitted_remembers_it_after_the_log_that_says_so() -> None:
    """Otherwise a power failure leaves an admitted disk that has forgotten its term."""
    cluster = healthy(3)
    node = cluster.nodes["n2"]
    node.crash(power_cut=False)
    node.disk.wipe()
    cluster.run(2000)
    node.slow_disk = 2000.0
    node.start()
    # Sync on the thread: on the loop it would finish immediately.
    node.syncer.share_on_loop = 0.0
    cluster.run_until(lambda: node.replica.status().admitted)
    identity = load_identity(node.disk, node_id="n2")
    assert identity is not None
    assert not identity.admitted
    assert node.replica.log.outbox.synced < node.replica._core.log.last_sequence
    node.slow_disk = 1.0

    def remembered() -> bool:
        now = load_identity(node.disk, node_id="n2")
        return now is not None and now.admitted

    cluster.run_until(remembered)


def test_full_disk_postpones_saving_the_identity() -> None:
    disk = SimDisk(World(0), "n1")
    one = admission(disk)
    one.note_admission(True, member("d1"), WriteSequence(1))
    disk.capacity_bytes = 0
    one.note_durable(WriteSequence(1))
    one.note_committed(Configuration("c1", ()))
    assert saved(disk) is None
    disk.capacity_bytes = 1 << 20
    one.note_durable(WriteSequence(2))
    one.note_committed(Configuration("c1", ()))
    assert saved(disk) == replace(MINE, admitted=True, cluster_id="c1")
