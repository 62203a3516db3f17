"""Reads the keys of snapshot data without building a store: one value is in memory at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.snapshot.writer import (
    PIECE_CACHES,
    PIECE_INDEX,
    PIECE_KEYS,
    PIECE_LEASES,
    PIECE_META,
    PIECE_SCRIPTS,
    TYPE_STRING,
)
from raftkv.kv.state.entries import Bucket, Entry
from raftkv.kv.state.system.caches import Caches
from raftkv.kv.state.system.indexes import Definitions
from raftkv.kv.state.system.script_cache import ScriptCache


class KeyReader(SnapshotLoader):
    """One pass over a snapshot.

    Attributes:
        leased: The keys of all leases. Like `scripts`, they follow the keys in the snapshot.
    """

    __slots__ = ("_found", "_is_wanted", "leased")

    def __init__(self, is_wanted: Callable[[bytes], object]) -> None:
        """Prepare to read the keys whose stored names `is_wanted` accepts."""
        super().__init__()
        self._is_wanted = is_wanted
        self._found: Bucket = {}
        self.leased: set[bytes] = set()

    @property
    def scripts(self) -> ScriptCache:
        return self._keyspace.system.scripts

    @property
    def caches(self) -> Caches:
        return self._keyspace.system.caches

    @property
    def indexes(self) -> Definitions:
        return self._keyspace.system.indexes

    def entries(self, data: Iterable[bytes]) -> Iterator[tuple[bytes, Entry]]:
        """Yield the wanted keys, expired or not. Raises like `feed`."""
        for piece in data:
            self.feed(piece)
            yield from self._found.items()
            self._found.clear()
        self._expect_whole()

    def _take(self, kind: int, body: memoryview) -> None:
        if kind in (PIECE_META, PIECE_KEYS, PIECE_LEASES, PIECE_SCRIPTS, PIECE_CACHES, PIECE_INDEX):
            super()._take(kind, body)

    def _take_keys(self, body: memoryview) -> None:
        sections = msgspec.msgpack.decode(body, type=list[tuple[int, int, dict[bytes, Any]]])
        for number, type_code, content in sections:
            for key in filter(self._is_wanted, content):
                if type_code == TYPE_STRING:
                    self._found[key] = tuple(content[key])
                elif type_code in COLLECTIONS:
                    self._expect_whole()
                    (size, part), *rest = content[key]
                    self._unfinished = (number, type_code, key, size, (None, *rest))
                    self._add_part(COLLECTIONS[type_code].empty(), part)
                elif self._unfinished:
                    self._continue_collection(number, {key: content[key]})
                else:
                    raise ProtocolError(f"unknown or misplaced type {type_code} in snapshot")

    def _take_section(self, _number: int, entries: Bucket) -> None:
        self._found.update(entries)

    def _take_leases(self, body: memoryview) -> None:
        for *_, keys in msgspec.msgpack.decode(body):
            self.leased.update(keys)
