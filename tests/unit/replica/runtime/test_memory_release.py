"""Memory is released once, after the store has shrunk and lazy free has finished."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.runtime.memory_release import SHRUNK_BYTES_MIN, MemoryRelease
from tests.support.kv.driver import apply


def events_of_a_flush(size: int, *, keeps: int = 0, is_viewed: bool = False) -> list[str]:
    store = KvStore()
    events: list[str] = []
    release = MemoryRelease(lambda: events.append("shrunk"), lambda: events.append("freed"))
    apply(store, [(int(Opcode.SET), b"k", bytes(size))])
    release.check(store)
    snapshot = store.start_snapshot()
    if not is_viewed:
        snapshot.close()
    apply(store, [(int(Opcode.FLUSH),), (int(Opcode.SET), b"k", bytes(keeps))])
    for _ in range(20):
        release.check(store)
    return events


def test_a_flush_is_reported_once_and_again_when_it_is_freed() -> None:
    assert events_of_a_flush(SHRUNK_BYTES_MIN + 1000) == ["shrunk", "freed"]
    assert events_of_a_flush(SHRUNK_BYTES_MIN + 1000, is_viewed=True) == ["shrunk"]


@pytest.mark.slow
def test_a_small_loss_or_a_small_share_is_ignored() -> None:
    assert not events_of_a_flush(SHRUNK_BYTES_MIN // 2)
    assert not events_of_a_flush(3 * SHRUNK_BYTES_MIN, keeps=SHRUNK_BYTES_MIN * 7 // 4)
