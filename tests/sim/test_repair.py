"""Running nodes find damaged and missing files, and replace them from memory."""

from __future__ import annotations

from dataclasses import replace
from itertools import count

import pytest

from raftkv.config.schema import Limits, StorageConfig
from raftkv.errors import DiskFailedError, FileLostError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.buckets import bucket_of
from raftkv.replica import recovery
from raftkv.replica.snapshots.checkpoints import Checkpoints
from raftkv.replica.snapshots.transfer import STALL_MS
from raftkv.storage.damaged_files import FILES_MAX
from tests.support.cases import long, slow
from tests.support.sim.cluster import SimCluster
from tests.support.sim.disasters.damage import delete, with_damage
from tests.support.sim.disasters.life import Mixture, Run
from tests.support.sim.healthy_cluster import append, call, follower_of, leader_of, submit, write
from tests.support.sim.planted.repair import REPAIR_BUGS
from tests.support.sim.workers import Crash
from tests.support.storage.crashing_disk import PLENTY_BYTES, Content, CrashingFile
from tests.tools.sim.mutants import seed_that_finds

LIMITS = Limits(
    wal_segment_bytes=256 * 1024,
    snapshot_keep_log_bytes=0,
    snapshot_chunk_bytes=512,
    log_memory_bytes_max=0,
)
OFTEN = StorageConfig(scrub_interval_seconds=0)
NEVER = StorageConfig(scrub_interval_seconds=31_536_000)


def running(storage=OFTEN, *, snapshots=1, limits=LIMITS, **settings):
    """Return a cluster with snapshots, and with entries after them that are only on disk."""
    cluster = SimCluster(2, limits=limits, **settings)
    for node in cluster.nodes.values():
        node.config = replace(node.config, storage=storage)
    cluster.start()
    settle(cluster)
    for _ in range(snapshots):
        append(cluster, leader_of(cluster), 5)
        for node in cluster.nodes.values():
            call(cluster, node.replica.snapshots.take)
    append(cluster, leader_of(cluster), 5)
    cluster.run(500)
    return cluster


def settle(cluster):
    def is_settled():
        leader = cluster.leader()
        return (
            leader is not None and not leader.replica._core.transfer_target and cluster.converged()
        )

    cluster.run_until(is_settled, 20_000)


def named(node, suffix):
    return sorted(name for name in node.disk.seen if name.endswith(suffix))


def flip(node, suffix, position, which=-1):
    name = named(node, suffix)[which]
    node.disk.flip_bit(name, position % len(node.disk.seen[name].seen), 0)


def files(node):
    return node.replica.status().files


def await_repair(node, repairs=1):
    node.cluster.run_until(
        lambda: files(node).repairs >= repairs and not files(node).repairing, 10_000
    )


def survives_a_power_cut(cluster):
    settle(cluster)
    write(cluster, b"last")
    for node in cluster.nodes.values():
        node.crash(power_cut=True)
    cluster.start()
    settle(cluster)
    store = leader_of(cluster).replica.store
    return not cluster.stops and store.held(b"key")[0] == b"last" and store.held(b"key4")


@pytest.mark.parametrize(
    ("suffix", "position"),
    [(".segment", 30), (".segment", 400), (".segment", -9), (".snapshot", 30), (".snapshot", -150),
     ("identity", 30)],
)  # fmt: skip
def test_a_flipped_bit_is_repaired_and_the_file_kept_with_a_warning(suffix, position):
    cluster = running()
    node = leader_of(cluster)
    disk_id = node.replica.disk_id
    flip(node, suffix, position)
    await_repair(node)
    assert len(node.disk.names("damaged")) == 1
    assert "snapshot_unverified" not in cluster.events
    assert survives_a_power_cut(cluster)
    assert node.replica.disk_id == disk_id
    assert "the disk may be failing" in node.replica.status().warnings_by_kind["damage"]
    delete(node.disk, "damaged/")
    cluster.run_until(lambda: not node.replica.status().damage_warning, 2000)


@pytest.mark.parametrize(("suffix", "which"), [("wal/next", 0), (".snapshot", 0)])
def test_damage_to_a_spare_file_does_not_disturb_the_leader(suffix, which):
    cluster = running(snapshots=2)
    node, elections = leader_of(cluster), cluster.elections
    flip(node, suffix, -150, which)
    await_repair(node)
    cluster.run(3000)
    assert (files(node).repairs, cluster.elections) == (1, elections)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("prefix", ["wal/", "snapshots/", ""])
def test_files_deleted_on_all_nodes_lose_no_write(prefix, size):
    cluster = running(NEVER, size=size)
    for node in cluster.nodes.values():
        delete(node.disk, prefix)
    for node in cluster.nodes.values():
        await_repair(node)
    assert "snapshot_unverified" not in cluster.events
    assert survives_a_power_cut(cluster)


