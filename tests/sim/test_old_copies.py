"""A directory that has gone back in time counts as a new disk, and no other directory does."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from raftkv.config.join_record import VoterRecord
from raftkv.config.schema import DurabilityConfig
from raftkv.errors import ProtocolError
from raftkv.kv.catalog import cluster_version
from raftkv.replica.cluster.floors import FloorReport
from raftkv.storage.floors import DISKS_MAX
from raftkv.types import ChangeKind, MembershipChange
from raftkv.types.peer_frames import PEER_FLOORS
from tests.support.cases import rest_long
from tests.support.sim.cluster import SimCluster
from tests.support.sim.disasters.life import Run, converge, start
from tests.support.sim.disasters.old_copies import PROTECTED_MS, STORIES
from tests.support.sim.faults.old_copies import Copy, floors_on
from tests.support.sim.healthy_cluster import followers_of, leader_of, submit, write
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.node import SimJoinRecord
from tests.support.sim.planted.old_copies import OLD_COPY_BUGS
from tests.support.storage.crashing_disk import PLENTY_BYTES
from tests.tools.sim.mutants import seed_that_finds


def running():
    cluster = SimCluster(FIRST_MISHAP_SEED)
    start(cluster)
    write(cluster)
    converge(cluster)
    return cluster


@pytest.mark.parametrize("seed", rest_long(range(6)))
@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.__name__)
def test_a_story_keeps_every_promise(story, seed):
    story(Run(FIRST_MISHAP_SEED + seed))


@pytest.mark.slow
@pytest.mark.parametrize("name", OLD_COPY_BUGS)
def test_a_planted_bug_is_found(name):
    first = OLD_COPY_BUGS[name].seed
    assert seed_that_finds(name, range(first, first + 5)) is not None


def test_every_voter_saves_the_last_write_of_an_idle_cluster_as_the_floor_of_all():
    cluster = running()
    cluster.run(PROTECTED_MS)
    status = leader_of(cluster).replica.status()
    floors = {one.disk_id: (status.term, status.commit_index) for one in cluster.members}
    assert [floors_on(node.disk) for node in cluster.insiders()] == [floors] * 3


def test_an_outdated_hello_accuses_nobody():
    cluster = running()
    node, other = followers_of(cluster)
    hello = node.replica.cluster.hello()
    write(cluster)
    cluster.run(PROTECTED_MS)
    for peer in (other, leader_of(cluster)):
        peer.replica.peers.peer_down(node.name)
        peer.replica.peers.peer_up(node.name, hello)
    write(cluster)
    converge(cluster)
    assert node.replica.disk_id == hello.disk_id
    assert node.replica.status().admitted


def test_no_floor_is_raised_or_stored_before_the_switch():
    cluster = SimCluster(FIRST_MISHAP_SEED)
    cluster.versions._older.add("n1")
    cluster.start()
    cluster.run(2000)
    write(cluster)
    cluster.run(2 * PROTECTED_MS)
    assert leader_of(cluster).replica.store.cluster_version == cluster_version.OLDEST_SERVED
    assert not any(node.disk.exists("floors") for node in cluster.insiders())
    cluster.versions.upgrade_all(cluster.insiders())
    cluster.run_until(lambda: all(len(floors_on(one.disk)) == 3 for one in cluster.insiders()))


def test_a_new_machine_records_the_voters_although_its_config_lists_them():
    cluster = running()
    node = followers_of(cluster)[0]
    node.crash(power_cut=True)
    node.wipe()
    node.join_record = SimJoinRecord()
    node.start()
    cluster.run_until(node.join_record.voters, 3000)
    assert node.join_record.voters().voters == ("n1", "n2", "n3")


def test_new_voters_are_recorded_once_they_are_committed_and_synced():
    cluster = running()
    leader, (unsynced, demoted) = leader_of(cluster), followers_of(cluster)
    unsynced.replica.context.config = replace(
        unsynced.config, durability=DurabilityConfig(sync="never")
    )
    ways = [(node.name, leader.name) for node in (unsynced, demoted)]
    cluster.network.stall(ways)
    change = MembershipChange(kind=ChangeKind.DEMOTE, node=demoted.name)
    submit(leader.replica.cluster.change_membership, change)
    cluster.run(60)
    assert len(leader.replica.configuration.voters) == 2
    assert all(len(node.join_record.voters().voters) == 3 for node in cluster.insiders())
    cluster.network.release(ways)
    cluster.run(500)
    voters = tuple(sorted((leader.name, unsynced.name)))
    assert leader.join_record.voters().voters == demoted.join_record.voters().voters == voters
    assert len(unsynced.join_record.voters().voters) == 3


@pytest.mark.parametrize("is_same_cluster", [True, False])
def test_a_voter_record_counts_only_in_its_cluster(is_same_cluster):
    node = followers_of(running())[0]
    cluster_id = node.replica.cluster_id if is_same_cluster else "f" * 32
    disk_id = node.replica.disk_id
    Copy(node).put_back()
    node.join_record.keep_voters(VoterRecord(cluster_id, ("n4",), 99, 99))
    node.start()
    assert (node.replica.disk_id != disk_id) == is_same_cluster


def test_a_disk_that_is_not_admitted_yet_neither_answers_to_the_record_nor_replaces_it():
    cluster = running()
    node, other = followers_of(cluster)
    record = VoterRecord(node.replica.cluster_id, ("n4",), 99, 99)
    node.join_record.keep_voters(record)
    node.crash(power_cut=False)
    node.wipe()
    other.crash(power_cut=False)
    node.start()
    cluster.run_until(lambda: node.replica.cluster_id, 1000)
    disk_id = node.replica.disk_id
    node.crash(power_cut=False)
    node.start()
    cluster.run(500)
    assert (node.replica.disk_id, node.join_record.voters()) == (disk_id, record)


def test_an_old_copy_on_a_full_disk_stops_until_it_can_save_its_new_id():
    cluster = running()
    node = followers_of(cluster)[0]
    copy = Copy(node)
    write(cluster)
    converge(cluster)
    copy.put_back()
    node.start()
    node.disk.capacity_bytes = 0
    cluster.run_until(lambda: not node.alive, 1000)
    node.disk.capacity_bytes = PLENTY_BYTES
    node.start()
    cluster.run_until(lambda: node.replica.disk_id != copy.disk_id, 1000)
    cluster.run_until(lambda: node.replica.status().admitted, 1000)


def test_an_orderly_stop_saves_the_floors_that_a_full_disk_has_delayed():
    cluster = running()
    cluster.run(PROTECTED_MS)
    node = followers_of(cluster)[0]
    node.disk.remove("floors")
    node.disk.capacity_bytes = node.disk.used_bytes
    write(cluster)
    cluster.run(PROTECTED_MS)
    assert node.alive
    assert not floors_on(node.disk)
    node.disk.capacity_bytes = PLENTY_BYTES
    node.replica.close()
    assert floors_on(node.disk) == floors_on(leader_of(cluster).disk)


def test_a_file_that_is_deleted_during_a_save_is_written_again(monkeypatch):
    cluster = running()
    cluster.run(PROTECTED_MS)
    node = followers_of(cluster)[0]
    open_file = node.disk.open

    def open_too_late(name, *, create=False):
        if name == "floors" and not create:
            node.disk.remove(name)
            monkeypatch.undo()
        return open_file(name, create=create)

    monkeypatch.setattr(node.disk, "open", open_too_late)
    write(cluster)
    cluster.run(2 * PROTECTED_MS)
    assert node.alive
    assert floors_on(node.disk) == floors_on(leader_of(cluster).disk)


def test_only_the_highest_floors_are_kept_and_the_nodes_agree_on_them():
    cluster = running()
    node, other = followers_of(cluster)
    for prefix in "ab":
        floors = {f"{prefix}{number}": (1, 1) for number in range(DISKS_MAX)}
        body = msgspec.msgpack.encode(FloorReport("", True, floors))
        node.replica.peers.receive(other.name, PEER_FLOORS, body)
    cluster.run(PROTECTED_MS)
    saved = floors_on(node.disk)
    assert len(saved) == DISKS_MAX
    assert saved.keys() >= {member.disk_id for member in cluster.members}
    assert floors_on(other.disk) == floors_on(leader_of(cluster).disk) == saved


@pytest.mark.parametrize(
    "fields",
    [[], ["", True, {"d": [1, -1]}], ["", True, {"d" * 33: [1, 1]}], ["\n", True, {}],
     ["", True, {str(number): [1, 1] for number in range(DISKS_MAX + 1)}]],
)  # fmt: skip
def test_a_malformed_frame_is_refused(fields):
    node, other = followers_of(running())
    with pytest.raises(ProtocolError):
        node.replica.peers.receive(other.name, PEER_FLOORS, msgspec.msgpack.encode(fields))
