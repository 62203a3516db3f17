"""Before cluster version 4, SWAPDB onto expired keys left the history out of order."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state import flushing
from raftkv.kv.state.history import history
from tests.support.kv.collection_commands import names
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, reload, snapshot_bytes, store_at

SWAP, WRITE = command("SWAPDB", 0, 1), command("APPEND", prefix_of(1) + b"name:4", "more")
SWITCH = (int(Opcode.SET_LEVEL), cluster_version.VERSION_4)


def flush(database):
    return (int(Opcode.FLUSH), database)


@pytest.mark.parametrize("chunk_changes", [4, 9])
@pytest.mark.parametrize(
    "commands",
    [
        [SWAP],
        [multi(WRITE, SWAP, command("SWAPDB", 1, 2))],
        [SWAP, SWITCH],
        [SWAP, flush(0)],
        [SWAP, WRITE, command("FLUSHALL")],
        [multi(SWAP, flush(0))],
        [multi(SWAP, *(command("DEL", prefix_of(1) + name) for name in names(9)))],
    ],
)
def test_a_history_out_of_order_is_reloaded_unchanged(commands, chunk_changes, monkeypatch):
    monkeypatch.setattr(history, "CHUNK_CHANGES", chunk_changes)
    monkeypatch.setattr(flushing, "_REMOVED_SINGLY_MAX", 0)
    monkeypatch.setattr("raftkv.kv.store.EXPIRE_SLICE_KEYS", -len(commands))
    store = store_at(cluster_version.VERSION_3)
    for database, options in ((0, ()), (1, ("PX", 5)), (2, ("PX", 5))):
        sets = [command("SET", prefix_of(database) + name, "v", *options) for name in names(9)]
        apply(store, sets)
    apply(store, [command("SET", prefix_of(1) + b"lasting", "v")])
    apply(store, commands, at_ms=10)
    monkeypatch.undo()
    for _ in range(2):
        restarted = reload(store)
        assert snapshot_bytes(restarted) == snapshot_bytes(store)
        for one in (store, restarted):
            apply(one, [WRITE] * 5 + [(int(Opcode.HISTORY),)], at_ms=10)
        assert restarted.state_hash == store.state_hash
