"""The backup client against the replicas of a simulated cluster."""

from __future__ import annotations

import contextlib
import dataclasses
from functools import partial
from io import BytesIO

import pytest

from raftkv.backup import archive
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupReader, write_backup
from raftkv.backup.create import create_stream
from raftkv.backup.follow import ArchiveFollower, BackedUp, Followed, Stalled
from raftkv.backup.records import BackupError, NodeFailedError
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.config.schema import Limits
from raftkv.engine.ready import KIND_NOOP
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.replica.snapshots import backups
from raftkv.replica.snapshots.compactor import PINNED_SHARE
from raftkv.storage.encryption_keys import NO_KEYS
from raftkv.types import ChangeKind, MembershipChange
from tests.support.replica.backups import SimulatedNodes
from tests.support.sim.healthy_cluster import call, healthy
from tests.support.sim.node import SimCompletion

LOG_BYTES = 64 * 1024
LIMITS = Limits(
    wal_segment_bytes=256 * 1024,
    snapshot_log_bytes=LOG_BYTES,
    snapshot_log_percent=0,
    snapshot_keep_log_bytes=0,
)


def started(seed=5, **limits):
    cluster = healthy(seed, limits=dataclasses.replace(LIMITS, **limits))
    write(cluster)
    return cluster


def write(cluster, value=b"v", count=1):
    for _ in range(count):
        command = (int(Opcode.SET), b"key", value)
        propose = cluster.leader().replica.writes.propose
        assert call(cluster, propose, [command]) == ["OK"]


def snapshot(cluster, node):
    write(cluster)
    cluster.run_until(cluster.converged)
    call(cluster, node.replica.snapshots.take)


def links_of(cluster, name):
    others = [other for other in cluster.nodes if other != name]
    return [way for other in others for way in ((name, other), (other, name))]


def follower_of(cluster):
    return next(name for name, node in cluster.nodes.items() if node is not cluster.leader())


def follow_once(nodes, writer):
    return ArchiveFollower(nodes, writer, now_s=float, wall_ms=int).step()


def catch_up(nodes, writer):
    outcomes = [follow_once(nodes, writer)]
    while not isinstance(outcomes[-1], Followed) or outcomes[-1].lag_entries:
        assert len(outcomes) < 50, outcomes[-1]
        outcomes.append(follow_once(nodes, writer))
    return outcomes


def archived_value(writer):
    store = state_at(open_backups(str(writer.directory), NO_KEYS)).store
    return store.execute((int(Opcode.GET), b"key"))


@pytest.fixture
def writer(tmp_path):
    with contextlib.closing(ArchiveWriter(tmp_path, NO_KEYS)) as opened:
        yield opened


def test_a_follower_that_is_behind_waits_for_what_was_committed():
    cluster = started()
    name = follower_of(cluster)
    snapshot(cluster, cluster.nodes[name])
    cluster.network.stall(links_of(cluster, name))
    write(cluster, b"acknowledged")
    with pytest.raises(NodeFailedError):
        SimulatedNodes(cluster, name).begin()
    cluster.network.heal()
    cluster.run_until(cluster.converged)
    stream = BytesIO()
    create_stream(SimulatedNodes(cluster, name), stream, NO_KEYS, deadline_s=0)
    store = BackupReader(BytesIO(stream.getvalue()), "b", NO_KEYS).load()
    assert store.execute((int(Opcode.GET), b"key")) == b"acknowledged"


def test_entries_of_a_deposed_leader_never_reach_the_archive(writer):
    cluster = started()
    old = cluster.leader()
    name = old.replica.node_id
    nodes = SimulatedNodes(cluster, name)
    catch_up(nodes, writer)
    before = writer.span
    cluster.network.stall(links_of(cluster, name))
    old.replica.writes.propose([(int(Opcode.SET), b"lost", b"1")], SimCompletion(lambda *_: None))
    assert isinstance(follow_once(nodes, writer), Stalled)
    assert writer.span == before
    cluster.run_until(lambda: cluster.leader() not in (None, old))
    write(cluster, b"new")
    cluster.network.heal()
    cluster.run_until(cluster.converged)
    catch_up(nodes, writer)
    assert archived_value(writer) == b"new"
    (backup,) = open_backups(str(writer.directory), NO_KEYS)
    assert not any(b"lost" in one[0] for block in backup.blocks() for one in block.entries)


def test_an_entry_is_served_only_once_it_is_applied():
    cluster = started()
    leader = cluster.leader()
    nodes = SimulatedNodes(cluster, leader.replica.node_id)

    def keep_proposing(*_):
        leader.replica.writes.propose(
            [(int(Opcode.SET), b"key", b"v")], SimCompletion(keep_proposing)
        )

    for _ in range(4):
        keep_proposing()
        cluster.run(1)
    first = leader.replica.store.applied_index
    for _ in range(10):
        reply = nodes.read_log(first)
        assert first + len(reply.records) - 1 == reply.applied_index


@pytest.mark.slow
def test_the_log_is_read_from_disk_in_blocks_and_through_any_node(writer):
    cluster = started(log_memory_bytes_max=0, snapshot_log_bytes=1 << 30)
    nodes = SimulatedNodes(cluster)
    catch_up(nodes, writer)
    until_ms = writer.span.until_ms
    write(cluster, b"x" * 100_000, count=5)
    cluster.nodes[nodes.addresses[0]].crash(power_cut=True)
    cluster.run(2000)
    first = follow_once(nodes, writer)
    assert first.lag_entries > 0
    assert first.lag_ms >= 2000
    assert first.span.until_ms == until_ms
    assert catch_up(nodes, writer)[-1].span.until_ms >= until_ms + 2000
    assert archived_value(writer) == b"x" * 100_000
    assert len(writer.manifest.spans) == 1


