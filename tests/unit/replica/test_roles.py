"""Whole replicas as witnesses and observers, on simulated disks."""

from __future__ import annotations

import random

import pytest

from raftkv.config.schema import MEMBERS_MAX, Config, Limits, ListenConfig, NodeConfig
from raftkv.errors import IdentityRefusedError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.cluster.membership import new_role_refusal
from raftkv.replica.recovery import recover
from raftkv.replica.writes.witness_store import NO_DATA
from raftkv.seams import NOT_LEADER
from raftkv.types import ChangeKind, MemberRole, MembershipChange
from tests.support.engine.harness import members
from tests.support.fakes import FakeClock, FakeObserver
from tests.support.sim.cluster import SimCluster
from tests.support.sim.healthy_cluster import call
from tests.support.storage.crashing_disk import CrashingDisk

VOTER, OBSERVER, WITNESS = MemberRole.VOTER, MemberRole.OBSERVER, MemberRole.WITNESS
VALUE = b"a value that only data nodes keep " * 240


def started(*roles, **arguments):
    named = {f"n{at}": role for at, role in enumerate(roles or (VOTER, VOTER, WITNESS), 1)}
    cluster = SimCluster(11, roles=named, **arguments)
    cluster.start()
    return cluster


def founded(*roles, **arguments):
    cluster = started(*roles, **arguments)
    settle(cluster)
    return cluster


def settle(cluster):
    cluster.run_until(
        lambda: (
            cluster.converged()
            and cluster.leader() is not None
            and cluster.leader().replica.store.cluster_version == cluster_version.NEWEST
        )
    )


def write(cluster, count, prefix=b"key"):
    for number in range(count):
        command = (int(Opcode.SET), prefix + b"%d" % number, VALUE)
        assert call(cluster, cluster.leader().replica.writes.propose, [command]) == ["OK"]


def parts(cluster):
    """Return the leader, the other data voter and the witness."""
    leader = cluster.leader()
    (other,) = (cluster.nodes[name] for name in ("n1", "n2") if name != leader.name)
    return leader, other, cluster.nodes["n3"]


@pytest.mark.parametrize("role", [OBSERVER, WITNESS])
def test_the_new_roles_need_room(role):
    change = MembershipChange(kind=ChangeKind.ADD, node="Z", role=role)
    full = members("ABCDEFGHIJKLMNO")
    assert len(full.members) == MEMBERS_MAX
    assert "more than 15" in new_role_refusal(change, full)
    assert not new_role_refusal(change, members("AB"))


def test_a_witness_has_users_but_no_keys():
    cluster = founded()
    leader, _, witness = parts(cluster)
    call(cluster, leader.replica.writes.propose, [(int(Opcode.ACL_SETUSER), b"ann", b"on")])
    write(cluster, 2)
    call(cluster, witness.replica.snapshots.take)
    witness.crash(power_cut=True)
    witness.start()
    settle(cluster)
    replica, get = witness.replica, (int(Opcode.GET), b"key0")
    assert (replica.store.status.key_count, replica.status().state_hash) == (0, "")
    reads = [(int(Opcode.ACL_USERS),), get]
    assert call(cluster, replica.reads.read_by_index, reads) == [[b"ann", b"default"], NO_DATA]
    assert call(cluster, replica.writes.propose, [get]) == NOT_LEADER


@pytest.mark.parametrize(
    ("first", "then", "reason"),
    [(WITNESS, VOTER, "belongs to a witness"), (VOTER, WITNESS, "does not belong to a witness")],
)
def test_a_directory_keeps_its_role(first, then, reason):
    disk = CrashingDisk()

    def start(role):
        config = Config(
            node=NodeConfig(id="C", data_dir="C"),
            listen=ListenConfig(client="", peer="", admin=""),
            members=members("ABC", {"C": role}).members,
            limits=Limits(wal_segment_bytes=256 * 1024),
        )
        recovered = recover(
            config, disk, clock=FakeClock(), observer=FakeObserver(), random=random.Random(1)
        )
        recovered.wal.close()

    start(first)
    with pytest.raises(IdentityRefusedError, match=reason):
        start(then)
    start(first)


@pytest.mark.slow
def test_writes_that_one_data_voter_held_survive_the_loss_of_its_disk():
    cluster = founded()
    leader, other, witness = parts(cluster)
    other.crash(power_cut=True)
    held = leader.replica.status().commit_index
    write(cluster, 80)
    cluster.run(5000)
    assert leader.replica.status().first_index > 60, "the data voter compacts its log"
    status = witness.replica.status()
    assert status.first_index <= held + 1 < 60 < status.snapshot_index
    assert status.log_memory_bytes <= witness.config.limits.log_memory_bytes_max
    segments = len(witness.disk.names("wal"))

    leader.crash(power_cut=True)
    leader.wipe()
    witness.crash(power_cut=True)
    for node in (witness, other, leader):
        node.start()
    settle(cluster)
    cluster.run(1000)
    assert [node.replica.store.status.key_count for node in (leader, other, witness)] == [80, 80, 0]
    assert witness.replica.status().first_index > 60
    assert len(witness.disk.names("wal")) < segments


