"""Archives, restores and exports of a cluster whose clock has stepped."""

import random
import re
from functools import partial
from io import BytesIO

import pytest

from raftkv.backup.archive import MANIFEST_NAME
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupReader
from raftkv.backup.clock_steps import timeline_of
from raftkv.backup.inspection import replay_findings
from raftkv.backup.moments import format_time
from raftkv.backup.offline.new_cluster import new_token
from raftkv.backup.offline.replay import NEWEST, Moment
from raftkv.backup.records import BackupError
from raftkv.backup.restore import Changes, PastState, restored_cluster, state_at
from raftkv.backup.source import open_backups
from raftkv.deploy.cluster_files import local_members
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate.backup_keys import BackupKeys, Selection
from raftkv.migrate.exporter import ExportReport, Filter, State
from raftkv.migrate.in_place.differences import Differences, PastKeys
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import START_MS, LoggedStore, flip_bit
from tests.support.kv.commands import parsed
from tests.support.kv.driver import reload

HOUR_MS = 3_600_000
BOTH_WAYS = pytest.mark.parametrize("by_ms", [-HOUR_MS, HOUR_MS])
TIMED = (
    "SET k v EX 600", "HSET h a 1 b 2", "HEXPIRE h 300 FIELDS 1 a", "EXPIRE h 900",
    "XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >",
)  # fmt: skip


def archived(directory, *parts):
    """Archive one write per second, whose revision is that second, from second 2 on.

    A part is a number of writes, `base`, `gap`, or a step such as `-200 s`.
    """
    logged, writer = LoggedStore(), ArchiveWriter(directory, NO_KEYS)
    logged.write("INCR n", "INCR n")
    logged.start_span(writer)
    for part in parts:
        if type(part) is int:
            for _ in range(part):
                logged.write("INCR n")
        elif part == "gap":
            logged.start_span(writer)
        elif part == "base":
            logged.append_to(writer)
            origin, data = logged.snapshot()
            index = logged.store.applied_index
            writer.adopt_base(writer.add_backup(index, origin, partial(BytesIO(data).read, 200)))
        else:
            logged.step(1000 * int(part.split()[0]), "INCR n")
    logged.append_to(writer)
    writer.close()
    return open_backups(str(directory), NO_KEYS)


def at(second):
    return Moment(time_ms=START_MS + 1000 * second)


def revision_at(backups, second):
    state = state_at(backups, at(second))
    assert state.wall_ms == at(second).time_ms
    return state.revision


def refusal(backups, second):
    with pytest.raises(BackupError) as raised:
        state_at(backups, at(second))
    return str(raised.value)


def choices(backups, second):
    return [int(one) for one in re.findall(r"--at (\d+)", refusal(backups, second))]


@pytest.mark.parametrize("base", [[], ["base"]], ids=["newest log", "earlier log"])
def test_after_a_step_back_only_the_moments_that_occur_twice_are_refused(tmp_path, base):
    # The clock goes from second 200 back to second 100, and on to second 250.
    backups = archived(tmp_path, 197, "-100 s", 150, *base)
    assert [revision_at(backups, second) for second in (39, 200, 250)] == [39, 300, 350]
    assert [choices(backups, second) for second in (100, 199)] == [[100, 200], [199, 299]]
    assert refusal(backups, 150) == (
        "2023-11-14T22:15:50.000Z occurs twice, because the cluster's clock was set back from "
        "2023-11-14T22:16:40.000Z to 2023-11-14T22:15:00.000Z. Give a revision instead: "
        "--at 150 (the first time) or --at 250 (again)"
    )
    # The machines showed the corrected time before the cluster did.
    assert choices(backups, 95) == [95, 195]


def test_a_moment_whose_other_occurrence_is_not_archived_is_restored_with_a_warning(tmp_path):
    backups = archived(tmp_path, 17, "-3600 s", 10)
    for second, revision, side in ((15, 15, "before"), (-3585, 15, "after"), (-3575, 25, "after")):
        state = state_at(backups, at(second))
        assert state.revision == revision
        assert state.warnings[-1].endswith(f"this is the moment by the clock {side} that")


def test_after_a_step_forward_a_skipped_moment_is_refused_with_both_meanings(tmp_path):
    backups = archived(tmp_path, 197, "+100 s", 10)
    assert [revision_at(backups, second) for second in (199, 295, 305)] == [199, 195, 205]
    assert refusal(backups, 230).endswith(
        "never occurred, because the cluster's clock was set forward from "
        "2023-11-14T22:16:40.000Z to 2023-11-14T22:18:20.000Z. Give a revision instead: "
        "--at 130 (by the corrected clock) or --at 199 (just before the step)"
    )


def test_a_step_and_its_reversal_between_two_bases_are_found(tmp_path):
    backups = archived(tmp_path, 7, "+100 s", 9, "-100 s", 5, "base", 100)
    assert choices(backups, 115) == [15, 115]


