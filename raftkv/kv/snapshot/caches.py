"""The snapshot piece with the cache rules, which exists if the cluster has ever had one."""

from __future__ import annotations

from typing import Final

import msgspec

from raftkv.kv.state.system.caches import CacheRules, Caches, checked_rule, name_of

_Piece = tuple[bool, int, list[tuple[int, bytes, int, int]]]
_DECODER: Final = msgspec.msgpack.Decoder(_Piece)


def piece_of_caches(caches: Caches) -> _Piece:
    rows = [(*rule, caches.evicted.get(name_of(rule), 0)) for rule in caches.rules]
    return caches.is_full, caches.evicted_total, rows


def decode_caches(body: memoryview) -> Caches:
    """Raises `ValueError` or `msgspec.DecodeError` if the piece is invalid."""
    is_full, total, rows = _DECODER.decode(body)
    counts = {checked_rule(*row[:3]): row[3] for row in rows}
    evicted = {name_of(rule): count for rule, count in counts.items()}
    caches = Caches(is_full=is_full, evicted=evicted, evicted_total=total)
    return caches.with_rules(CacheRules(counts))
