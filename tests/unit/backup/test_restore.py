"""The state at a moment of an archive, and the new cluster that is made from it."""

import random

import pytest

from raftkv.backup.archive import Block
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.moment_parser import parse_moment
from raftkv.backup.moments import format_time
from raftkv.backup.offline.new_cluster import new_token
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import BackupError
from raftkv.backup.restore import Changes, restored_cluster, state_at
from raftkv.backup.source import open_backups
from raftkv.deploy.cluster_files import local_members
from raftkv.kv.catalog.cluster_version import SEARCH_INDEXES
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import START_MS, LoggedStore, flip_bit, sample, write_sample_archive
from tests.support.kv.commands import parsed

RANGES = (
    "These can be restored:\n"
    "  revisions 5 to 9, from 2023-11-14T22:13:23.000Z to 2023-11-14T22:13:27.000Z\n"
    "  revisions 11 to 12, from 2023-11-14T22:13:29.000Z to 2023-11-14T22:13:30.000Z"
)
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def backups(tmp_path_factory):
    directory = tmp_path_factory.mktemp("archive")
    write_sample_archive(directory)
    return open_backups(str(directory), NO_KEYS)


def read(store, line):
    return store.execute(parsed(line))


@pytest.mark.parametrize(
    ("moment", "revision", "second", "values"),
    [
        (Moment(revision=5), 5, 4, [b"hello", None, None]),
        (Moment(revision=7), 7, 6, [b"hello", b"2", None]),
        (Moment(time_ms=START_MS + 5999), 7, 5.999, [b"hello", b"2", None]),
        (Moment(time_ms=START_MS + 6000), 8, 6, [None, None, None]),
        (Moment(revision=9), 9, 7, [None, None, b"2"]),
        (Moment(revision=11), 11, 10, [None, None, b"2"]),
        (Moment(), 12, 10, [None, None, None]),
    ],
)
def test_each_moment_has_its_state(backups, moment, revision, second, values):
    state = state_at(backups, moment)
    assert (state.revision, state.time_ms) == (revision, START_MS + round(second * 1000))
    assert read(state.store, "MGET greeting a b") == values


@pytest.mark.parametrize(
    ("at", "problem"),
    [
        ("4", "revision 4 is before the oldest backup"),
        ("10", "revision 10 is in a span that is missing"),
        ("13", "revision 13 is after the newest state"),
        ("2023-11-14T22:13:22.999Z", "2023-11-14T22:13:22.999Z is before the oldest backup"),
        ("2023-11-14T23:13:27.001+01:00", "2023-11-14T22:13:27.001Z is in a span that is missing"),
        ("2023-11-14 22:13:31Z", "2023-11-14T22:13:31.000Z is after the newest state"),
        ("1970-01-01T00:00Z", "1970-01-01T00:00:00.000Z is before the oldest backup"),
    ],
)
def test_a_moment_that_is_not_covered_is_refused_with_the_ranges(backups, at, problem):
    with pytest.raises(BackupError) as raised:
        state_at(backups, parse_moment(at))
    assert str(raised.value) == f"{problem}. {RANGES}"


@pytest.mark.parametrize("text", ["", "-1", "1.5", "yesterday", "٣", "0001-01-01T00:00+23:00"])
def test_text_that_is_neither_a_revision_nor_a_time_is_refused(text):
    with pytest.raises(ValueError, match="must be a revision, or a time"):
        parse_moment(text)


def test_a_printed_time_is_read_back_exactly():
    for time_ms in range(START_MS, START_MS + 1000):
        assert parse_moment(format_time(time_ms)) == Moment(time_ms=time_ms)


def test_a_replay_that_gives_another_state_than_the_cluster_had_is_refused(tmp_path):
    logged, writer = sample(), ArchiveWriter(tmp_path, NO_KEYS)
    logged.start_span(writer)
    logged.write("SET a 1")
    writer.append(Block(logged.entries[-1:], bytes(16)), until_ms=logged.time_ms, revision=6)
    writer.close()
    with pytest.raises(BackupError, match=r"backup-0+3\S*: the state hash after entry 4 is"):
        state_at(open_backups(str(tmp_path), NO_KEYS))


