"""The leader proposes its `maxmemory`, and all nodes then use it."""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.settings import MaxmemoryProposal
from raftkv.types import Configuration
from tests.support.kv.driver import apply


def proposed(bytes_max: int, store: KvStore) -> Command | None:
    return MaxmemoryProposal(bytes_max).take(store, Configuration("", ()), 0)


def test_the_leader_proposes_its_maxmemory_if_the_store_has_another() -> None:
    store = KvStore()
    command = proposed(1000, store)
    assert command == (int(Opcode.LIMIT_DATASET), 1000)
    apply(store, [command])
    assert store.dataset.maxmemory == 1000
    assert proposed(1000, store) is None


def test_a_leader_without_maxmemory_lifts_the_limit_of_an_earlier_leader() -> None:
    store = KvStore()
    assert proposed(0, store) is None
    apply(store, [(int(Opcode.LIMIT_DATASET), 5)])
    command = proposed(0, store)
    assert command is not None
    apply(store, [command])
    assert store.dataset.maxmemory == 0