@pytest.mark.slow
def test_a_reader_holds_the_log_only_up_to_a_bound_and_then_gets_a_new_backup(writer):
    cluster = started()
    nodes = SimulatedNodes(cluster, "n1")
    node = cluster.nodes["n1"]
    catch_up(nodes, writer)
    write(cluster, b"x" * 1000, count=3)
    snapshot(cluster, node)
    assert [type(one) for one in catch_up(nodes, writer)] == [Followed]
    span = writer.span
    write(cluster, b"x" * (LOG_BYTES // 2), count=2 * PINNED_SHARE + 1)
    snapshot(cluster, node)
    backed_up, _ = catch_up(nodes, writer)
    assert backed_up.overtaken == span
    assert backed_up.header.meta.index > span.last_index
    assert len(writer.manifest.spans) == 2
    assert archived_value(writer) == b"v"


@pytest.mark.slow
def test_there_is_no_gap_while_another_node_has_the_entries(writer):
    cluster = started()
    catch_up(SimulatedNodes(cluster, "n2"), writer)
    snapshot(cluster, cluster.nodes["n1"])
    assert cluster.nodes["n1"].replica.status().first_index > writer.span.last_index + 1
    assert BackedUp not in map(type, catch_up(SimulatedNodes(cluster, "n1", "n2"), writer))


@pytest.mark.slow
def test_the_addresses_follow_changes_of_the_members(writer):
    cluster = started()
    leader, gone = cluster.leader().replica, follower_of(cluster)
    nodes = SimulatedNodes(cluster, leader.node_id)
    nodes.learn_members()
    catch_up(nodes, writer)
    assert len(nodes.addresses) == 3
    change = MembershipChange(kind=ChangeKind.REMOVE, node=gone)
    assert call(cluster, lambda slot: leader.cluster.change_membership(change, slot)) == ["OK"]
    catch_up(nodes, writer)
    assert set(nodes.addresses) == {"n1", "n2", "n3"} - {gone}


@pytest.mark.slow
def test_a_pruned_snapshot_stays_readable_until_its_reader_falls_silent(monkeypatch):
    cluster = started()
    nodes, node = SimulatedNodes(cluster, "n1"), cluster.nodes["n1"]

    def pruned_offer():
        offer = nodes.begin(keeps_log=True)
        for _ in range(3):
            snapshot(cluster, node)
        return offer

    offer = pruned_offer()
    assert write_backup(BytesIO(), offer.origin, nodes.blocks_of(offer), NO_KEYS).meta.keys == 1
    offer = pruned_offer()
    assert node.replica.snapshots.backups.pinned_index() == offer.index
    monkeypatch.setattr(backups, "SILENCE_MS_MAX", 100)
    cluster.run(300)
    assert node.replica.snapshots.backups.pinned_index() is None
    with pytest.raises(NodeFailedError, match=f"no longer has a snapshot at index {offer.index}"):
        nodes.blocks_of(offer)()


@pytest.mark.slow
def test_a_skipped_entry_is_served_as_a_no_op():
    cluster = started()
    replica = cluster.leader().replica
    entry = (replica.store.applied_index, replica.term)
    admission = replica.log.admission
    admission.identity = dataclasses.replace(admission.identity, skipped=(entry,))
    reply = SimulatedNodes(cluster, replica.node_id).read_log(entry[0])
    assert reply.records[0] == bytes((KIND_NOOP,))


def test_another_cluster_is_refused_and_nothing_changes(writer):
    cluster = started()
    catch_up(SimulatedNodes(cluster), writer)
    before = {path: path.read_bytes() for path in writer.directory.iterdir()}
    with pytest.raises(BackupError, match="but this is cluster"):
        follow_once(SimulatedNodes(started(seed=6)), writer)
    assert {path: path.read_bytes() for path in writer.directory.iterdir()} == before


@pytest.mark.slow
def test_a_received_snapshot_is_not_served_before_its_users_are_in_force():
    cluster = started()
    name = follower_of(cluster)
    node = cluster.nodes[name]
    node.crash(power_cut=False)
    # Enough keys for loading to take several steps.
    for batch in range(3):
        commands = [(int(Opcode.SET), b"%d/%d" % (batch, at), b"v" * 1000) for at in range(50)]
        call(cluster, partial(cluster.leader().replica.writes.propose, commands))
    (index,) = call(cluster, cluster.leader().replica.snapshots.take)
    node.start()
    file = f"{index:020d}-"
    cluster.run_until(lambda: any(one.startswith(file) for one in node.disk.names("snapshots")))
    (reply,) = call(
        cluster, lambda slot: node.replica.snapshots.backups.read("reader", index, 0, slot)
    )
    assert node.replica.store.applied_index < index
    assert isinstance(reply, ErrorReply)
    cluster.run_until(cluster.converged)
    (reply,) = call(
        cluster, lambda slot: node.replica.snapshots.backups.read("reader", index, 0, slot)
    )
    assert isinstance(reply, bytes)


def test_a_step_does_not_list_an_archive_that_grows_for_ever(tmp_path, monkeypatch):
    cluster = started()
    with contextlib.closing(ArchiveWriter(tmp_path, NO_KEYS)) as writer:
        follower = ArchiveFollower(SimulatedNodes(cluster), writer, now_s=float, wall_ms=int)
        for _ in range(3):
            follower.step()
        write(cluster)
        monkeypatch.delattr(archive, "indexes_of")
        assert follower.step().span.last_index == cluster.leader().replica.store.applied_index
