"""Incremental work on a large store, as generators that yield after each slice."""

from __future__ import annotations

import random
from collections.abc import Iterator

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply

KEYS = 1_000_000


def scan_pages(store: KvStore, count: int) -> Iterator[None]:
    cursor = 0
    while True:
        page = store.execute((int(Opcode.SCAN), cursor, b"*7*", count, None))
        assert isinstance(page, list)
        cursor = int(page[0])
        yield
        if not cursor:
            return


def batches_of_sets(store: KvStore, batches: int) -> Iterator[None]:
    chooser = random.Random(1)
    for _ in range(batches):
        apply(store, [(1, b"key:%012d" % chooser.randrange(KEYS), b"y" * 50) for _ in range(100)])
        yield


def frees(store: KvStore) -> Iterator[None]:
    while store.free_slice():
        yield
