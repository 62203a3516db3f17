"""Requests that wait for a leader, and for how long.

A node that knows no leader keeps the requests of its clients, and tries them again when
there is news. Runs whose requests have waited like that have less time left than the
replica thinks, which gives each the whole `timing.request_timeout_ms`.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from typing import Protocol

from raftkv.server.clients.runs import Run, TimedSlot
from raftkv.server.cluster.leader_tracker import Situation


class HeldStream(Protocol):
    """A stream whose requests wait for a leader."""

    @property
    def held_until_ms(self) -> int:
        """Clock time at which they are refused."""
        ...

    def try_again(self, *, expired: bool = False) -> None:
        """Let them find their way anew, or refuse those that have none if `expired`."""
        ...


class Holding:
    """All requests of one node that have waited for a leader, or do.

    Attributes:
        streams: Those whose requests wait.
    """

    def __init__(self, situation: Situation, request_timeout_ms: int) -> None:
        """Start with nobody."""
        self.streams: set[HeldStream] = set()
        self._timed: list[TimedSlot] = []
        self._situation = situation
        self._request_timeout_ms = request_timeout_ms

    def timed(self, run: Run) -> TimedSlot:
        """Return a slot for a run that fails when its requests have had their time."""
        slot = TimedSlot(run, run.arrived_ms + self._request_timeout_ms)
        self._timed.append(slot)
        return slot

    def retry(self) -> None:
        """Try held requests again if there is a way for them."""
        situation = self._situation
        if self.streams and (situation.leads or situation.leader is not None or situation.draining):
            for stream in list(self.streams):
                stream.try_again()

    def refuse_late(self, now_ms: int) -> None:
        """Refuse requests that have waited for too long."""
        for stream in list(self.streams):
            if now_ms >= stream.held_until_ms:
                stream.try_again(expired=True)

    def expire(self, now_ms: int) -> None:
        """Fail the runs whose time is over."""
        if self._timed:
            self._timed = [slot for slot in self._timed if not slot.expire(now_ms)]
