"""Keeps the dataset within the memory of the leader and of a quorum.

Each data node measures its own capacity, and tells its peers. The leader finds the largest dataset
that both it and a quorum can hold, and logs that size as the cluster's capacity. The logged
capacity acts like `maxmemory`. The same entry holds the ceiling, which no command may pass.

Nodes refuse a command only by these logged numbers, and never by their own measurements. So all
nodes get the same result for each command. While the dataset is far from every node's capacity,
nothing is sent or logged. ADR 85 has the alternatives.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.memory.entry_memory import OVERSHOOT_BYTES_MAX
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, headroom_above
from raftkv.kv.store import KvStore
from raftkv.replica.cluster.fitness import RECOVERED_MS
from raftkv.replica.context import ReplicaContext
from raftkv.replica.memory.capacity import (
    CAPACITY_BYTES_MIN,
    CapacityEstimate,
    Gauge,
    ceiling_above,
    decode_capacity,
    encode_capacity,
    reserve_of,
)
from raftkv.replica.memory.index_memory import IndexMemory
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.replica.writes.write_path import WritePath
from raftkv.types import Configuration, Member, NodeId, size_text
from raftkv.types.peer_frames import PEER_MEMORY

# A node with this much room is far from its capacity: clients cannot fill the room before the next
# measurement has reached the log.
_FAR_BYTES: Final = 512 * 1024 * 1024
# The pause between measurements while the dataset is near the capacity, and while it is far.
_NEAR_INTERVAL_MS: Final = 20
_FAR_INTERVAL_MS: Final = 200
_MEASUREMENTS_PER_REREAD: Final = 10
# A steep drop of the capacity is often caused by a buffer or a snapshot, and passes. So writes wait
# this long before the leader logs the drop, which would evict cache keys.
_SPIKE_MS: Final = 500
# A smaller change of a capacity is neither sent nor logged.
_STEP_BYTES_MIN: Final = 1024 * 1024


class DatasetLimit(LeaderProposal):
    """Measures this node, and on the leader proposes the cluster's capacity.

    Attributes:
        estimate: This node's capacity.
        shortage: The reason why this node is short of memory, or empty. Cache keys that would
            be evicted do not count.
    """

    gap_ms = _NEAR_INTERVAL_MS

    def __init__(self, context: ReplicaContext, writes: WritePath, indexes: IndexMemory) -> None:
        super().__init__()
        self._gauge: Gauge | None = None
        self._reclaim: Callable[[], None] | None = None
        self.estimate = CapacityEstimate()
        self.shortage = ""
        self._context = context
        self._core = context.core
        self._writes = writes
        self._indexes = indexes
        self._is_enabled = context.config.limits.memory_guard
        # The capacity of this node, the capacities of the peers, and what each peer was told.
        # Each is 0 or absent while the dataset is far from it.
        self._own = 0
        self._peers: dict[NodeId, int] = {}
        self._told: dict[NodeId, int] = {}
        self._measure_ms = self._calm_ms = self._measurements = self._kept_bytes = 0
        # The last term in which this node was an unfit leader, and until when it remembers that.
        self._unfit_term = self._unfit_until_ms = 0

    def watch(self, gauge: Gauge, reclaim: Callable[[], None]) -> None:
        """Start measuring. Before this call, the node counts as having no limit.

        `reclaim` recovers the allocator's free memory, and is called before a shortage begins.
        """
        if self._is_enabled and not self._core.is_witness:
            self._gauge, self._reclaim = gauge, reclaim
            self._indexes.may_load = False

    def note_loaded(self, store: KvStore) -> None:
        """Record that two stores fit, before `store` replaces the current store and frees it."""
        if (gauge := self._gauge) is not None:
            held = _held_bytes(store) + _held_bytes(self._context.store)
            self.estimate.update(gauge(False), store.dataset.used, held, self._indexes.measure())

    @property
    def is_tight(self) -> bool:
        """Whether the dataset, with its caches, is near this node's capacity."""
        return _is_near(
            self.estimate.capacity, self._context.store.dataset.used + CAPACITY_BYTES_MIN
        )

    def note_free_heap(self, free_bytes: int) -> None:
        """Learn how much of the process's mapped memory its allocator has free."""
        if (gauge := self._gauge) is not None:
            indexes = self._indexes.measure()
            held = _held_bytes(self._context.store) + indexes.built + indexes.building
            self.estimate.note_free_heap(gauge(False), held, free_bytes)

    def linked(self, node: NodeId) -> None:
        """Start afresh with a peer, which may have restarted."""
        self._told[node] = self._peers[node] = 0

    def lost(self, node: NodeId) -> None:
        self._told.pop(node, None)
        self._peers.pop(node, None)

    def receive(self, node: NodeId, body: bytes) -> None:
        """Handle a frame from a member; raises `ProtocolError` if it is invalid."""
        self._peers[node] = decode_capacity(body)

    def is_due(self, now_ms: int) -> bool:
        """Whether to call `measure`."""
        return self._gauge is not None and (now_ms >= self._measure_ms or self._indexes.is_awaited)

    def measure(self, now_ms: int, evictable_bytes: int) -> None:
        """Update this node's capacity, and tell the peers if it has changed."""
        context, store = self._context, self._context.store
        gauge, reclaim = self._gauge, self._reclaim
        assert gauge is not None
        assert reclaim is not None
        dataset = store.dataset.used
        self._kept_bytes = dataset - evictable_bytes
        readings = gauge(self._measurements % _MEASUREMENTS_PER_REREAD == 0)
        self._measurements += 1
        indexes = self._indexes.measure()
        self.estimate.update(readings, dataset, _held_bytes(store), indexes)
        if not self.shortage and self._shortage(self.estimate.capacity):
            # A shortage makes a leader step aside at once. So first free the memory that buffers
            # have left behind, and measure again.
            reclaim()
            readings = gauge(False)
            self.estimate.update(readings, dataset, _held_bytes(store), indexes)
        self._indexes.enforce(readings, self.estimate, now_ms)
        capacity = self.estimate.capacity
        # A node that has begun to report needs a quarter more room to stop, so it does not flap.
        far_bytes = max(_FAR_BYTES, capacity // 5)
        if capacity - dataset > (far_bytes * 5 // 4 if self._own else far_bytes):
            self._own = 0
        elif _differs(self._own, capacity, dataset):
            self._own = capacity
        is_near = self._own > 0 or indexes.building > 0
        self._measure_ms = now_ms + (_NEAR_INTERVAL_MS if is_near else _FAR_INTERVAL_MS)
        self.shortage = self._shortage(capacity)
        for node in [node for node, told in self._told.items() if told != self._own]:
            self._told[node] = self._own
            context.network.send(node, PEER_MEMORY, encode_capacity(self._own))

    def _shortage(self, capacity: int) -> str:
        """Return why this node is short of memory; empty if it is not."""
        # A shortage ends only a quarter of the reserve below where it began, so it does not flap.
        slack = reserve_of(capacity) // 4 if self.shortage else 0
        # If a quorum has more room, the cluster evicts nothing for this node, so cache keys count.
        is_outgrown = self._own and self._roomier_voters() >= self._core.configuration.quorum
        size = self._context.store.dataset.used if is_outgrown else self._kept_bytes
        if not (self.estimate.is_exhausted or _is_near(capacity, size + slack)):
            return ""
        return f"memory is nearly full ({self.estimate.limit_name})"

    def _roomier_voters(self) -> int:
        """Return the number of other voters with clearly more capacity."""
        own = self.estimate.capacity
        others = self._capacities(self._core.configuration.voters)
        return sum(other >= own + 2 * reserve_of(own) for other in others)

    def unfit_reason(self, now_ms: int) -> str:
        """Return why another node should lead; empty if none should.

        The leader holds the clients' buffers, so among equal machines it always seems to have the
        least room, and a transfer would gain nothing. Another voter's capacity must therefore be
        larger by about two reserves, which is more than ordinary buffers take. If this node has
        already stepped aside and leads again, the difference must be half of its limit.
        """
        core = self._core
        if self.shortage and core.is_leader:
            own, limit = self.estimate.capacity, self.estimate.limit_bytes
            is_back = self._unfit_term not in (0, core.term) and now_ms < self._unfit_until_ms
            gain = limit // 2 if is_back else max(2 * reserve_of(own), reserve_of(limit))
            if max(self._capacities(core.configuration.data_voters), default=0) < own + gain:
                return ""
            self._unfit_term, self._unfit_until_ms = core.term, now_ms + RECOVERED_MS
        return self.shortage

    @property
    def capacity_bytes(self) -> int:
        """This node's capacity; 0 if it does not measure."""
        return self.estimate.capacity if self._measurements else 0

    @property
    def warning(self) -> str:
        """A warning with advice if the cluster or this node is short of memory; otherwise empty."""
        store = self._context.store
        if 0 < store.dataset.capacity < store.dataset.used and not store.caches.headroom_bytes:
            short = [
                node
                for node, size in self._peers.items()
                if size and _is_near(size, store.dataset.used)
            ]
            own = [f"this node ({self.estimate.limit_name})"] if self.shortage else []
            return (
                "memory is full: writes that add data are refused; the dataset has "
                f"{size_text(store.dataset.used)} of {size_text(store.dataset.capacity)}: delete "
                f"keys, or give more memory to {', '.join(own + sorted(short)) or 'the nodes'}"
            )
        return self.shortage and (
            f"{self.shortage}: this node holds {size_text(store.dataset.used)} of data, and has "
            f"room for about {size_text(self.estimate.capacity)}; give it more, or delete keys"
        )

    def _capacities(self, voters: Sequence[Member]) -> list[int]:
        """Return the capacities of those `voters` that answer this leader, the largest first."""
        silent_ms_max = self._context.config.timing.election_timeout_ms[1]
        ids = {voter.id for voter in voters}
        capacities = [
            self._peers.get(peer.id) or UNLIMITED
            for peer in self._core.peer_statuses()
            if peer.id in ids and peer.voter and peer.connected and peer.silent_ms <= silent_ms_max
        ]
        return sorted(capacities, reverse=True)

    def _wanted(self, store: KvStore, configuration: Configuration, now_ms: int) -> Command | None:
        """Return the command that logs a new capacity and ceiling; None if they need no change."""
        logged, dataset = store.dataset.capacity, store.dataset.used
        self._writes.headroom.proposed_capacity = 0
        if not (logged or self._own or any(self._peers.values())):
            return None
        if self._core.transfer_target is not None:
            # The next leader may have more room, so this node's capacity must not be logged.
            return None
        # The leader and these voters, which have the most room, are a quorum.
        needed = self._capacities(configuration.voters)[: len(configuration.voters) // 2]
        wanted = min([self._own or UNLIMITED, *needed])
        if wanted == UNLIMITED or not self._is_enabled:
            return (int(Opcode.LIMIT_MEMORY), 0) if logged else None
        # A drop is steep if caches would have to evict more than an eighth of the dataset.
        if not (logged and store.caches.headroom_bytes) or wanted >= dataset - dataset // 8:
            self._calm_ms = now_ms
        elif now_ms - self._calm_ms < _SPIKE_MS:
            self._writes.headroom.proposed_capacity = wanted
            return None
        measured = wanted
        if 0 < logged < wanted and store.caches.headroom_bytes:
            # A snapshot keeps evicted values alive. So caches that had to shrink regain only two
            # thirds of the room, or the next snapshot would evict most of their keys again.
            wanted = max(logged, wanted - max(0, wanted - self._kept_bytes) // 3)
        # The capacity never drops more than half an overshoot below the dataset. Otherwise, the
        # script of a queue's consumer could not even record which job it has taken.
        wanted = max(wanted, min(logged or UNLIMITED, dataset - OVERSHOOT_BYTES_MAX // 2))
        ceiling = max(ceiling_above(measured), wanted) + _headroom_at(store, wanted)
        if not (_differs(logged, wanted, dataset) or _is_new_ceiling(store, ceiling)):
            return None
        self._writes.headroom.proposed_capacity = wanted
        return (int(Opcode.LIMIT_MEMORY), wanted, ceiling)


def _held_bytes(store: KvStore) -> int:
    return store.dataset.used + store.history.byte_count


def _headroom_at(store: KvStore, capacity: int) -> int:
    return min(store.caches.headroom_bytes, headroom_above(capacity))


def _is_new_ceiling(store: KvStore, ceiling: int) -> bool:
    """Whether a ceiling is worth logging. It always is if the logged one is inside the headroom."""
    logged, capacity, dataset = (
        store.dataset.stored_ceiling,
        store.dataset.capacity,
        store.dataset.used,
    )
    if logged < capacity + _headroom_at(store, capacity):
        return True
    # Applying the command would not lower the ceiling below the dataset.
    return _differs(logged, max(ceiling, min(logged, dataset)), dataset)


def _is_near(capacity: int, dataset: int) -> bool:
    return capacity - dataset < reserve_of(capacity)


def _differs(known: int, capacity: int, dataset: int) -> bool:
    """Whether a new capacity differs enough from the `known` one to be sent or logged.

    The change must exceed an eighth of the distance to the dataset, so the figure is precise only
    where it matters. It must also exceed a 256th of the capacity, which filters out noise.
    """
    step = max(_STEP_BYTES_MIN, known // 256, abs(known - dataset) // 8)
    return not known or abs(capacity - known) > step
