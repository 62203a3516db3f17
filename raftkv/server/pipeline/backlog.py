"""The requests of one client that were read but have not started, and what they wait for."""

from __future__ import annotations

from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.runs import Run


class Backlog:
    """Decides when a pipeline's waiting requests may start.

    Attributes:
        is_stopped: They wait for an earlier request, buffer space or a leader.
        is_held: They wait for a leader; `PipelineContext.holding` retries them.
        blocked: The blocking command that they wait for.
        covering_read: The pending read whose round began after all of them had arrived.
        is_covered: That read has succeeded, so their reads need no round.
    """

    __slots__ = (
        "_exclusive",
        "_rerouting",
        "blocked",
        "covering_read",
        "is_covered",
        "is_held",
        "is_stopped",
        "requests",
    )

    def __init__(self) -> None:
        self.requests: list[list[bytes]] = []
        self.is_stopped = self.is_held = self.is_covered = False
        self.blocked: BlockedRun | None = None
        self.covering_read: Run | None = None
        self._exclusive = False  # a pending run blocks all later requests
        self._rerouting = False  # a failed run is rerouted or refused once the earlier ones finish

    @property
    def waits_long(self) -> bool:
        """Whether the backlog waits for a leader or a blocking command, which may take long."""
        return self.is_held or self.blocked is not None

    def add(self, requests: list[list[bytes]]) -> None:
        """Append requests that have just arrived, which no earlier round covers."""
        self.requests += requests
        self.covering_read, self.is_covered = None, False

    def wait_for(self, run: Run) -> None:
        """Make all later requests wait until the already started group `run` has finished."""
        run.exclusive = self._exclusive = True

    def run_finished(self, run: Run) -> None:
        """Stop waiting for the run that was passed to `wait_for`."""
        self._exclusive = False
        self.blocked = None
        if run is self.covering_read:
            self.covering_read, self.is_covered = None, run.failure is None

    def wait_for_rerouting(self) -> None:
        """Start nothing until a run that found no leader has been rerouted or refused."""
        self._rerouting = self.is_stopped = True

    def may_resume(self, replies: ReplyQueue) -> bool:
        """Whether the backlog may be retried."""
        if self._rerouting:
            if replies.queue:
                return False
            self._rerouting = False
        return not self._exclusive and not self.is_held

    def drop(self) -> None:
        """Drop the requests, and end the blocking command that they wait for."""
        self.requests = []
        self.is_stopped = False
        if self.blocked is not None:
            self.blocked.leave()
