"""A log archive survives an interruption at any byte, and reports what is damaged or missing."""

from __future__ import annotations

import contextlib
import shutil

import pytest

from raftkv.backup.archive import MANIFEST_NAME, Block
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.new_file import new_file
from raftkv.backup.records import BackupError
from raftkv.backup.source import open_backups
from raftkv.backup.verification import verify_history
from raftkv.errors import DamagedDataError
from raftkv.storage.encryption_keys import NO_KEYS, KeyRing, make_key
from tests.support.backups import KEY, sample, sample_keys
from tests.support.repo import GOLDEN

FILES = sorted(path.name for path in (GOLDEN / "backup-v1" / "plain").iterdir())


def entries_of(directory, keys=NO_KEYS):
    backups = open_backups(str(directory), keys)
    for problem in verify_history(backups).problems:
        raise problem
    return [entry for one in backups for block in one.blocks() for entry in block.entries]


@pytest.fixture
def archive(tmp_path):
    return shutil.copytree(GOLDEN / "backup-v1" / "plain", tmp_path / "archive")


@pytest.mark.parametrize("step", [41, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize("log_file_bytes", [1, 1 << 20], ids=["new file", "same file"])
def test_an_append_that_is_cut_at_any_byte_is_resumed(tmp_path, log_file_bytes, step):
    logged, keys, whole = sample(), sample_keys(), tmp_path / "whole"
    with contextlib.closing(ArchiveWriter(whole, keys, log_file_bytes=log_file_bytes)) as writer:
        logged.start_span(writer)
        logged.write("SET a 1")
        logged.append_to(writer)
        before = {path.name: path.read_bytes() for path in whole.iterdir()}
        logged.write("SET a 2")
        logged.append_to(writer)
    log = max(whole.glob("log-*"))
    data = log.read_bytes()
    logged.write("SET a 3")
    for size in range(len(data), len(before.get(log.name, b"")) - 1, -step):
        cut = tmp_path / str(size)
        cut.mkdir()
        for name, content in {**before, log.name: data[:size], ".raftkv-0.partial": b"x"}.items():
            (cut / name).write_bytes(content)
        assert entries_of(cut, keys) == logged.entries[3:4]
        with contextlib.closing(ArchiveWriter(cut, keys)) as writer:
            logged.append_to(writer)
        assert entries_of(cut, keys) == logged.entries[3:]
        assert not list(cut.glob(".*"))


@pytest.mark.parametrize("name", FILES)
def test_a_damaged_or_truncated_file_is_named(archive, name):
    data = (archive / name).read_bytes()
    last_frame = data.rindex(b"\xf5RkV", 0, len(data) if "backup" not in name else 200)
    for content in (data[:-1], data[:last_frame], data[:-1] + bytes((data[-1] ^ 1,))):
        (archive / name).write_bytes(content)
        with pytest.raises(DamagedDataError, match=name):
            entries_of(archive)


@pytest.mark.parametrize("name", [FILES[0], *FILES[2:]])
def test_a_missing_file_is_noticed(archive, name):
    (archive / name).unlink()
    with pytest.raises((DamagedDataError, BackupError)):
        entries_of(archive)


def test_an_old_backup_and_its_log_may_be_deleted(archive):
    for name in (FILES[1], *FILES[3:5]):
        (archive / name).unlink()
    assert [index for _, index, _ in entries_of(archive)] == [10]


def test_a_writer_refuses_what_is_not_its_own(archive, tmp_path):
    with contextlib.closing(ArchiveWriter(archive, NO_KEYS)) as writer:
        with pytest.raises(BackupError, match="another process"):
            ArchiveWriter(archive, NO_KEYS)
        with pytest.raises(BackupError, match="but this is cluster abc"):
            writer.expect_cluster("abc")
    with pytest.raises(BackupError, match="is not a log archive"):
        ArchiveWriter(tmp_path, NO_KEYS)
    shutil.copy(GOLDEN / "backup-v1" / "encrypted" / MANIFEST_NAME, archive)
    with pytest.raises(BackupError, match="is encrypted with key"):
        ArchiveWriter(archive, NO_KEYS)


def test_an_archive_is_not_continued_without_the_key_of_its_backup(tmp_path):
    logged, new = sample(), make_key(bytes(32))
    with contextlib.closing(ArchiveWriter(tmp_path, sample_keys())) as writer:
        logged.start_span(writer)
    with contextlib.closing(ArchiveWriter(tmp_path, KeyRing([new, KEY]))) as writer:
        writer.append(Block([], b""), until_ms=logged.time_ms + 1)
    with pytest.raises(BackupError, match=f"is encrypted with key {KEY.id.hex()}"):
        ArchiveWriter(tmp_path, KeyRing([new]))


def test_a_file_that_appears_meanwhile_is_not_overwritten(tmp_path):
    path = tmp_path / "b"
    with pytest.raises(FileExistsError), new_file(path, replace=False):
        path.write_bytes(b"theirs")
    assert [one.read_bytes() for one in tmp_path.iterdir()] == [b"theirs"]
