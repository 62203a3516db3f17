"""An archive that is left alone: divergences, damage, new bases and retention."""

import contextlib
import os
import shutil
import subprocess

import pytest

from raftkv.backup import archive_writer
from raftkv.backup.archive import BACKUP_PREFIX, MANIFEST_NAME, file_name
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupReader
from raftkv.backup.follow import (
    ArchiveFollower,
    BackedUp,
    Damaged,
    Followed,
    Policy,
    Postponed,
    Stalled,
)
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import BackupError, NodeFailedError
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.backup.verification import verify_history
from raftkv.errors import DamagedDataError
from tests.support.backups import (
    LoggedStore,
    StoreNodes,
    flip_bit,
    sample_keys,
    write_sample_archive,
)
from tests.support.cluster.tmpfs import mount
from tests.support.repo import GOLDEN


class Archive:
    """Follows a counter whose value is the revision, and which is incremented once a second."""

    def __init__(self, directory):
        self.directory, self.keys = directory, sample_keys()
        self.nodes, self.writer, self.wall_ms = StoreNodes(LoggedStore()), None, 2**50

    def start(self, **policy):
        self.stop()
        self.writer = ArchiveWriter(self.directory, self.keys)
        self.follower = ArchiveFollower(
            self.nodes,
            self.writer,
            Policy(**policy),
            now_s=lambda: self.nodes.logged.time_ms / 1000,
            wall_ms=lambda: self.wall_ms,
        )

    def stop(self):
        if self.writer:
            self.writer.close()

    def follow(self, writes=0):
        """Write, and follow until the archive is called complete; return what else happened."""
        for _ in range(writes):
            self.nodes.logged.write("INCR n")
        events = []
        while not isinstance(outcome := self.follower.step(), Followed) or outcome.lag_entries:
            events.append(outcome)
            assert len(events) < 30, outcome
        assert state_at(self.open()).store.state_hash == self.nodes.logged.store.state_hash
        return [one for one in events if not isinstance(one, Followed)]

    def open(self, history=None):
        return open_backups(str(self.directory), self.keys, history)

    def value(self, revision, history=None):
        return int(state_at(self.open(history), Moment(revision)).store.find(b"n")[0])

    def ranges(self):
        """Return the revisions that verification calls restorable, after restoring their ends."""
        ranges = [run.range[:2] for run in verify_history(self.open()).runs]
        assert all(self.value(one) == one for ends in ranges for one in ends)
        return ranges

    def files(self, pattern="*.raftkv"):
        return {path: path.read_bytes() for path in sorted(self.directory.glob(pattern))}


@pytest.fixture
def archive(tmp_path):
    """A base at revision 1, and a log file with the blocks 2 to 4 and 5 to 7."""
    opened = Archive(tmp_path / "archive")
    opened.start()
    opened.follow(1)
    opened.follow(6)
    yield opened
    opened.stop()


@pytest.mark.parametrize("knows_hashes", [True, False])
@pytest.mark.parametrize(
    ("last", "skipped", "writes"), [(8, 4, 0), (8, 4, 9), (4, 0, 1), (4, 0, 9)]
)
def test_two_histories_with_equal_terms_are_never_joined(
    archive, knows_hashes, last, skipped, writes
):
    before = archive.files("*.*")
    archive.nodes.logged = other = archive.nodes.logged.replayed(last, skipped)
    archive.nodes.knows_hashes = knows_hashes
    for _ in range(writes):
        other.write("INCRBY n 100")
    (event,) = archive.follow()
    assert event.history == archive.directory / "history-2"
    archive.start(keep_ms=1000)
    for _ in range(2):
        archive.follow(3)
    assert archive.files("*.*") == before | {archive.directory / "history-2.begun": b""}
    assert archive.value(7, history=1) == 7


def test_a_moment_of_two_histories_needs_a_choice(archive):
    archive.nodes.logged = archive.nodes.logged.replayed(4)
    archive.nodes.logged.write("INCRBY n 100")
    archive.follow()
    with pytest.raises(BackupError, match="give --history 1 or --history 2"):
        archive.value(4)
    assert (archive.value(4, 1), archive.value(4, 2)) == (4, 103)
    assert "which the cluster has left" in state_at(archive.open(), Moment(6)).warnings[0]


def test_an_earlier_history_does_not_stand_in_for_a_lost_one(archive):
    archive.nodes.logged = archive.nodes.logged.replayed(4)
    archive.follow()
    shutil.rmtree(archive.directory / "history-2")
    with pytest.raises(BackupError, match=r"(?s)history-2 .*--history 1: revisions 1 to 7"):
        state_at(archive.open())
    assert verify_history(archive.open()).problems
    archive.start()
    archive.follow()
    assert archive.open().number == 2


