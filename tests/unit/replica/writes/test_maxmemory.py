"""The leader proposes its `maxmemory`, and all nodes then use it."""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.settings import MaxmemoryProposal
from raftkv.types import Configuration
from tests.support.kv.driver import apply


def proposed(bytes_max: int, store: KvStore) -> Command | None:
    return MaxmemoryProposal(bytes_max).take(store, Configuration("", ()), 0)


def test_it_is_proposed_where_another_one_is_in_force() -> None:
    store = KvStore()
    command = proposed(1000, store)
    assert command == (int(Opcode.LIMIT_DATASET), 1000)
    apply(store, [command])
    assert store.dataset_bytes_max == 1000
    assert proposed(1000, store) is None


def test_without_a_setting_a_limit_of_another_leader_is_taken_back() -> None:
    store = KvStore()
    assert proposed(0, store) is None
    apply(store, [(int(Opcode.LIMIT_DATASET), 5)])
    command = proposed(0, store)
    assert command is not None
    apply(store, [command])
    assert store.dataset_bytes_max == 0
