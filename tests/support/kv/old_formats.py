"""Converts a snapshot to the format of an earlier release, for comparisons with golden files."""

from __future__ import annotations

from msgspec import msgpack

from raftkv.kv.snapshot.writer import (
    FORMAT_VERSION,
    PIECE_END,
    PIECE_HEADER,
    PIECE_KEYS,
    PIECE_META,
    PIECE_SESSIONS,
    PIECE_SETTINGS,
)
from raftkv.kv.store import KvStore

_LATER_FIELDS = {1: ("history", "dataset_bytes", "dataset_bytes_max", "level"), 2: ("level",)}


def released_bytes(store: KvStore) -> bytes:
    """Return the snapshot that the first release of the store's cluster version would write."""
    data, version = b"".join(store.start_snapshot().slices()), store.cluster_version
    if version >= FORMAT_VERSION:
        return data
    pieces, end = [], 0
    while end < len(data):
        size, kind = PIECE_HEADER.unpack_from(data, end)
        end += PIECE_HEADER.size + size
        if version > 1 or kind in (PIECE_META, PIECE_KEYS, PIECE_END):
            body = _converted(kind, data[end - size : end], version)
            pieces += (PIECE_HEADER.pack(len(body), kind), body)
    return b"".join(pieces)


def _converted(kind: int, body: bytes, version: int) -> bytes:
    if kind == PIECE_META:
        meta, later = msgpack.decode(body) | {"format": version}, _LATER_FIELDS.get(version, ())
        return msgpack.encode({name: one for name, one in meta.items() if name not in later})
    if kind == PIECE_SESSIONS and version < 4:
        last_id, parts = msgpack.decode(body)
        return msgpack.encode((last_id, [(*head, answers) for *head, _owner, answers in parts]))
    if kind == PIECE_SETTINGS:
        return msgpack.encode([row for *row, _baseline in msgpack.decode(body)])
    return body
