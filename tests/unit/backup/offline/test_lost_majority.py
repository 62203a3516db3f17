"""What a recovery starts from, the moment that it names, and crashes while it is carried out."""

import gc
import itertools
import random
import tracemalloc

import pytest

from raftkv.backup.offline.lost_majority import (
    carry_out,
    finish,
    intact_voters,
    make_plan,
    rebuild,
)
from raftkv.backup.offline.survey import survey
from raftkv.config.schema import Config, Limits, ListenConfig, NodeConfig
from raftkv.errors import DamagedDataError, DiskFullError, RaftKvError
from raftkv.replica.recovery import recover
from raftkv.replica.snapshots.corruption_check import REPORT_NAME
from raftkv.storage.clock_anchor import ClockAnchor, save_anchor
from raftkv.storage.replacement import Subdirectory, kept_name, unfinished_token
from raftkv.types import MemberRole
from tests.support.fakes import FakeClock, FakeObserver
from tests.support.replica.directories import MEMBERS, terms_in, time_of, write_directory
from tests.support.storage.crashing_disk import CrashingDisk, PowerCutError

LIMITS = Limits(wal_segment_bytes=4096, disk_reserve_bytes_max=0)


def node(name, terms, **options):
    return write_directory(CrashingDisk(), name, terms, **options)


def rebuilt_from(*disks):
    return rebuild(make_plan([survey(disk) for disk in disks]))


def outcome(*disks):
    """Return the best node, the recovered log and its committed index, in any order of disks."""
    found = set()
    for order in (disks, disks[::-1]):
        plan, store, revision, time_ms, token = rebuilt_from(*order)
        assert (revision, time_ms) == (plan.committed_index - 1, time_of(revision + 1) - 1000)
        found.add((plan.best.identity.node_id, terms_in(store), plan.committed_index, token))
    (only,) = found
    return only[:3]


def convert(disk):
    rebuilt = rebuilt_from(disk)
    return carry_out(disk, rebuilt, wall_ms=time_of(99), random=random.Random(1), limits=LIMITS)


def start(disk, name="a"):
    config = Config(
        node=NodeConfig(id=name, data_dir=name),
        listen=ListenConfig(client="", peer="", admin=""),
        members=MEMBERS,
        limits=LIMITS,
    )
    return recover(
        config, disk, clock=FakeClock(), observer=FakeObserver(), random=random.Random(1)
    )


def test_the_whole_log_is_kept_but_the_moment_is_that_of_the_commit_index():
    assert outcome(node("a", "11111", commit=3)) == ("a", "11111", 3)


def test_the_last_term_counts_before_the_length():
    assert outcome(node("a", "11111", commit=2), node("b", "112", commit=2)) == ("b", "112", 2)


def test_what_another_node_knows_to_be_committed_moves_the_moment():
    assert outcome(node("a", "11111", commit=2), node("b", "1111")) == ("a", "11111", 4)


def test_a_higher_last_term_does_not_win_over_a_committed_entry():
    overruled = node("b", "113", commit=2)
    assert outcome(node("a", "1122", snapshots=[4], base=4), overruled) == ("a", "1122", 4)
    assert outcome(node("w", "1122"), overruled) == ("b", "1122", 4)


def test_a_witness_adds_its_entries_where_the_logs_meet():
    witness = node("w", "111122", commit=5, snapshots=[4], base=3)
    assert outcome(node("a", "111", commit=2), witness) == ("a", "111122", 5)


def test_a_witness_with_a_higher_term_replaces_a_conflicting_tail():
    witness = node("w", "1122", snapshots=[2], base=2)
    assert outcome(node("a", "111111", commit=2), witness) == ("a", "1122", 4)


def test_a_witness_with_a_lower_term_adds_nothing():
    assert outcome(node("a", "112", commit=2), node("w", "11111", commit=2)) == ("a", "112", 2)


@pytest.mark.parametrize("terms", ["111", "11111"])
def test_entries_after_stripped_ones_are_not_added_and_do_not_move_the_moment(terms):
    disks = node("a", terms, commit=2), node("w", "112222", snapshots=[4], base=4)
    assert outcome(*disks) == ("a", terms, 2)
    assert rebuilt_from(*disks).plan.lacks_committed


@pytest.mark.slow
def test_a_long_log_is_not_held_in_memory():
    disks = node("a", "11"), node("w", "1" * 2000)
    tracemalloc.start()
    try:
        plan = make_plan([survey(disk) for disk in disks])
        gc.collect()
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < sum(len(record) for record, _, _ in plan.log.entries(0)) / 2


