"""The reserve is never smaller than the snapshot it is kept for."""

from __future__ import annotations

import random

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.log.disk_reserve import INTERVAL_MS, ReserveSize
from tests.support.kv.driver import apply

LIMITS = Limits(wal_segment_bytes=1 << 20)
EMPTY_BYTES = ReserveSize(LIMITS).wanted_bytes(KvStore(), 0)


def test_reserve_fits_a_snapshot_of_incompressible_data() -> None:
    chance = random.Random(5)
    store = KvStore()
    for size in (0, 1, 30, 300, 5000):
        commands = []
        for number in range(300):
            key = b"%d:%d:" % (size, number)
            commands += [
                (int(Opcode.SET), key, chance.randbytes(size)),
                (int(Opcode.HSET), key + b"h", 0, chance.randbytes(size), chance.randbytes(3)),
                (int(Opcode.SADD), key + b"s", *(chance.randbytes(4) for _ in range(9))),
                (int(Opcode.LIST_PUSH), key + b"l", 1, 0, *(b"" for _ in range(20))),
                # Once more, for the history.
                (int(Opcode.SET), key, b""),
            ]
        apply(store, commands)
        state_snapshot = sum(map(len, store.start_snapshot().slices()))
        assert (
            state_snapshot <= ReserveSize(LIMITS).wanted_bytes(store, 0) - EMPTY_BYTES + 64 * 1024
        )


def test_reserve_size_is_capped_and_checked_periodically() -> None:
    size = ReserveSize(Limits(disk_reserve_bytes_max=1000))
    assert size.due(0)
    assert size.wanted_bytes(KvStore(), 0) == 1000
    assert not size.due(INTERVAL_MS - 1)
    size.go_on(5)
    assert size.due(INTERVAL_MS - 1)
