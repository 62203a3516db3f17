"""The timers that watch a node's health and memory, and collect its garbage."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping

from raftkv.observe.health_watch import CHECK_S, HealthWatch
from raftkv.observe.latencies import Timings
from raftkv.replica.event_loop import ThreadWorker
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.full_collection import FullCollector
from raftkv.replica.runtime.gc_timer import GcTimer
from raftkv.replica.runtime.memory_release import SIZE_POLL_S, MemoryRelease
from raftkv.server.diagnostics import process_memory
from raftkv.server.diagnostics.memory_limit import MemoryLimits
from raftkv.supervision.command_meter import CommandMeter
from raftkv.system.malloc import free_heap_bytes, trim_heap

# Walking a large, fragmented heap is slow, so it may take only this share of the time.
_RECLAIM_SHARE = 0.005
LAG_INTERVAL_S = 0.1


class LoopLag:
    """A periodic timer that measures how late the event loop runs it."""

    def __init__(self, count: Callable[[float], None]) -> None:
        """Create the timer; `count` is called with each measured delay in seconds."""
        self._count = count
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        due_s = time.perf_counter() + LAG_INTERVAL_S
        self._timer = asyncio.get_running_loop().call_later(LAG_INTERVAL_S, self._on_timer, due_s)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self, due_s: float) -> None:
        self._count(max(0.0, time.perf_counter() - due_s))
        self.start()


class NodeMonitor:
    """Raises memory and peer warnings, and returns unused memory to the system."""

    def __init__(
        self,
        replica: Replica,
        *,
        collector: GcTimer,
        background: ThreadWorker,
        timings: Timings,
        links: Callable[[], Mapping[str, str]],
        is_draining: Callable[[], bool],
    ) -> None:
        context, loop = replica.context, asyncio.get_running_loop()
        config, observer = context.config, context.observer
        self._replica = replica
        self._collector = collector
        self._background = background
        self._links = links
        self._is_draining = is_draining
        self._loop_lag = LoopLag(timings.loop_lag.count)
        self._reclaim_s = 0.0
        self.health = HealthWatch(observer)
        self.memory_limits = MemoryLimits()
        replica.memory.watch(self.memory_limits.usable, self._reclaim)
        self._memory_release = MemoryRelease(self._replica.log.evict, self._return_memory)
        self.full_collector = FullCollector(
            loop,
            lambda: self._replica.store,
            process_memory.resident_bytes,
            context.stalls.announced,
            observer,
            replica.search.tables,
        )
        self.meter = CommandMeter(
            config,
            context.clock,
            observer,
            process_memory.sizes,
            self.memory_limits.bounds(),
            lambda: replica.store.settings,
        )

    def start(self) -> None:
        """Start all timers except `full_collector`, which waits until the node has started."""
        loop = asyncio.get_running_loop()
        loop.call_soon(self._watch_store_size)
        loop.call_soon(self._watch_health)
        self._collector.start()
        self._loop_lag.start()

    def stop(self) -> None:
        """Stop collecting and measuring. The checks end by themselves when the node drains."""
        self._collector.stop()
        self.full_collector.stop()
        self._loop_lag.stop()

    def _watch_store_size(self) -> None:
        if self._replica.context.stopped is None and not self._is_draining():
            self._memory_release.check(self._replica.store)
            if self._replica.memory.is_tight:
                self._reclaim()
            asyncio.get_running_loop().call_later(SIZE_POLL_S, self._watch_store_size)

    def _reclaim(self) -> None:
        """Keep memory that only buffers have used from lowering the capacity."""
        if time.monotonic() < self._reclaim_s:
            return
        begun_s = time.thread_time()
        trim_heap()
        self._replica.memory.note_free_heap(free_heap_bytes())
        self._reclaim_s = time.monotonic() + (time.thread_time() - begun_s) / _RECLAIM_SHARE

    def _watch_health(self) -> None:
        if self._replica.context.stopped is not None or self._is_draining():
            return
        asyncio.get_running_loop().call_later(CHECK_S, self._watch_health)
        unlinked = {
            node: cause or "no answer yet" for node, cause in self._links().items() if cause != "up"
        }
        shortage = self._replica.memory.warning
        self.health.check(self._replica.status(), unlinked, self.memory_limits.nearest(), shortage)
        self.meter.bounds = self.memory_limits.bounds()
        self._replica.warnings.report("memory", self.health.memory_warning)
        self._replica.warnings.report("peer", self.health.peer_warning)

    def _return_memory(self) -> None:
        self._collector.empty_free_lists()
        self._background.submit(trim_heap, lambda _: None)