def test_a_segment_replaced_by_its_copy_loses_no_later_write():
    cluster = running(NEVER, size=1)
    node = leader_of(cluster)
    (name,) = named(node, ".segment")
    node.disk.seen[name] = node.disk.durable[name] = Content(node.disk.seen[name].seen)
    await_repair(node)
    assert survives_a_power_cut(cluster)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_segment_overwritten_with_an_older_copy_is_noticed_without_a_pass(restarts):
    cluster = running(NEVER)
    node = follower_of(cluster)
    (name,) = named(node, ".segment")
    older = bytes(node.disk.seen[name].seen)
    write(cluster, b"newer")
    cluster.run(500)
    if restarts:
        node.crash(power_cut=False)
        node.start()
    node.disk.seen[name].seen[:] = older
    await_repair(node)
    assert survives_a_power_cut(cluster)


def test_a_replaced_segment_is_noticed_although_the_next_one_has_begun():
    cluster = running(NEVER, size=1)
    node = leader_of(cluster)
    (name,), scrubber = named(node, ".segment"), node.replica.files.scrubber
    checks = scrubber.quick_checks
    cluster.run_until(lambda: scrubber.quick_checks > checks)
    node.disk.seen[name] = node.disk.durable[name] = Content(node.disk.seen[name].seen)
    while named(node, ".segment") == [name]:
        write(cluster, b"x" * 60_000)
    assert scrubber.quick_checks == checks + 1
    await_repair(node)
    assert survives_a_power_cut(cluster)


@pytest.mark.parametrize("gets_checkpoint", [True, False])
def test_a_former_leader_finishes_its_repair_while_writes_fill_its_window(
    monkeypatch, gets_checkpoint
):
    monkeypatch.setattr(recovery, "INFLIGHT_BYTES_MAX", 100_000)
    cluster = running(NEVER)
    node = leader_of(cluster)
    with monkeypatch.context() as patch:
        patch.setattr(Checkpoints, "_wanted", lambda *_: None)
        delete(node.disk, "snapshots/")
        cluster.run_until(lambda: cluster.leader() not in (None, node))
        if gets_checkpoint:
            patch.undo()
        cluster.run(300)
        for _ in range(4):
            write(cluster, b"x" * 60_000)
    await_repair(node)
    assert ("snapshot_unverified" not in cluster.events) == gets_checkpoint
    assert survives_a_power_cut(cluster)


def test_a_file_that_cannot_be_set_aside_is_deleted(monkeypatch):
    cluster = running(size=1)
    node = leader_of(cluster)
    rename = node.disk.rename

    def within_one_device(source, target):
        if target.startswith("damaged/"):
            raise DiskFailedError("Invalid cross-device link")
        rename(source, target)

    monkeypatch.setattr(node.disk, "rename", within_one_device)
    flip(node, ".segment", 400)
    await_repair(node)
    assert survives_a_power_cut(cluster)


def test_a_log_that_is_in_memory_is_rewritten_without_a_snapshot():
    cluster = running(snapshots=0, limits=replace(LIMITS, log_memory_bytes_max=1 << 20))
    node = follower_of(cluster)
    delete(node.disk, "wal/")
    await_repair(node)
    assert "snapshot_taken" not in cluster.events
    assert survives_a_power_cut(cluster)


@pytest.mark.parametrize(
    ("suffix", "position", "snapshots"), [(".snapshot", -150, 1), (".segment", 400, 0)]
)
def test_damage_met_while_feeding_a_new_node_is_repaired(suffix, position, snapshots):
    cluster = running(NEVER, snapshots=snapshots)
    leader, new = leader_of(cluster), follower_of(cluster)
    flip(leader, suffix, position)
    new.crash(power_cut=True)
    new.wipe()
    new.start()
    await_repair(leader)
    cluster.run_until(lambda: new.replica.status().admitted, 10_000)
    assert cluster.events.get("snapshot_refused", 0) <= 2
    assert "snapshot_unverified" not in cluster.events
    assert survives_a_power_cut(cluster)


def test_a_snapshot_that_differs_from_the_others_repairs_nothing():
    cluster = running()
    node = follower_of(cluster)
    bucket = node.replica.store._keyspace.buckets[bucket_of(b"key1")]
    bucket[b"key1"] = (b"y" * 200, *bucket[b"key1"][1:])
    delete(node.disk, "snapshots/")
    cluster.run_until(lambda: not node.alive, 10_000)
    assert "differs from that of a quorum" in cluster.stops[0][1].reason
    assert not named(node, ".snapshot")


