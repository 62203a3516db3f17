"""Chooses the documents that FT.DROPINDEX DD deletes. Only the leader does so."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.system.indexes import Definition
from raftkv.kv.store import KvStore
from raftkv.search.documents import InvalidDocumentError, extract, fields_of

# Limits: the keys of one command.
_KEYS_MAX: Final = 1024
_BYTES_MAX: Final = 128 * 1024


def deletions(
    store: KvStore, name: bytes, definition: Definition, is_indexed: Callable[[bytes, Entry], bool]
) -> Iterator[int | Command]:
    """Yield costs, and commands that must be applied in order; the last one drops the index.

    This reads the store, so it also works for an index that could not be built. `is_indexed` only
    saves the validation of a document.
    """
    schema, head = definition.schema, (int(Opcode.FT_DELETE), name, definition.dropped_at)
    chosen: list[bytes] = []
    size = 0
    for number in range(BUCKET_COUNT):
        keys = store.keys_of_bucket(number)
        yield 1 + len(keys) // 4
        for key in filter(schema.covers, keys):
            yield 4
            entry = store.held(key)
            if entry is None or (fields := fields_of(schema, entry, store.log_time_ms)) is None:
                continue
            if not is_indexed(key, entry):
                try:
                    yield from extract(schema, fields)
                except InvalidDocumentError:
                    continue
            chosen.append(key)
            size += len(key)
            if len(chosen) >= _KEYS_MAX or size >= _BYTES_MAX:
                yield (*head, 0, *chosen)
                chosen, size = [], 0
    yield (*head, 1, *chosen)
