"""The timers of one peer link: its age, silence in both directions, and the round trip."""

from __future__ import annotations

import time
from typing import Final, Protocol

_MEASURE_TICKS: Final = 20


class LinkTimes(Protocol):
    """Timeouts of a link, in ticks; see `mesh_options.MeshTiming`."""

    @property
    def accept_ticks(self) -> int:
        """The number of ticks that an accepted connection has to complete its handshake."""
        ...

    @property
    def dial_ticks(self) -> int:
        """The number of ticks that a dialed connection has to complete its handshake."""
        ...

    @property
    def ping_ticks(self) -> int:
        """The number of ticks without data after which the peer is pinged."""
        ...

    @property
    def dead_ticks(self) -> int:
        """The number of ticks without data after which the link is closed."""
        ...


class LinkTimers:
    """Counts a link's ticks, and tells when a ping or a timeout is due.

    Attributes:
        age_ticks: Ticks since the link was created, came up or began to close.
        silent_ticks: Ticks since data last arrived; the link resets it.
        round_trip_s: Last measured round-trip time; None before the first.
    """

    def __init__(self, times: LinkTimes) -> None:
        self._times = times
        self.age_ticks = self.silent_ticks = 0
        self._quiet_ticks = self._bytes_sent = 0
        self._pinged_s: float | None = None
        self.round_trip_s: float | None = None

    def tick(self, bytes_sent: int) -> None:
        """Advance by one tick, given the total that the link has sent."""
        self.age_ticks += 1
        self.silent_ticks += 1
        self._quiet_ticks = 0 if bytes_sent > self._bytes_sent else self._quiet_ticks + 1
        self._bytes_sent = bytes_sent

    def is_overdue(self, *, is_dialing: bool) -> bool:
        """Whether the handshake, or the closing, has taken too long."""
        times = self._times
        return self.age_ticks >= (times.dial_ticks if is_dialing else times.accept_ticks)

    def is_silent(self) -> bool:
        """Whether two pings are unanswered; after `ping_ticks`, one is sent at each tick."""
        return self.silent_ticks >= self._times.ping_ticks + 2

    def is_dead(self) -> bool:
        return self.silent_ticks >= self._times.dead_ticks

    def needs_ping(self) -> bool:
        # A peer that only sends must hear this node too; its own pings wait behind its data.
        return max(self.silent_ticks, self._quiet_ticks) >= self._times.ping_ticks

    def begin_round_trip(self) -> bool:
        """Start a measurement if one is due; return whether it was."""
        if self.age_ticks % _MEASURE_TICKS or self._pinged_s is not None:
            return False
        self._pinged_s = time.perf_counter()
        return True

    def end_round_trip(self) -> bool:
        """Finish the measurement; return False if none was started."""
        if self._pinged_s is None:
            return False
        self.round_trip_s, self._pinged_s = time.perf_counter() - self._pinged_s, None
        return True
