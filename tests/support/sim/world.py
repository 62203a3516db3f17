"""Simulated time: an event queue, and clocks that read it.

A seed determines a run: random choices come from one generator, and simultaneous events run in the
order in which they were scheduled.
"""

from __future__ import annotations

import heapq
import random
import zlib
from collections.abc import Callable

WALL_START_MS = 1_700_000_000_000
START_MS = 1000.0


class World:
    """Simulated time, the random generator and the event queue.

    Attributes:
        client_error_ms: How far the clients' wall clocks are ahead of true time.
    """

    def __init__(self, seed: int, start_ms: float = START_MS) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.now_ms = start_ms
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self.steps = 0
        self.trace_hash = 0
        self.client_error_ms = 0

    def after(self, delay_ms: float, action: Callable[[], None]) -> None:
        """Schedule `action` to run after `delay_ms`."""
        self._count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._count, action))

    def run_until(self, end_ms: float) -> None:
        """Run all events up to `end_ms`."""
        events = self._events
        pop = heapq.heappop
        while events and events[0][0] <= end_ms:
            self.now_ms, number, action = pop(events)
            self.steps += 1
            self.trace_hash = zlib.crc32(b"%d %d" % (self.now_ms * 1000, number), self.trace_hash)
            action()
        self.now_ms = end_ms

    def note(self, data: bytes) -> None:
        """Add data to the trace hash, which must be equal in all runs of a seed."""
        # Not hash(), which is salted for bytes and differs between Python versions.
        self.trace_hash = zlib.crc32(data, self.trace_hash)

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability


class SimClock:
    """One node's clocks: a boot clock with an offset, and a wall clock that may jump. Both drift.

    Attributes:
        rate: Speed of both clocks; 1 is exact.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._boot_offset_ms = world.random.randrange(1_000_000)
        self._counted_ms = 0.0
        self._counted_at_ms = 0.0
        self.rate = 1.0
        self._wall_error_ms = 0
        # Each earlier value of `wall_error_ms`, and the true time until which it held.
        self._earlier_errors: list[tuple[int, float]] = []
        self._boots = 0

    @property
    def wall_error_ms(self) -> int:
        """Offset of the wall clock, in addition to its drift."""
        return self._wall_error_ms

    @wall_error_ms.setter
    def wall_error_ms(self, error_ms: int) -> None:
        self._earlier_errors.append((self._wall_error_ms, self._world.now_ms))
        self._wall_error_ms = error_ms

    def set_wall(self, error_ms: int) -> None:
        """Put the wall clock so far ahead of true time, whatever its drift has been."""
        self.wall_error_ms = error_ms + int(self._world.now_ms) - int(self._elapsed_ms())

    def walls(self, newest_ms: float, oldest_ms: float) -> list[int]:
        """Return what the wall clock would show now, had it not been set since a past period.

        The period is given by its ages. The result has one time for each setting in that period.
        """
        now_ms, since_ms, walls = self._world.now_ms, START_MS, []
        for error_ms, until_ms in (*self._earlier_errors, (self._wall_error_ms, now_ms)):
            if since_ms < until_ms >= now_ms - oldest_ms and since_ms <= now_ms - newest_ms:
                walls.append(self.wall_ms() - self._wall_error_ms + error_ms)
            since_ms = until_ms
        return walls

    def _elapsed_ms(self) -> float:
        return self._counted_ms + (self._world.now_ms - self._counted_at_ms) * self.rate

    def set_rate(self, rate: float) -> None:
        """Change the speed of the clocks from now on."""
        self._counted_ms = self._elapsed_ms()
        self._counted_at_ms = self._world.now_ms
        self.rate = rate

    def now_ms(self) -> int:
        return int(self._elapsed_ms()) + self._boot_offset_ms

    def boot(self) -> str:
        return str(self._boots)

    def reboot(self) -> None:
        """Restart the boot clock, as a reboot does."""
        self._boots += 1
        self._boot_offset_ms = 1000 * self._boots - int(self._elapsed_ms())

    def wall_ms(self) -> int:
        return WALL_START_MS + int(self._elapsed_ms()) + self._wall_error_ms

    def delay_until(self, deadline_ms: int) -> float:
        """Return the true time until the boot clock reaches a deadline, at least 1 ms ahead."""
        return max(1, deadline_ms - self.now_ms()) / self.rate