def test_the_log_of_a_node_without_a_snapshot_continues_another():
    ahead = node("b", "111111", snapshots=[3], base=3)
    ahead.flip_bit(f"snapshots/{ahead.names('snapshots')[0]}", 100, 0)
    assert outcome(node("a", "1111"), ahead) == ("a", "111111", 6)


def test_the_state_of_a_diverged_node_is_the_last_resort():
    diverged = node("a", "11111")
    diverged.open(REPORT_NAME, create=True)
    assert outcome(diverged, node("b", "111")) == ("b", "11111", 5)
    convert(diverged)
    assert terms_in(start(diverged).store) == "11111"


def test_an_observer_becomes_the_only_voter():
    observer = node("o", "1111")
    assert outcome(node("a", "111"), observer) == ("o", "1111", 4)
    assert outcome(node("b", "1111"), observer) == ("b", "1111", 4)
    convert(observer)
    (member,) = start(observer, "o").core.configuration.members
    assert (member.id, member.peer, member.role) == ("o", "o:2", MemberRole.VOTER)


def test_the_moment_is_earlier_if_log_time_was_ahead_of_the_wall_clock():
    for lead_ms, earlier_ms in ((3_600_000, 3_600_000), (-3_600_000, 0)):
        disk = node("a", "111")
        save_anchor(disk, ClockAnchor(time_of(4), 5, time_of(4) - lead_ms, "boot"))
        assert rebuilt_from(disk).safe_time_ms == time_of(3) - 1000 - earlier_ms


@pytest.mark.parametrize("offset_ms", [-3_600_000, 3_600_000])
def test_the_moment_follows_a_step_of_the_clock(offset_ms):
    disk = node("a", "111", offset_ms=offset_ms)
    assert rebuilt_from(disk).safe_time_ms == time_of(3) + offset_ms - 1000
    save_anchor(disk, ClockAnchor(time_of(4), 5, time_of(4) + offset_ms - 7, "boot"))
    assert rebuilt_from(disk).safe_time_ms == time_of(3) + offset_ms - 1007


def test_a_witness_alone_and_two_clusters_are_refused():
    with pytest.raises(RaftKvError, match="restore from a backup"):
        rebuilt_from(node("w", "111"))
    with pytest.raises(RaftKvError, match=f"one cluster, got {'c' * 32} and {'d' * 32}"):
        rebuilt_from(node("a", "111"), node("b", "111", cluster="d" * 32))


def test_an_intact_majority_is_noticed():
    a, o, w = (survey(node(name, "111")) for name in "aow")
    assert intact_voters(make_plan([a, w])) == ("a", "w")
    assert intact_voters(make_plan([a, o])) == ()


def test_the_token_changes_with_any_directory():
    a = node("a", "1111")
    others = ([], [node("b", "11")], [node("b", "111")], [node("b", "11111")])
    assert len({rebuilt_from(a, *other).token for other in others}) == 4


def test_a_full_disk_leaves_the_original_and_no_waste():
    disk = node("a", "1111")
    used = disk.used_bytes
    disk.capacity_bytes = used + 2000
    with pytest.raises(DiskFullError):
        convert(disk)
    assert disk.used_bytes == used
    assert start(disk).identity.cluster_id == "c" * 32


@pytest.mark.slow
@pytest.mark.parametrize(
    "crash",
    [lambda disk: disk.crash(choose_names=lambda _: False), CrashingDisk.crash, CrashingDisk.kill],
)
def test_a_crash_at_any_step_leaves_the_old_cluster_or_a_recovery_to_finish(crash):
    original, seen = node("a", "1" * 12, snapshots=[2, 4]), set()
    token = rebuilt_from(original).token
    for steps in itertools.count():
        disk = original.kill()
        disk.steps_max = steps
        try:
            convert(disk)
            break
        except PowerCutError:
            disk = crash(disk)
        if unfinished_token(disk):
            seen.add("interrupted")
            with pytest.raises(DamagedDataError) as refusal:
                start(disk)
            assert f"--token {token}" in refusal.value.advice
            finish(disk)
        elif start(disk.kill()).identity.cluster_id == "c" * 32:
            seen.add("old")
            assert rebuilt_from(disk).token == token
            convert(disk)
        # The token's removal may be unsynced after a kill; finishing twice is harmless.
        disk = disk.crash(choose_names=lambda _: False)
        if crash is CrashingDisk.kill and unfinished_token(disk):
            finish(disk)
        assert rebuilt_from(Subdirectory(disk, kept_name(token))).token == token
        store = start(disk).store
        assert (terms_in(store), store.revision) == ("1" * 12, time_of(99) * 1000)
    assert seen == {"old", "interrupted"}
