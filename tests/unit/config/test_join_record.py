"""The file beside a config that keeps an empty node from founding a cluster."""

import os
import subprocess
from pathlib import Path

import pytest

from raftkv.config import join_record
from raftkv.config.join_record import JoinRecordFile, VoterRecord, read_record, record_path
from raftkv.config.pins import write_pin
from raftkv.deploy.cluster_files import write_cluster
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import Identity, save_identity
from tests.support.repo import GOLDEN

ID, OTHER = "0123456789abcdef" * 2, "f" * 32
SAMPLE = GOLDEN / "join-record-v9.txt"
VOTERS_SAMPLE = GOLDEN / "voter-record-v9.txt"
VOTERS = VoterRecord(ID, ("n1", "n2", "n3"), 2, 14)


@pytest.fixture
def configs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return write_cluster("my configs").configs


def record_of(config):
    return JoinRecordFile("data/n1", config)


def test_the_file_keeps_its_format(configs):
    assert record_of(configs[0]).keep(ID) == ""
    assert Path("my configs/raftkv-joined/node1.toml.id").read_bytes() == SAMPLE.read_bytes()
    assert read_record(SAMPLE) == ID


def test_the_voter_record_keeps_its_format_and_forbids_no_founding(configs):
    record = record_of(configs[0])
    assert record.voters() is None
    record.keep_voters(VOTERS)
    path = Path("my configs/raftkv-joined/node1.toml.voters")
    assert path.read_bytes() == VOTERS_SAMPLE.read_bytes()
    assert (record.voters(), record.exists()) == (VOTERS, False)


@pytest.mark.parametrize(
    ("old", "new"), [(b"14", b'"14"'), (b"term", b"tern"), (b'"]', b""), (b"n2", b"\xff")]
)
def test_a_damaged_voter_record_counts_as_none(configs, old, new):
    record = record_of(configs[0])
    record.keep_voters(VOTERS)
    path = record_path(configs[0]).with_suffix(".voters")
    path.write_bytes(path.read_bytes().replace(old, new))
    assert record.voters() is None


def test_without_a_lasting_place_there_is_no_voter_record(configs):
    for record in (record_of(None), JoinRecordFile(".", configs[0])):
        record.keep_voters(VOTERS)
        assert record.voters() is None


def test_each_config_has_one_record_under_any_name(configs):
    Path("link.toml").symlink_to(configs[0])
    record_of("link.toml").keep(ID)
    assert [record_of(config).exists() for config in configs] == [True, False, False]
    assert f"`rm '{record_path(configs[0])}'`" in record_of(configs[0]).why_wait()


def test_git_does_not_see_it(configs):
    def git(*words):
        return subprocess.run(["git", *words], check=True, capture_output=True).stdout

    git("init")
    before = git("status", "--porcelain", "--untracked-files=all")
    record_of(configs[0]).keep(ID)
    assert git("status", "--porcelain", "--untracked-files=all") == before


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"", "has no cluster_id"),
        (b"cluster_id = 7", "has no cluster_id"),
        (SAMPLE.read_bytes()[:-9], "is not valid TOML"),
        (bytes(100), "is not UTF-8"),
    ],
)
def test_a_damaged_record_still_counts_and_is_repaired(configs, data, problem):
    record, path = record_of(configs[0]), record_path(configs[0])
    record.keep(OTHER)
    path.write_bytes(data)
    assert record.exists()
    assert f"{path} {problem}" in record.why_wait()
    assert (record.keep(ID), read_record(path)) == ("", ID)


def test_a_pipe_in_its_place_is_not_read(configs):
    record_path(configs[0]).parent.mkdir()
    os.mkfifo(record_path(configs[0]))
    assert "not a regular file" in record_of(configs[0]).why_wait()


def test_a_place_that_would_not_last_is_an_obstacle_unless_the_file_is_pinned(configs, monkeypatch):
    config = configs[0]
    assert record_of(None).keep(ID) == "it has no config file"
    assert "in its data directory" in JoinRecordFile(".", config).keep(ID)
    mount = str(config.resolve()).replace(" ", r"\040")
    Path("mounts").write_text(f"/dev/sda1 {mount} ext4 ro 0 0\n")
    monkeypatch.setattr(join_record, "_MOUNTS", Path("mounts"))
    assert "mounted by itself" in record_of(config).keep(ID)
    write_pin(config, ID)
    assert record_of(config).keep(ID) == ""
    assert not record_path(config).parent.exists()


def test_new_configs_remove_the_records_of_nodes_without_data(configs):
    for config in configs:
        record_of(config).keep(ID)
    for node, cluster_id in (("n1", ID), ("n2", "")):
        identity = Identity(cluster_id=cluster_id, node_id=node, disk_id=OTHER)
        save_identity(RealDisk(f"data/{node}"), identity)
    write_cluster("my configs", overwrite=True)
    assert [record_of(config).exists() for config in configs] == [True, False, False]
