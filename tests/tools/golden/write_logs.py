"""Writes a simulated log with its state hashes, for later versions to replay.

Results are part of the log format: a node that computes another result for an old entry gets
another state hash than its peers, and stops. So each release records a log from its own simulator.
Run it in a checkout of the release, with that release's dependencies:

    PYTHONPATH=. python write_logs.py log.bin 1 2 3

File format: a zlib-compressed MessagePack array with, for each seed, `[[payload or nil, state
hash], ...]` and the hash of the final snapshot.
"""

import sys
import zlib
from pathlib import Path

import msgspec

from raftkv.kv.store import KvStore
from tests.support.sim.run import run_seed

ENTRIES_MAX = 700


def record(seed):
    """Return what the nodes of one simulated cluster applied, in the order of the log."""
    entries = {}
    apply, skip = KvStore.apply, KvStore.skip

    def applied(store, index, payload, commands=None):
        results = apply(store, index, payload, commands)
        entries[index] = bytes(payload)
        return results

    def skipped(store, index):
        skip(store, index)
        entries[index] = None

    KvStore.apply, KvStore.skip = applied, skipped
    try:
        run_seed(seed)
    finally:
        KvStore.apply, KvStore.skip = apply, skip
    return [entries[index] for index in sorted(entries)][:ENTRIES_MAX]


def replay(payloads):
    """Return each entry with the state hash after it, and the hash of the final snapshot."""
    store = KvStore()
    entries = []
    for index, payload in enumerate(payloads, 1):
        if payload is None:
            store.skip(index)
        else:
            store.apply(index, payload)
        entries.append((payload, store.state_hash))
    image = store.start_snapshot()
    for _ in image.slices():
        pass
    return entries, image.image_hash


if __name__ == "__main__":
    logs = [replay(record(int(seed))) for seed in sys.argv[2:]]
    Path(sys.argv[1]).write_bytes(zlib.compress(msgspec.msgpack.encode(logs), 9))
