"""Group commit: delays new requests while a batch is in flight, so that batches grow with load.

A batch or a read round costs every node about the same regardless of its size, so a few large ones
use less CPU per command than many small ones. While a batch for many clients is in flight, new
requests wait until its outcome is known, but at most `GROUP_COMMIT_MS`, even on a slow disk or
link. With few clients there is little to gain, and nothing waits.

Clients that just got a reply often send again immediately. So the next batch also waits while every
pass of the event loop brings more requests, for at most `RETURN_MS`.

This only changes when a command enters a step, never its outcome.
"""

from __future__ import annotations

from typing import Final

# New requests wait only if at least this many clients are in flight. A pipelining client counts as
# one, however many commands it has sent.
GROUP_COMMIT_CLIENTS_MIN: Final = 8
# Longest wait of a new request: about one commit on fast disks, and negligible on slow ones.
GROUP_COMMIT_MS: Final = 2
# Longest wait for clients that just got a reply.
RETURN_MS: Final = 1
# The same limit before scripts run. A request that misses the script barrier waits for a whole
# commit, and this time counts from the start of the turn that writes the replies.
BARRIER_RETURN_MS: Final = 5


class GroupCommit:
    """Decides whether new requests wait for the batch or read round in flight.

    Attributes:
        active: New requests were delayed at the last call, so they need not wake the replica.
        until_ms: When the wait ends at the latest, if it is active.
        return_until_ms: Until when `grows` may delay a batch; 0 if it will not.
    """

    def __init__(self, clients_min: int = GROUP_COMMIT_CLIENTS_MIN) -> None:
        self.active = False
        self._clients_min = clients_min
        self.until_ms = 0
        self.return_until_ms = 0
        self._seen = 0

    def begin(self, now_ms: int, clients: int) -> None:
        """Start delaying new requests, if the batch just sent came from enough `clients`."""
        self.active = clients >= self._clients_min
        self.until_ms = now_ms + GROUP_COMMIT_MS

    def keeps_waiting(self, now_ms: int, *, in_flight: bool) -> bool:
        """Update the state, and return whether new requests still wait.

        Args:
            now_ms: Monotonic time.
            in_flight: A batch or round is still in flight.
        """
        if self.active and (not in_flight or now_ms >= self.until_ms):
            self.active = False
        return self.active

    def ends(self, now_ms: int, *, in_flight: bool) -> bool:
        """Update the state, and return whether the delay of new requests has just ended."""
        if not self.active or self.keeps_waiting(now_ms, in_flight=in_flight):
            return False
        self.expect_return(now_ms)
        return True

    def expect_return(self, now_ms: int, wait_ms: int = RETURN_MS) -> None:
        """Briefly delay the next batch, so that clients that just got a reply can join it."""
        self.active = False
        self.return_until_ms = now_ms + wait_ms
        self._seen = 0

    def grows(self, now_ms: int, count: int) -> bool:
        """Return whether to delay the next batch further, because requests are still arriving.

        Args:
            now_ms: Monotonic time.
            count: Number of queued requests.
        """
        if count > self._seen and now_ms < self.return_until_ms:
            self._seen = count
            return True
        self.return_until_ms = 0
        return False