def archive_with_hashes(directory, *hashes):
    """Archive revisions 6 and up, two per block; True stands for the right state hash."""
    logged, writer = sample(), ArchiveWriter(directory, NO_KEYS)
    logged.start_span(writer)
    for given in hashes:
        logged.write("INCR n", "INCR n")
        block = Block(logged.entries[-1:], logged.store.state_hash if given is True else given)
        writer.append(block, until_ms=logged.time_ms, revision=logged.store.revision)
    writer.close()
    return open_backups(str(directory), NO_KEYS)


@pytest.mark.parametrize("moment", [Moment(8), Moment(10), Moment(time_ms=START_MS + 5500)])
def test_a_moment_is_refused_if_the_next_state_hash_differs(tmp_path, moment):
    backups = archive_with_hashes(tmp_path, True, b"", bytes(16))
    with pytest.raises(BackupError, match=r"(?s)hash after entry 6 .*revisions 5 to 7,"):
        state_at(backups, moment)
    state = state_at(backups, Moment(7))
    assert (read(state.store, "GET n"), state.unverified_from) == (b"2", None)


def test_a_moment_without_a_later_state_hash_is_restored_as_unverified(tmp_path):
    backups = archive_with_hashes(tmp_path / "none", True, b"")
    found = [state_at(backups, Moment(at)).unverified_from for at in (6, 7, 8, None)]
    assert found == [None, None, 8, 8]
    backups = archive_with_hashes(tmp_path / "damaged", True, b"", True)
    assert state_at(backups, Moment(8)).unverified_from is None
    flip_bit(next(tmp_path.glob("damaged/log-*")))
    state = state_at(backups, Moment(8))
    assert read(state.store, "GET n") == b"3"
    assert "unverified from revision 8 on" in state.warnings[0]


def restored(backups, wall_ms, *, keeps_ttls=False):
    state, members = state_at(backups, Moment(time_ms=START_MS + 5500)), local_members(1)
    token = new_token(state.store, members, wall_ms=wall_ms, random=random.Random(1))
    return restored_cluster(state, members, token, Changes(keeps_ttls, {})).store


def test_a_deadline_that_has_passed_removes_its_key_unless_remaining_times_are_kept(backups):
    deadline_ms = START_MS + 2000 + HOUR_MS
    assert read(restored(backups, deadline_ms - 1), "PEXPIRETIME soon") == deadline_ms
    assert read(restored(backups, deadline_ms), "EXISTS soon") == 0
    later_ms = START_MS + 9 * HOUR_MS
    store = restored(backups, later_ms, keeps_ttls=True)
    assert read(store, "PEXPIRETIME soon") == later_ms + HOUR_MS - 3500
    # A clock that is behind the backup shortens nothing.
    assert read(restored(backups, 1, keeps_ttls=True), "PEXPIRETIME soon") == deadline_ms


def test_the_revision_before_a_drop_with_documents_has_the_index_and_deletes_nothing(tmp_path):
    logged, writer = LoggedStore(), ArchiveWriter(tmp_path, NO_KEYS)
    logged.write((int(Opcode.SET_LEVEL), SEARCH_INDEXES))
    logged.start_span(writer)
    logged.write("HSET k t a", "FT.CREATE i SCHEMA t TAG")
    indexes = logged.store.indexes
    logged.write("FT.DROPINDEX i DD", (int(Opcode.FT_DELETE), b"i", 1, 1, b"k"))
    logged.append_to(writer)
    writer.close()
    state = state_at(open_backups(str(tmp_path), NO_KEYS), Moment(revision=1))
    assert "index i was being dropped" in state.warnings[0]
    members = state.header.meta.configuration.members
    token = new_token(state.store, members, wall_ms=START_MS, random=random.Random(1))
    store = restored_cluster(state, members, token, Changes(False, {})).store
    assert (store.indexes, read(store, "HGET k t")) == (indexes, b"a")
