"""`inspect` finds commands by their effect, and its `--at` restores the state just before them."""

from __future__ import annotations

import contextlib

import pytest

from raftkv.backup.archive import Block
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.inspection import replay_findings
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import BackupError
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.kv.apply.chunked_commands import cut, cut_effects
from raftkv.kv.apply.transactions import NO_REPLY
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import sample
from tests.support.kv.commands import counted, parsed

FLUSHALL = (int(Opcode.FLUSH),)


def multi(*commands, watched=()):
    inner = [field for one in commands for field in (len(one), *one)]
    return (int(Opcode.EXEC), len(watched) // 2, *watched, len(commands), *inner)


def archived(directory, *entries):
    logged = sample()
    with contextlib.closing(ArchiveWriter(directory, NO_KEYS)) as writer:
        logged.start_span(writer)
        for commands in entries:
            logged.write(*commands)
        logged.append_to(writer)
    return open_backups(str(directory), NO_KEYS)


def found_in(backups, key=None, shown="GET n"):
    """Return each finding's command and effect, and a reply after restoring to just before it."""
    findings = replay_findings(backups[0].load(), backups[0], key)
    return [
        (command, effect, state_at(backups, Moment(revision)).store.execute(parsed(shown)))
        for _, revision, command, effect, _ in findings
    ]


def test_flushes_are_found_within_an_entry_and_only_if_they_removed_keys(tmp_path):
    large = multi(parsed("SET filler " + "x" * 100), FLUSHALL)
    backups = archived(
        tmp_path,
        ["SET n 1", FLUSHALL, FLUSHALL, "SET n 2"],
        [multi(FLUSHALL, watched=(b"n", 1)), (int(Opcode.FLUSH), 5)],
        [multi(parsed("SET n lost"), FLUSHALL, parsed("SET n 3"))],
        [(int(Opcode.SET), prefix_of(5) + b"k", b"v"), (int(Opcode.FLUSH), 5), "SET n 4"],
        *([part] for part in cut(large, 7, lambda: 50)),
        [(int(Opcode.WHOLE), 7)],
    )
    assert found_in(backups) == [
        ("FLUSHALL", "flushed", b"1"),
        ("FLUSHALL in MULTI", "flushed", b"2"),
        ("FLUSHDB 5", "flushed", b"3"),
        ("a large command", "flushed", b"4"),
    ]


def test_every_change_of_a_key_is_found(tmp_path):
    backups = archived(
        tmp_path,
        ["SET n 1", "GET n", "SET other n", "INCR n", "SET n 9 NX"],
        [multi(parsed("SET other 7"), parsed("RENAME other n"))],
        ["PEXPIRE n 500"],
        [],
        ["SET n 8 EX 100", "DEL n", "SET n 5", FLUSHALL],
    )
    assert found_in(backups, b"n") == [
        ("SET", "created", None),
        ("INCRBY", "changed", b"1"),
        ("RENAME in MULTI", "changed", b"2"),
        ("EXPIRE", "changed", b"7"),
        ("-", "expired", b"7"),
        ("SET", "created", None),
        ("DEL", "deleted", b"8"),
        ("SET", "created", None),
        ("FLUSHALL", "deleted", b"5"),
    ]


def test_a_replay_that_gives_another_state_is_reported(tmp_path):
    logged = sample()
    with contextlib.closing(ArchiveWriter(tmp_path, NO_KEYS)) as writer:
        logged.start_span(writer)
        logged.write("SET n 1")
        writer.append(Block(logged.entries[-1:], bytes(16)))
    with pytest.raises(BackupError, match=r"cannot replay the log after .*state hash"):
        found_in(open_backups(str(tmp_path), NO_KEYS))


def test_an_archive_has_the_chunked_effects_of_a_script_as_a_whole_or_not_at_all(tmp_path):
    def chunks(number, value):
        writes = [parsed(f"SET {key} {value}") for key in ("n", "x" * 100, "m")]
        effects = (int(Opcode.SCRIPTED), NO_REPLY, *counted(writes))
        return [[chunk] for chunk in cut_effects(effects, number, 50)]

    abandoned, kept = chunks(7, "lost"), chunks(8, "new")
    whole = (int(Opcode.WHOLE), 8, len(kept))
    backups = archived(tmp_path, ["SET n old"], *abandoned[:-1], *kept, [whole], ["DEL n"])
    assert found_in(backups, b"n", "MGET n m")[1:] == [
        ("a large command", "changed", [b"old", None]),
        ("DEL", "deleted", [b"new", b"new"]),
    ]
