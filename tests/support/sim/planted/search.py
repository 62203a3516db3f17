"""Planted bugs that make an index differ from the store."""

from __future__ import annotations

from raftkv.kv.store import KvStore
from raftkv.search.engine import SearchEngine
from raftkv.search.indexer import Indexer
from tests.support.sim.mix import FIRST_SEARCH_SEED
from tests.support.sim.planted.registry import mutant, patched

_CATCH_UP = Indexer._catch_up
_DISTRIBUTE = SearchEngine._distribute


def _serve_first(indexer: Indexer, index):
    """Answer the waiting searches, and only then index the changes."""
    if indexer.is_built:
        yield from indexer._serve(index)
    yield from _CATCH_UP(indexer, index)


def _only_existing(engine: SearchEngine, store: KvStore, keys: list[bytes]) -> None:
    _DISTRIBUTE(engine, store, [*filter(store.held, keys)])


@mutant("index stale", "an index catches up before a search", FIRST_SEARCH_SEED)
def _stale():
    return patched(Indexer, _catch_up=_serve_first)


@mutant("index keeps deleted", "a deleted key leaves every index", FIRST_SEARCH_SEED)
def _keeps_deleted():
    return patched(SearchEngine, _distribute=_only_existing)