def test_a_repair_waits_for_space_and_acknowledges_nothing_meanwhile():
    cluster = running(size=1)
    node = leader_of(cluster)
    node.disk.capacity_bytes = 0
    delete(node.disk, "wal/")
    cluster.run_until(lambda: files(node).repairing, 2000)
    answers = submit(node.replica.writes.propose, [(Opcode.SET, b"key", b"early")])
    cluster.run(8000)
    assert answers != [["OK"]]
    assert "free space in" in node.replica.status().damage_warning
    node.disk.capacity_bytes = PLENTY_BYTES
    await_repair(node)
    assert survives_a_power_cut(cluster)


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_witness_stops_only_if_it_lost_what_a_data_voter_lacks(is_needed):
    cluster = running(roles=Mixture(2, 1).roles)
    witness = cluster.nodes["n3"]
    if is_needed:
        follower_of(cluster).crash(power_cut=False)
        append(cluster, leader_of(cluster), 5)
        cluster.run(300)
    delete(witness.disk, "wal/")
    cluster.run_until(lambda: not witness.alive or named(witness, ".segment"), 15_000)
    if is_needed:
        assert [(name, stop.exit_code) for name, stop in cluster.stops] == [("n3", 3)]
    else:
        await_repair(witness)
        assert survives_a_power_cut(cluster)


def test_an_unreadable_sector_is_damage_and_other_errors_only_warn(monkeypatch):
    cluster = running()
    node = follower_of(cluster)
    (name,) = named(node, ".segment")
    content, read = node.disk.seen[name], CrashingFile.read
    error = DiskFailedError("too many open files")

    def failing(file, position, size):
        if file.content is content:
            raise error
        return read(file, position, size)

    monkeypatch.setattr(CrashingFile, "read", failing)
    cluster.run(3000)
    assert node.replica.status().damage_warning.endswith("checked: too many open files")
    assert not files(node).repairs
    error = FileLostError("", node.disk.path(name), 0, "Input/output error")
    await_repair(node)
    cluster.run_until(lambda: not files(node).check_error, 3000)


def test_a_check_that_hangs_is_a_warning(monkeypatch):
    node = leader_of(running(size=1))
    monkeypatch.setattr(node.replica.files.scrubber._worker._worker, "submit", lambda *_: None)
    node.cluster.run(12_000)
    assert node.replica.status().damage_warning.endswith("the disk does not answer")


def test_only_the_last_damaged_files_are_kept():
    node = leader_of(running(size=1))
    for number in range(1, FILES_MAX + 3):
        flip(node, "identity", 30)
        await_repair(node, number)
    assert node.disk.names("damaged") == [f"identity.{number}" for number in range(3, 7)]


@pytest.mark.slow
def test_checks_keep_their_pace_and_find_nothing_in_changing_files():
    pace = 256 * 1024
    limits = replace(LIMITS, snapshot_log_bytes=300_000, snapshot_log_percent=0)
    cluster = running(replace(OFTEN, scrub_bytes_per_second=pace), limits=limits, size=1)
    node = leader_of(cluster)
    before, begun_ms = files(node), cluster.world.now_ms
    for _ in range(200):
        write(cluster, b"x" * 10_000)
        cluster.run(80)
    seconds = (cluster.world.now_ms - begun_ms) / 1000
    assert 0.3 * seconds < (files(node).read_bytes - before.read_bytes) / pace < seconds + 2
    assert files(node).checked_ms > before.checked_ms
    assert "file_damaged" not in cluster.events


@pytest.mark.slow
def test_a_stalled_transfer_lets_go_of_its_snapshot():
    cluster = running(NEVER)
    leader, new = leader_of(cluster), follower_of(cluster)
    new.crash(power_cut=True)
    new.wipe()
    new.start()
    new.disk.capacity_bytes = 0
    sender = leader.replica.snapshots.sender
    cluster.run_until(lambda: sender.pinned_index() is not None)
    (newer,) = call(cluster, leader.replica.snapshots.take)
    assert sender.pinned_index() < newer
    cluster.run_until(lambda: sender.pinned_index() == newer, STALL_MS + 1000)


def _crashes_at(steps, damage):
    """Cut the power at one step of a repair; return False if the repair has fewer."""
    cluster = running()
    node = follower_of(cluster)
    taken = count()

    def effect(_kind):
        if node.replica.files.is_active and next(taken) == steps:
            raise Crash

    damage(node)
    node.disk.rotten = node.disk.is_ill = node.power_cut_on_crash = True
    node.disk.effect = effect
    cluster.run_until(lambda: not node.alive or (files(node).repairs and not files(node).repairing))
    if node.alive:
        return False
    node.start()
    settle(cluster)
    return True


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [lambda node: delete(node.disk, "wal/"), lambda node: flip(node, ".segment", 400)],
    ids=["deleted", "flipped"],
)
def test_after_a_crash_at_any_step_a_node_has_everything_or_refuses_to_start(damage):
    assert next(steps for steps in count() if not _crashes_at(steps, damage)) > 15


# With the last seed, a witness drops entries that the leader has synced only in a snapshot.
@pytest.mark.parametrize("seed", [*slow([0]), *long([*range(3, 20), 6009003])])
def test_damage_among_other_faults_loses_nothing(seed):
    run = Run(seed)
    with_damage(run)
    assert run.counts["repaired"] + run.counts["repaired_on_a_witness"]


@pytest.mark.long
@pytest.mark.parametrize("name", REPAIR_BUGS)
def test_a_planted_bug_is_found(name):
    assert seed_that_finds(name, range(30)) is not None
