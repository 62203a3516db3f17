"""The identity, counters and gauges of a node, as INFO, MEMORY and LATENCY report them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.server.ports import WriteTimes
from raftkv.server.statistics import Rates, ServerStatistics
from raftkv.types import Status


class ClientGauges(NamedTuple):
    """Current totals over a node's clients.

    Attributes:
        limit: The effective `maxclients`.
        blocked: Clients waiting for a key.
        held: Clients waiting for a leader.
        queued_bytes: Memory charged for MULTI queues, watched keys, subscriptions and prefixes.
        buffer_bytes: Memory of incomplete requests and unread replies.
    """

    connected: int
    limit: int
    blocked: int
    held: int
    tracking: int
    watches: int
    queued_bytes: int
    buffer_bytes: int


@dataclass(slots=True, kw_only=True)
class NodeInfo:
    """The data that INFO reports about one node.

    Attributes:
        started_ms: Clock time at startup.
        write_times: Histogram of write latency, if the node measures it.
        client_gauges: Returns the current client totals.
        port: The client port, once it is bound.
    """

    run_id: str
    started_ms: int
    statistics: ServerStatistics
    write_times: WriteTimes | None
    client_gauges: Callable[[], ClientGauges]
    port: int = 0
    rates: Rates = field(default_factory=Rates)
    # The replica's counters cannot be reset, so `reset` records them as a baseline.
    _key_counts_before: tuple[int, int, int, int] = (0, 0, 0, 0)
    _dataset_bytes_peak: int = 0

    def note_dataset(self, size: int) -> int:
        """Record the dataset's size; return the largest since the last reset."""
        self._dataset_bytes_peak = max(self._dataset_bytes_peak, size)
        return self._dataset_bytes_peak

    def key_counts(self, status: Status) -> tuple[int, int, int, int]:
        """Return the hits, misses, expired keys and evicted keys since the last reset."""
        hits, misses, expired, evicted = self._key_counts_before
        return (
            status.keyspace_hits - hits,
            status.keyspace_misses - misses,
            status.expired_keys - expired,
            status.evicted_keys - evicted,
        )

    def reset(self, status: Status) -> None:
        """Restart all counters from zero (CONFIG RESETSTAT)."""
        counts = (status.keyspace_hits, status.keyspace_misses, status.expired_keys)
        self._key_counts_before = (*counts, status.evicted_keys)
        self.statistics.reset()
        self.rates, self._dataset_bytes_peak = Rates(), 0