@pytest.mark.slow
def test_a_full_witness_stops_writes_until_the_data_voter_is_back():
    cluster = founded()
    leader, other, witness = parts(cluster)
    other.crash(power_cut=True)
    witness.disk.capacity_bytes = witness.disk.used_bytes + 300 * 1024
    writes = ([(int(Opcode.SET), b"%d" % number, VALUE)] for number in range(120))
    answers = (call(cluster, leader.replica.writes.propose, one) for one in writes)
    acknowledged = next(count for count, answer in enumerate(answers) if answer != ["OK"])
    assert acknowledged > 0
    assert witness.replica.status().disk_full
    assert witness.replica.status().first_index < 10
    other.start()
    settle(cluster)
    assert other.replica.store.status.key_count >= acknowledged
    cluster.run_until(lambda: not witness.replica.status().disk_full)
    cluster.run(100)  # The leader learns of it with a heartbeat.
    other.crash(power_cut=True)
    cluster.run_until(lambda: cluster.leader() is leader)
    write(cluster, 1)


@pytest.mark.slow
def test_a_witness_that_is_far_behind_catches_up_while_a_data_voter_is_down():
    cluster = founded()
    leader, other, witness = parts(cluster)
    witness.crash(power_cut=True)
    call(cluster, leader.replica.writes.propose, [(int(Opcode.ACL_SETUSER), b"ann", b"on")])
    write(cluster, 80)
    for node in (other, leader):
        node.crash(power_cut=True)
    for node in (leader, witness):
        node.start()
    cluster.run_until(lambda: cluster.leader() is not None)
    write(cluster, 1, b"later")
    assert witness.replica.status().snapshot_index > 60
    assert b"ann" in witness.replica.store.users.by_name
    for name in witness.disk.names("snapshots"):
        assert witness.disk.open(f"snapshots/{name}").size() < 1000


@pytest.mark.slow
@pytest.mark.parametrize("role", [OBSERVER, WITNESS])
def test_a_member_joins_in_its_role_after_the_log_was_compacted(role):
    cluster = founded(VOTER, VOTER, spares=1)
    write(cluster, 60)
    change = MembershipChange(kind=ChangeKind.ADD, node="n3", client="n3:1", peer="n3:2", role=role)
    assert call(cluster, cluster.leader().replica.cluster.change_membership, change) == ["OK"]
    cluster.join("n3", is_witness=role is WITNESS)
    cluster.run(3000)
    status = cluster.nodes["n3"].replica.status()
    assert (status.member_role, status.admitted, status.snapshot_index > 0) == (role, True, True)
    assert (len(status.configuration.voters), status.keys) == (
        (3, 0) if role is WITNESS else (2, 60)
    )


def test_a_snapshot_waits_only_briefly_for_a_data_voter_that_is_down():
    cluster = founded()
    leader, other, _ = parts(cluster)
    call(cluster, leader.replica.snapshots.take)
    assert "snapshot_unverified" not in cluster.events
    other.crash(power_cut=False)
    write(cluster, 1)
    begun_ms = cluster.world.now_ms
    assert call(cluster, leader.replica.snapshots.take) == [leader.replica.status().snapshot_index]
    assert cluster.world.now_ms - begun_ms < 5000
    assert cluster.events["snapshot_unverified"] == 1


def test_an_observer_serves_linearizable_and_bounded_reads():
    cluster = founded(VOTER, VOTER, OBSERVER)
    write(cluster, 1)
    replica, get = cluster.nodes["n3"].replica, (int(Opcode.GET), b"key0")
    assert call(cluster, replica.reads.read_by_index, [get]) == [VALUE]
    cluster.run(300)
    assert replica.reads.can_read_by_index
    assert replica.reads.read_local(get, 500, 0) == VALUE


def change(cluster, kind, **fields):
    request = MembershipChange(kind=kind, node="n3", **fields)
    assert call(cluster, cluster.leader().replica.cluster.change_membership, request) == ["OK"]


def refusal(cluster):
    """Run until a node stops, and return its reason."""
    stops = []
    cluster.note_stop = lambda _node, stopped: stops.append(stopped.reason)
    cluster.run_until(lambda: bool(stops))
    return stops[0]


@pytest.mark.slow
def test_a_witness_that_was_added_as_a_learner_stops_although_the_log_is_compacted():
    cluster = founded(VOTER, VOTER, spares=1)
    write(cluster, 60)
    cluster.network.nodes["n3"].is_witness = True
    listed = cluster.members_with("n3")
    cluster.members_with = lambda _name: listed
    change(cluster, ChangeKind.ADD, client="n3:1", peer="n3:2")
    cluster.join("n3", is_witness=True)
    assert "role learner, but its config file makes it a witness" in refusal(cluster)


@pytest.mark.slow
def test_a_former_voter_that_is_added_as_a_witness_stops_on_its_old_directory():
    cluster = founded(VOTER, VOTER, VOTER)
    node = cluster.nodes["n3"]
    node.crash(power_cut=False)
    cluster.run(3000)
    change(cluster, ChangeKind.REMOVE)
    change(cluster, ChangeKind.ADD, client="n3:1", peer="n3:2", role=WITNESS)
    node.start()
    assert "role witness, but its config file does not make it" in refusal(cluster)