def test_continuity_is_proved_by_replay_if_the_node_lacks_the_hash(archive):
    archive.nodes.knows_hashes = False
    archive.start()
    assert archive.follow(8) == []
    assert archive.ranges() == [(1, 15)]


@pytest.mark.parametrize("writes", [0, 2])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("pattern", "harm", "left"),
    [
        ("log-*", os.unlink, [(1, 1)]),
        ("log-*", flip_bit, [(1, 4)]),
        ("log-*", lambda path: os.truncate(path, path.stat().st_size - 1), [(1, 4)]),
        ("backup-*", os.unlink, []),
        ("backup-*", flip_bit, []),
        ("backup-*", lambda path: flip_bit(path, 30), []),
    ],
)
def test_damage_is_noticed_and_a_new_base_overwrites_nothing(
    archive, pattern, harm, left, restarts, writes
):
    ((path, intact),) = archive.files(pattern).items()
    outlast_timestamp(path)
    harm(path)
    with pytest.raises(DamagedDataError):
        state_at(archive.open())
    harmed = archive.files(pattern)
    if restarts:
        archive.start()
    assert list(map(type, archive.follow(writes))) == [Damaged, BackedUp]
    assert archive.follow(1) == []
    assert harmed.items() <= archive.files().items()
    assert archive.ranges() == [*left, (7 + writes, 8 + writes)]
    path.write_bytes(intact)
    assert archive.ranges() == [(1, 8 + writes)]


def outlast_timestamp(path):
    """Wait until a change of the file would get another timestamp, which are coarse."""
    probe = path.parent.parent / "probe"
    probe.touch()
    while probe.stat().st_ctime_ns <= path.stat().st_ctime_ns:
        probe.touch()


def test_damage_that_changes_no_timestamp_is_found_by_reading_again(archive, monkeypatch):
    monkeypatch.setattr(archive_writer, "_stamp", lambda _file: (1, 1, 1))
    archive.follow()
    flip_bit(*archive.files("backup-*"))
    assert list(map(type, archive.follow(10))) == [Damaged, BackedUp]


def test_a_damaged_base_is_passed_over_and_then_set_aside(archive):
    archive.start(base_after_bytes=0)
    archive.follow(9)
    _, newest = archive.files("backup-*")
    flip_bit(newest)
    damaged = newest.read_bytes()
    assert "another backup was used" in state_at(archive.open()).warnings[0]
    archive.start()
    archive.follow()
    assert list(archive.files("*.unused").values()) == [damaged]
    assert not verify_history(archive.open(), replays=True).problems


@pytest.mark.parametrize("harm", ["deleted", "flipped", "outdated"])
def test_a_lost_manifest_is_rebuilt(archive, harm):
    ((manifest, old),) = archive.files(MANIFEST_NAME).items()
    archive.nodes.first_index = 11
    archive.follow(2)
    archive.follow(2)
    {"deleted": os.unlink, "flipped": flip_bit, "outdated": lambda it: it.write_bytes(old)}[harm](
        manifest
    )
    assert archive.ranges() == [(1, 7), (9, 11)]
    assert "rebuilt" in state_at(archive.open()).warnings[0]
    archive.start()
    archive.follow(1)
    assert archive.ranges() == [(1, 7), (9, 12)]
    assert not archive.open().warnings


def test_a_rebuilt_manifest_does_not_hide_a_hole_before_the_newest_log(archive):
    archive.start()
    archive.follow(2)
    flip_bit(min(archive.files("log-*")))
    (archive.directory / MANIFEST_NAME).unlink()
    with pytest.raises(DamagedDataError, match="revisions 1 to 4,"):
        state_at(archive.open())
    archive.start()
    archive.follow(1)
    assert archive.ranges() == [(1, 4), (10, 10)]


def test_a_rebuilt_manifest_tells_damage_from_an_interrupted_write(archive):
    (archive.directory / MANIFEST_NAME).unlink()
    (log,) = archive.files("log-*")
    flip_bit(log)
    with pytest.raises(DamagedDataError, match=log.name):
        state_at(archive.open())
    os.truncate(log, log.stat().st_size - 1)
    assert state_at(archive.open()).revision == 4


def test_retention_frees_a_full_disk(tmp_path):
    mount(tmp_path / "disk", 256 * 1024)
    archive = Archive(tmp_path / "disk" / "archive")
    try:
        archive.start(base_after_bytes=0)
        for _ in range(5):
            archive.follow(15)
        with contextlib.suppress(OSError):
            (tmp_path / "disk" / "filler").write_bytes(bytes(256 * 1024))
        with pytest.raises(OSError, match="No space"):
            archive.follow(1)
        archive.start(keep_ms=10_000)
        archive.follow(1)
        ((first, last),) = archive.ranges()
        assert 15 < first <= last - 10 == 67
    finally:
        subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)
        archive.stop()


