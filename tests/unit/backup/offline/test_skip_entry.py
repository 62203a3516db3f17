"""What `raftkv wal skip` says will be lost, and what it refuses to skip."""

import os

import pytest

from raftkv.backup.offline import skip_entry
from raftkv.backup.offline.skip_entry import commands_of
from raftkv.cli.commands.repair.wal import describe
from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION
from raftkv.errors import RaftKvError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import NO_KEYS
from raftkv.storage.identity import Identity, save_identity
from tests.support.kv.commands import command, multi
from tests.support.planted import assert_catches


def record(*commands):
    return bytes((KIND_COMMANDS,)) + encode_batch(0, 0, 0, commands)


def test_the_commands_inside_others_are_named_with_their_keys_and_without_values():
    write = command("SET", prefix_of(3) + b"k\x1b", "secret")
    lines = describe(
        7,
        commands_of(
            7,
            record(
                (int(Opcode.MARK), b"n1 5"),
                multi(write, write),
                (int(Opcode.ONCE), 1, 1, 1, int(Opcode.SCRIPTED), b"\xc0", 1, 3, *write),
                (int(Opcode.ACL_SETUSER), b"app", b"$secret"),
                (int(Opcode.EXEC), 5),
                (-3,),
            ),
        ),
    )
    assert lines[1] == "  3 x SET 'k\\x1b' in database 3"
    assert lines[-1] == "These ACL changes are lost; repeat them: ACL_SETUSER 'app'"
    assert "secret" not in "".join(lines)
    assert len(lines) == 6


@pytest.mark.parametrize("witness", [True, False])
def test_only_a_witness_skips_an_entry_before_its_snapshot(tmp_path, monkeypatch, witness):
    identity = Identity(cluster_id="c", node_id="n1", disk_id="d", witness=witness)
    save_identity(RealDisk(str(tmp_path)), identity)
    write, user = command("SET", "k", "v"), (int(Opcode.ACL_SETUSER), b"app", b"on")
    log = {(6, 1): record(write), (7, 1): record(user)}
    monkeypatch.setattr(skip_entry, "read_entry", lambda _, keys, entry: (7, log.get(entry)))
    if witness:
        assert skip_entry.lost_commands(str(tmp_path), NO_KEYS, (6, 1)) == [write]
    for index in (5, 7) if witness else (5, 6, 7):
        with pytest.raises(RaftKvError, match=f"has applied entry {index}"):
            skip_entry.lost_commands(str(tmp_path), NO_KEYS, (index, 1))


def test_an_entry_that_raises_the_version_is_not_skipped():
    with pytest.raises(RaftKvError, match="raises the cluster version"):
        commands_of(7, record(command("SET", "k", "v"), (int(Opcode.SET_LEVEL), 4)))


@pytest.mark.parametrize(
    "entry",
    [
        bytes((KIND_CONFIGURATION,)),
        record((int(Opcode.PART), 1, 0, b"x")),
        bytes((KIND_COMMANDS, 99)),
    ],
)
def test_configuration_chunk_and_undecodable_entries_cannot_be_skipped(entry):
    with pytest.raises(RaftKvError, match="entry 7 cannot be skipped"):
        commands_of(7, entry)


def test_a_planted_bug_that_skips_a_version_upgrade_is_found():
    assert_catches(
        test_an_entry_that_raises_the_version_is_not_skipped, skip_entry, "_NEVER_SKIPPED", {}
    )


def test_a_skip_leaves_all_files_to_their_owner_even_if_root_records_it(tmp_path):
    save_identity(RealDisk(str(tmp_path)), Identity(cluster_id="c", node_id="n1", disk_id="d"))
    owner = os.geteuid() or 12345
    os.chown(tmp_path / "identity", owner, -1)
    skip_entry.record_skip(str(tmp_path), (7, 1))
    assert {path.stat().st_uid for path in tmp_path.iterdir()} == {owner}
