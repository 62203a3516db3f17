"""The golden logs of rules that a later cluster version changed; see `write_old_rules`."""

from __future__ import annotations

import lzma
from functools import cache

import msgspec

from raftkv.kv.store import KvStore
from tests.support.repo import GOLDEN_KV

# The payload of each entry, and the state hash that a release computed after it.
Entries = list[tuple[bytes, bytes]]


@cache
def logs_by_rule() -> dict[str, dict[str, Entries]]:
    """Return the logs of each rule, by `VERSION/VARIANT`."""
    packed = lzma.decompress((GOLDEN_KV / "old-rules-8.bin").read_bytes())
    rules: dict[str, dict[str, Entries]] = {}
    for title, entries in msgspec.msgpack.decode(packed, type=dict[str, Entries]).items():
        rule, _, variant = title.partition("/")
        rules.setdefault(rule, {})[variant] = entries
    return rules


def first_difference(store: KvStore, entries: Entries) -> int | None:
    """Apply the entries that the store lacks; return the first index with another state hash."""
    for payload, state_hash in entries[store.applied_index :]:
        store.apply(store.applied_index + 1, payload)
        if store.state_hash != state_hash:
            return store.applied_index
    return None