def test_the_log_is_followed_while_a_base_is_taken(archive):
    lags = []

    def write_meanwhile(verb):
        if verb != "LOG":
            lags.append(archive.nodes.logged.store.applied_index - archive.writer.span.last_index)
            archive.nodes.logged.write("INCR n")

    archive.follow(9)
    archive.start(base_after_bytes=0)
    archive.nodes.on_request = write_meanwhile
    archive.follower.on_progress = (progress := []).append
    assert list(map(type, archive.follow())) == [BackedUp]
    assert lags == [one.lag_entries for one in progress] == [0, 0]
    assert not verify_history(archive.open(), replays=True).problems


def test_the_log_is_followed_while_files_are_verified(archive, monkeypatch):
    pieces, lags = BackupReader.pieces, []

    def slowly(reader):
        for piece in pieces(reader):
            archive.nodes.logged.write("INCR n")
            yield piece
            lags.append(archive.nodes.logged.store.applied_index - archive.writer.span.last_index)

    archive.start()
    with monkeypatch.context() as patch:
        patch.setattr(BackupReader, "pieces", slowly)
        archive.follower.step()
    assert set(lags) == {0}
    assert not archive.writer.files.have_changed
    assert archive.follow() == []


def test_without_a_new_base_only_an_intact_archive_is_complete(archive):
    def refuse_snapshots(verb):
        if verb == "BEGIN":
            raise NodeFailedError("disk full")

    archive.nodes.on_request = refuse_snapshots
    archive.start(base_after_bytes=0)
    assert archive.follow(9) == [Postponed(["disk full"])]
    os.unlink(*archive.files("backup-*"))
    assert [type(archive.follower.step()) for _ in range(3)] == [Damaged, Stalled, Stalled]


@pytest.mark.slow
def test_size_and_replay_stay_flat_over_ten_periods(archive):
    archive.start(keep_ms=40_000)
    sizes = []
    for step in range(100):
        # The history of changes would otherwise make each base larger than the last.
        archive.nodes.logged.store._keyspace.history.cut(archive.nodes.logged.store.revision)
        archive.follow(5)
        if step >= 10:
            ((first, last),) = archive.ranges()
            assert 40 <= last - first <= 55
            assert last - archive.open()[-1].header.meta.revision <= 10
            sizes.append(sum(map(len, archive.files("*").values())))
    assert max(sizes[-10:]) < 1.1 * max(sizes[:10])


def test_retention_trusts_no_damaged_base_no_single_clock_and_no_other_cluster(archive):
    archive.wall_ms = archive.nodes.logged.time_ms
    archive.start(keep_ms=8000)
    for _ in range(5):
        archive.follow(3)
    assert [one.header.meta.revision for one in archive.open()] == [1, 10, 13, 16, 19, 22]
    flip_bit(list(archive.files("backup-*"))[2])
    foreign = archive.directory / file_name(BACKUP_PREFIX, 1)
    foreign.write_bytes(LoggedStore("f" * 32).backup())
    archive.wall_ms = 2**50
    archive.follow(1)
    assert archive.ranges() == [(10, 23)]
    assert foreign.exists()


@pytest.mark.parametrize("by_ms", [-3_600_000, 3_600_000])
def test_retention_keeps_its_period_across_a_step_of_the_clock(archive, by_ms):
    logged = archive.nodes.logged
    archive.start(keep_ms=8000)
    logged.step(by_ms)
    for _ in range(8):
        archive.wall_ms = logged.time_ms + 3000 + by_ms
        archive.follow(3)
    ((first, last),) = archive.ranges()
    assert 8 <= last - first <= 12
    assert archive.writer.span.until_wall_ms == archive.wall_ms


def test_verification_ignores_what_retention_deletes_meanwhile(archive):
    archive.start(keep_ms=4000)
    archive.follow(3)
    opened = archive.open()
    archive.follow(3)
    archive.follow(3)
    assert not os.path.exists(opened[0].name)
    assert not verify_history(opened).problems


@pytest.mark.parametrize("form", ["plain", "encrypted"])
def test_an_archive_of_0_3_0_is_continued_and_gets_a_proved_base(tmp_path, form):
    archive = Archive(shutil.copytree(GOLDEN / "backup-v1" / form, tmp_path / "archive"))
    archive.nodes.logged, before = write_sample_archive(tmp_path / "same"), archive.files()
    archive.start()
    (event,) = archive.follow(2)
    archive.stop()
    assert (event.overtaken, event.history) == (None, None)
    assert before.items() <= archive.files().items()
    runs = verify_history(archive.open(), replays=True).runs
    assert [run.range[:2] for run in runs] == [(5, 9), (11, 14)]
