"""Proposes evictions on the leader; if they cannot make room, stops writes above `maxmemory`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.entries import MODIFY_REVISION
from raftkv.kv.state.memory.memory_accounting import UNLIMITED
from raftkv.kv.store import KvStore
from raftkv.replica.caches.index import CacheIndex, LruOrder
from raftkv.seams import Completion, Failure

# Limits of one EVICT: its keys, and the bytes of their names.
VICTIMS_MAX: Final = 512
_NAMES_BYTES_MAX: Final = 64 * 1024
# Limit: victims in flight, besides one for each key that is written to a cache.
_IN_FLIGHT_MAX: Final = 4 * VICTIMS_MAX
# So many more above `maxmemory`, where writes may be waiting for them.
_IN_FLIGHT_URGENT: Final = 12 * VICTIMS_MAX
# A full cache is reduced by a hundredth, up to this much, so that few writes need an EVICT.
_SLACK_BYTES_MAX: Final = 1024 * 1024
# The pause after a proposal has failed, as it does while the disk is full.
_RETRY_MS: Final = 100


def share_room(
    sizes: Mapping[bytes, int], used: Mapping[bytes, int], room: int
) -> dict[bytes, int]:
    """Return what each cache may hold if all together have `room` bytes.

    They share it in proportion to their sizes, and what one does not use goes to the others.
    """
    budgets, weight = {}, sum(sizes.values())
    for cache in sorted(sizes, key=lambda cache: used[cache] / sizes[cache]):
        budgets[cache] = min(sizes[cache], max(0, room) * sizes[cache] // weight)
        room -= min(used[cache], budgets[cache])
        weight -= sizes[cache]
    return budgets


class _Proposal:
    """An EVICT of `keys`, which have `size` bytes, or a CACHE_FULL; it receives the outcome."""

    def __init__(self, keys: list[bytes], size: int) -> None:
        self.keys = keys
        self.size = size
        self.outcome: object = None

    def resolve(self, results: Sequence[object]) -> None:
        self.outcome = results[0]

    def fail(self, failure: Failure) -> None:
        self.outcome = failure


class Evictor:
    """Keeps each cache within its size, and all data within `maxmemory`, for one leader's term.

    Attributes:
        other_bytes: Size of the keys that cannot be evicted; None until the first scan has ended.
        stale_count: Evictions of which a victim survived; the owner resets it.
    """

    def __init__(
        self,
        store: KvStore,
        index: CacheIndex,
        propose: Callable[[Sequence[Command], Completion], None],
    ) -> None:
        self.index = index
        self.other_bytes: int | None = None
        self.stale_count = 0
        self._store = store
        self._propose = propose
        self._in_flight: list[_Proposal] = []
        self._retry_ms = 0

    def turn(self, now_ms: int) -> bool:
        """Propose what is due; return whether more work is ready."""
        store, index = self._store, self.index
        victims_max, written = _IN_FLIGHT_MAX, index.catch_up()
        used_bytes = store.dataset.used
        if self._in_flight:
            self._collect_outcomes(now_ms)
            for proposal in self._in_flight:
                victims_max -= len(proposal.keys)
                used_bytes -= proposal.size
        used = {cache: order.used_bytes for cache, order in index.orders.items()}
        other_bytes = max(0, used_bytes - sum(used.values()))
        caches, maxmemory = store.caches, store.dataset.limit or UNLIMITED
        if not index.is_scanning:
            self.other_bytes, index.room_bytes = other_bytes, max(0, maxmemory - other_bytes)
        if now_ms < self._retry_ms:
            return index.is_scanning
        if not index.is_scanning and (other_bytes > maxmemory) != caches.is_full:
            self._propose_full(is_full=not caches.is_full)
        budgets = caches.rules.sizes
        if used_bytes > maxmemory:
            budgets = share_room(budgets, used, maxmemory - other_bytes)
            victims_max += _IN_FLIGHT_URGENT
        victims_max = max(0, victims_max) + written
        for cache, budget in budgets.items():
            if used[cache] > budget:
                order, target = index.orders[cache], budget - min(budget // 100, _SLACK_BYTES_MAX)
                while order.used_bytes > target and victims_max > 0:
                    victims_max -= self._evict(order, target, min(victims_max, VICTIMS_MAX))
        return index.is_scanning or (victims_max <= 0 and not self._in_flight)

    def _collect_outcomes(self, now_ms: int) -> None:
        for proposal in self._in_flight:
            if proposal.outcome not in (None, len(proposal.keys)):
                # The victims that survived must be counted again.
                survivors = self.index.count(dict.fromkeys(proposal.keys))
                if survivors > 0 and isinstance(proposal.outcome, int):
                    self.stale_count += 1
            if isinstance(proposal.outcome, Failure):
                self._retry_ms = now_ms + _RETRY_MS
        self._in_flight = [one for one in self._in_flight if one.outcome is None]

    def _propose_full(self, *, is_full: bool) -> None:
        # Victims in flight may survive, which makes the other keys seem smaller than they are.
        if all(is_full and proposal.keys for proposal in self._in_flight):
            self._submit((int(Opcode.CACHE_FULL), int(is_full)), _Proposal([], 0))

    def _evict(self, order: LruOrder, target: int, count_max: int) -> int:
        """Propose one EVICT that takes a cache towards `target`; return the keys examined."""
        held, keys = self._store.held, []
        operands: list[bytes | int] = []
        examined = size = names_bytes = 0
        while order.used_bytes > target and examined < count_max and names_bytes < _NAMES_BYTES_MAX:
            before, key = order.used_bytes, order.pop_oldest()
            examined += 1
            # A flush may have removed it.
            if (entry := held(key)) is not None:
                keys.append(key)
                operands += key, entry[MODIFY_REVISION]
                size += before - order.used_bytes
                names_bytes += len(key)
        if keys:
            self._submit((int(Opcode.EVICT), *operands), _Proposal(keys, size))
        return examined

    def _submit(self, command: Command, proposal: _Proposal) -> None:
        self._in_flight.append(proposal)
        self._propose((command,), proposal)
