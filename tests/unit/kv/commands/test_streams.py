"""Streams in images, in the count of the dataset, and taken apart."""

from __future__ import annotations

import contextlib
import random

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.collection import PART_BYTES, PART_ELEMENTS, parts_of
from raftkv.kv.store import KvStore
from tests.support.differential.draw import Draw
from tests.support.differential.streams import stream_request
from tests.support.kv.commands import multi, parsed
from tests.support.kv.driver import apply, check_invariants, reload, snapshot_slices


def filled(seed: int, count: int) -> KvStore:
    """Return a store after random commands on streams."""
    store = KvStore()
    draw = Draw(seed, lambda _: "stream")
    for number in range(count):
        words = stream_request(draw)
        with contextlib.suppress(CommandError):
            apply(store, [PARSERS[words[0]](words, Limits())], at_ms=number)
    return store


@pytest.mark.parametrize("seed", range(6))
def test_stream_survives_a_snapshot(seed: int) -> None:
    store = filled(seed, 400)
    check_invariants(store)
    again = reload(store)
    assert snapshot_slices(again) == snapshot_slices(store)
    for line in ("XINFO STREAM a FULL COUNT 0", "XINFO STREAM b FULL COUNT 0", "XPENDING a g"):
        assert again.execute(parsed(line)) == store.execute(parsed(line))


def test_a_large_stream_has_several_parts() -> None:
    store = KvStore()
    apply(store, [parsed("XGROUP CREATE s g 0 MKSTREAM")])
    # In one transaction: the history keeps the stream as it was before each change.
    added = [parsed(f"XADD s {number}-0 f v") for number in range(1, 3000)]
    added.append(parsed("XADD s 9000-0 f " + "v" * PART_BYTES))
    apply(store, [multi(*added)])
    apply(store, [parsed("XREADGROUP GROUP g c STREAMS s >")])
    value = store._keyspace.find(b"s")[0]
    parts = [part for part, _ in parts_of(value)]
    assert len(parts) > 5
    assert all(len(part) <= PART_ELEMENTS for part in parts)
    again = reload(store)
    assert snapshot_slices(again) == snapshot_slices(store)
    check_invariants(again)


@pytest.mark.parametrize(
    "items",
    [[b""], [[]], [["other"]], [[1, 2]], [["pending", 1, 0, b"c", 1, 1]]],
    ids=["bytes", "empty", "unknown", "short", "misplaced"],
)
def test_a_damaged_item_is_refused(items: list[bytes]) -> None:
    with pytest.raises((ValueError, TypeError)):
        Stream.empty().extended(items)


def test_a_stream_without_entries_stays_until_it_is_deleted() -> None:
    store = KvStore()
    apply(store, [parsed("XADD s 1-0 f v"), parsed("XDEL s 1-0")])
    assert store.execute(parsed("EXISTS s")) == 1
    apply(store, [parsed("DEL s")])
    assert store.execute(parsed("EXISTS s")) == 0
    assert store.dataset.used == 0


def test_xack_in_random_order_keeps_the_pending_count_correct() -> None:
    store = KvStore()
    numbers = random.Random(1).sample(range(1, 500), 300)
    apply(store, [parsed("XGROUP CREATE s g 0 MKSTREAM")])
    apply(store, [parsed(f"XADD s {number}-0 f v") for number in range(1, 500)])
    apply(store, [parsed("XREADGROUP GROUP g c STREAMS s >")])
    for number in numbers:
        assert apply(store, [parsed(f"XACK s g {number}-0")]) == [1]
    assert store.execute(parsed("XPENDING s g"))[0] == 499 - 300
    check_invariants(store)