def test_a_step_inside_a_gap_is_found_and_the_ranges_are_in_wall_time(tmp_path):
    backups = archived(tmp_path, 7, "base", "+3600 s", 5, "gap", 5)
    assert [revision_at(backups, second) for second in (5, 3618)] == [5, 18]
    assert refusal(backups, 3700).splitlines() == [
        "2023-11-14T23:15:00.000Z is after the newest state. These can be restored:",
        "  revisions 2 to 9, from 2023-11-14T22:13:22.000Z to 2023-11-14T22:13:29.000Z",
        "  revisions 15 to 20, from 2023-11-14T23:13:35.000Z to 2023-11-14T23:13:40.000Z",
        "  the cluster's clock was set forward from 2023-11-14T22:13:30.000Z to "
        "2023-11-14T23:13:30.000Z",
    ]


def test_the_steps_survive_a_damaged_base_and_a_lost_manifest(tmp_path):
    backups = archived(tmp_path, 7, "-3600 s", 5, "base", 5, "base", 5)
    expected = timeline_of(backups)
    flip_bit(backups[1].path, 600)
    (tmp_path / MANIFEST_NAME).unlink()
    backups = open_backups(str(tmp_path), NO_KEYS)
    assert backups[1].header.clock is None
    assert timeline_of(backups) == expected
    assert revision_at(backups, -3582) == 18


def test_a_change_is_listed_with_its_wall_time(tmp_path):
    (backup,) = archived(tmp_path, 1, "-3600 s", 1)
    found = [format_time(one.time_ms) for one in replay_findings(backup.load(), backup, b"n")]
    assert [one[11:19] for one in (found[0], found[-1])] == ["22:13:23", "21:13:25"]


@pytest.fixture
def stepped(tmp_path, by_ms):
    """A cluster of an older version that got keys with times, and then a step; and its archive."""
    logged, writer = LoggedStore(), ArchiveWriter(tmp_path, NO_KEYS)
    logged.write(*TIMED)
    logged.start_span(writer)
    logged.step(by_ms, "SET later v")
    logged.append_to(writer)
    writer.close()
    return logged, open_backups(str(tmp_path), NO_KEYS)


def wall_ms(logged):
    return logged.time_ms + logged.store.wall_offset_ms


def shown(store):
    """Return the values and deadlines, as clients see them."""
    return {
        key.encode(): (
            store.execute(parsed(f"DUMP {key}"))[:-FOOTER_BYTES],
            max(0, store.execute(parsed(f"PEXPIRETIME {key}"))),
        )
        for key in "khs"
    }


MOMENTS = pytest.mark.parametrize("moment", [Moment(len(TIMED)), NEWEST], ids=["before", "after"])


@BOTH_WAYS
@MOMENTS
@pytest.mark.parametrize("keeps_ttls", [False, True])
def test_a_restored_cluster_has_the_deadlines_that_the_old_one_had(stepped, moment, keeps_ttls):
    logged, backups = stepped
    state, members = state_at(backups, moment), local_members(1)
    delay_ms = 700_000 if keeps_ttls else 0
    now_ms = state.time_ms + logged.store.wall_offset_ms + delay_ms
    token = new_token(state.store, members, wall_ms=now_ms, random=random.Random(1))
    store = reload(restored_cluster(state, members, token, Changes(keeps_ttls, {})).store)
    assert shown(store)[b"k"][1] == shown(logged.store)[b"k"][1] + delay_ms
    assert shown(store)[b"s"] == shown(logged.store)[b"s"]


@BOTH_WAYS
@MOMENTS
def test_restored_keys_are_sent_in_wall_time(stepped, moment):
    logged, backups = stepped
    selection = Selection([lambda name: name != b"later"], None, None, b"")
    keys = BackupKeys(
        state_at(backups, moment), selection, now_ms=wall_ms(logged), keeps_ttls=False
    )
    records = [one for _, batch in keys.groups() for one in batch]
    assert {one.key: (one.value, one.expires_at_ms) for one in records} == shown(logged.store)


@BOTH_WAYS
def test_a_restore_in_place_finds_no_difference_across_a_step_that_its_source_lacks(by_ms):
    logged = LoggedStore()
    logged.write(*TIMED)
    reader = BackupReader(BytesIO(logged.backup()), "past", NO_KEYS)
    state = PastState(reader.load(), logged.store.revision, logged.time_ms, reader.header)
    past = PastKeys(state, None, keeps_ttls=False)
    logged.step(by_ms)
    cluster = ClusterSnapshot(BytesIO(logged.backup()), "present", NO_KEYS)
    assert cluster.header.wall_ms == wall_ms(logged)
    past.advance(wall_ms(logged), cluster.header)
    assert past.compare(cluster) == Differences(equal=3)
    records = past.records([b"k", b"h", b"s"])
    assert {one.key: (one.value, one.expires_at_ms) for one in records} == shown(logged.store)


@BOTH_WAYS
def test_an_export_is_in_wall_time(stepped):
    logged, _ = stepped
    store = logged.store
    for state in (
        State.of_store(store, logged.time_ms),
        State.of_snapshot(lambda: store.start_snapshot().slices(), logged.time_ms),
    ):
        keys = state.keys(Filter("?"), ExportReport())
        assert {one.key: (write_value(one.value), one.expires_at_ms) for one in keys} == shown(
            store
        )
        assert state.wall_ms == wall_ms(logged)
