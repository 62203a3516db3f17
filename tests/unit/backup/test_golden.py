"""Backups and log archives of format 1, as `tests.tools.golden.write_backups` wrote them."""

from __future__ import annotations

import pytest

from raftkv.backup.source import open_backups
from raftkv.replica.offline.replay import check_state, replay
from tests.support.backups import CLUSTER_ID, KEY, START_MS, command_of, sample_keys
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
    assert store.execute(command_of("LRANGE queue 0 -1")) == [b"a", b"b", b"c"]
    assert store.execute(command_of("TTL soon")) == 3599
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
        values = store.execute(command_of("MGET a b missed"))
        found.append((backup.header.meta.index, store.applied_index, values))
    assert found == [(3, 7, [None, b"2", None]), (9, 10, [None, None, b"2"])]
