"""A node's part in eviction: the leader evicts, and the others tell it which keys they read."""

from __future__ import annotations

from typing import Final

from raftkv.kv.state.local.cache_reads import CacheReads
from raftkv.kv.state.system.caches import CacheRules, name_of
from raftkv.kv.store import KvStore
from raftkv.replica.caches import frames
from raftkv.replica.caches.evictor import Evictor
from raftkv.replica.caches.index import CacheIndex
from raftkv.replica.context import ReplicaContext
from raftkv.replica.writes.write_path import WritePath
from raftkv.types import CacheStatus, NodeId
from raftkv.types.peer_frames import PEER_CACHES

READ_KEYS_INTERVAL_MS: Final = 50
USAGE_INTERVAL_MS: Final = 500
# Limit: names in one frame, so that they cannot crowd out the log on a slow link.
_READ_KEYS_BYTES_MAX: Final = 128 * 1024
# Writes are paused after so many stale evictions: at most this often, and for at most this long.
_STALE_COUNT_MAX: Final = 3
_PAUSE_INTERVAL_MS: Final = 500
_PAUSE_MS_MAX: Final = 1000


class CacheEviction:
    """Owns all that a node knows about caches besides the replicated state.

    Attributes:
        is_active: `turn` has work even if no entry was applied.
    """

    def __init__(self, context: ReplicaContext, writes: WritePath) -> None:
        self.is_active = True
        self._context = context
        self._core = context.core
        self._writes = writes
        self._store: KvStore | None = None
        self._rules = CacheRules()
        self._reads = CacheReads()
        self._evictor: Evictor | None = None
        self._garbage: list[dict[bytes, int]] = []
        self._usage = frames.Usage(0, {})
        self._send_ms = self._pause_ms = 0

    def turn(self, now_ms: int) -> None:
        """Call after each turn that changed the store, and after every turn while `is_active`."""
        store = self._context.store
        if store is not self._store or store.caches.rules is not self._rules:
            self._follow(store)
        elif not self.is_active:
            return
        if self._rules.sizes and self._core.has_own_noop:
            self._lead(store, now_ms)
        else:
            self._stop_leading()
            if self._reads.names and now_ms >= self._send_ms:
                self._send_ms = now_ms + READ_KEYS_INTERVAL_MS
                self._send_read_keys()
        if self._garbage:
            self._garbage.pop()
        self._writes.headroom.turn(store, now_ms)
        self.is_active = bool(self._rules.sizes or self._garbage)

    def _follow(self, store: KvStore) -> None:
        if store is not self._store:
            self._stop_leading()
        self._store, self._rules, self._send_ms = store, store.caches.rules, 0
        self._reads.set_rules(self._rules)
        store.note_reads_in(self._reads if self._rules.sizes else None)

    def _lead(self, store: KvStore, now_ms: int) -> None:
        context = self._context
        if self._evictor is None:
            self._evictor = Evictor(store, CacheIndex(store, self._garbage), self._writes.propose)
        if self._reads.names:
            self._evictor.index.touch(self._reads.take_names())
        if not self._pauses_writes(self._evictor, now_ms) and self._evictor.turn(now_ms):
            context.wake()
        if now_ms >= self._send_ms:
            self._send_ms = now_ms + USAGE_INTERVAL_MS
            self._usage = self._current_usage()
            body = frames.encode(self._usage)
            for member in self._core.configuration.members:
                if member.id != context.config.node.id:
                    context.network.send(member.id, PEER_CACHES, body)

    def _pauses_writes(self, evictor: Evictor, now_ms: int) -> bool:
        """Hold new writes back until the log is applied, if victims keep surviving.

        A key that always has a write in flight can only be evicted at such a moment.
        """
        queue = self._writes.headroom
        if queue.is_paused:
            is_applied = self._core.log.last_index == self._context.store.applied_index
            if (is_applied and not self._writes.batches.has_new) or now_ms >= self._pause_ms:
                queue.is_paused, self._pause_ms = False, now_ms + _PAUSE_INTERVAL_MS
        elif evictor.stale_count >= _STALE_COUNT_MAX and now_ms >= self._pause_ms:
            evictor.stale_count = 0
            queue.is_paused, self._pause_ms = True, now_ms + _PAUSE_MS_MAX
            self._context.wake()
        return queue.is_paused

    def _stop_leading(self) -> None:
        if self._evictor is not None:
            self._evictor.index.close()
            self._evictor = None
            self._writes.headroom.is_paused = False

    def _send_read_keys(self) -> None:
        keys, leader = [*self._reads.take_names()], self._core.serving_leader_id
        while sum(map(len, keys)) > _READ_KEYS_BYTES_MAX:
            del keys[::4]
        if leader is not None and not self._core.is_leader:
            self._context.network.send(leader, PEER_CACHES, frames.encode(frames.ReadKeys(keys)))

    def receive(self, node: NodeId, body: bytes) -> None:
        """Handle a frame from a member; raises `ProtocolError` if it is invalid."""
        frame = frames.decode(body)
        if isinstance(frame, frames.Usage):
            if node == self._core.leader_id:
                self._usage = frame
        elif self._evictor is not None:
            self._evictor.index.touch(frame.keys)

    # ------------------------------------------------------------------ status

    def _current_usage(self) -> frames.Usage:
        """Return this leader's figures once it has them; otherwise the last known ones."""
        evictor = self._evictor
        if evictor is None or evictor.other_bytes is None:
            return self._usage
        orders = evictor.index.orders
        sizes = {cache: (order.used_bytes, len(order)) for cache, order in orders.items()}
        return frames.Usage(evictor.other_bytes, sizes)

    def evictable_bytes(self) -> int:
        """Return the part of this node's dataset that is in caches, as far as it knows."""
        store = self._context.store
        if not store.caches.headroom_bytes:
            return 0
        return max(0, store.dataset.used - self._current_usage().other_bytes)

    def statuses(self) -> tuple[CacheStatus, ...]:
        """Return each rule with its figures."""
        caches, usage = self._context.store.caches, self._current_usage().caches
        statuses = []
        for rule in caches.rules:
            name = name_of(rule)
            used_bytes, keys = usage.get(name, (0, 0))
            status = CacheStatus(
                **rule._asdict(),
                used_bytes=used_bytes,
                keys=keys,
                hits=self._reads.hits.get(name, 0),
                misses=self._reads.misses.get(name, 0),
                evicted_keys=caches.evicted.get(name, 0),
            )
            statuses.append(status)
        return tuple(statuses)
