"""Backups and log archives of format 1, as `tests.tools.golden.write_backups` wrote them."""

from __future__ import annotations

import pytest

from raftkv.backup.archive import read_manifest
from raftkv.backup.clock_steps import timeline_of
from raftkv.backup.offline.replay import check_state, replay
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.backup.verification import verify_history
from tests.support.backups import CLUSTER_ID, KEY, START_MS, sample_keys
from tests.support.kv.commands import parsed
from tests.support.repo import GOLDEN

FILES = GOLDEN / "backup-v1"
each_form = pytest.mark.parametrize("name", ["plain", "encrypted"])


@each_form
def test_a_backup_opens(name):
    (backup,) = open_backups(str(FILES / f"{name}.backup"), sample_keys())
    header = backup.header
    assert header.key_id == (KEY.id.hex() if name == "encrypted" else "plain")
    assert (header.cluster_id, header.origin.node) == (CLUSTER_ID, "n1")
    assert (header.meta.index, header.meta.revision, header.time_ms) == (3, 5, START_MS + 3000)
    store = backup.load()
    assert store.execute(parsed("LRANGE queue 0 -1")) == [b"a", b"b", b"c"]
    assert store.execute(parsed("TTL soon")) == 3599
    assert not list(backup.blocks())


@each_form
def test_an_archive_replays_to_the_recorded_state_hashes(name):
    found = []
    for backup in open_backups(str(FILES / name), sample_keys()):
        store = backup.load()
        for entries, state_hash in backup.blocks():
            replay(store, entries)
            check_state(store, state_hash)
        assert (store.revision, store.log_time_ms) == (backup.until_revision, backup.until_ms)
        values = store.execute(parsed("MGET a b missed"))
        found.append((backup.header.meta.index, store.applied_index, values))
    assert found == [(3, 7, [None, b"2", None]), (9, 10, [None, None, b"2"])]


def test_an_archive_with_steps_of_the_clock_opens():
    directory, hour_ms = GOLDEN / "archive-stepped", 3_600_000
    history = open_backups(str(directory), sample_keys())
    assert timeline_of(history).steps == [
        (START_MS + 4000, 0, -hour_ms), (START_MS + 5000, -hour_ms, -2 * hour_ms),
    ]  # fmt: skip
    until_ms = read_manifest(directory, sample_keys()).spans[-1].until_wall_ms
    assert until_ms == state_at(history).wall_ms == START_MS + 5000 - 2 * hour_ms


def test_an_archive_with_retention_and_two_histories_opens():
    directory, found = GOLDEN / "archive-0.4.0", []
    manifest = read_manifest(directory, sample_keys())
    assert (manifest.kept_from, manifest.spans[0].newest_base) == (4, 8)
    for number in (1, 2):
        history = open_backups(str(directory), sample_keys(), number)
        verdict = verify_history(history, replays=True)
        assert (verdict.problems, history.deleted) == ([], [])
        found.append((verdict.runs[0].range[:2], state_at(history).store.find(b"n")[0]))
    assert found == [((3, 8), b"11111111"), ((8, 9), b"1110111111")]
