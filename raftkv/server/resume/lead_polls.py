"""The long polls with which resuming gateways wait for this node to become the leader.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from raftkv.seams import Clock, Completion
from raftkv.server.clients.runs import Run
from raftkv.server.cluster.leader_tracker import LeaderTracker

# Half the time for which a gateway waits for any reply.
_POLL_MS: Final = 5000


class LeadPolls:
    """Answers each poll with 1 as soon as this node serves as the leader, or else with 0."""

    def __init__(self, tracker: LeaderTracker, clock: Clock) -> None:
        self._tracker = tracker
        self._clock = clock
        self._polls: deque[tuple[int, Completion]] = deque()  # each with its end

    def add(self, completion: Completion) -> None:
        if isinstance(completion, Run):
            completion.is_noted = True  # A wait that was asked for is not for SLOWLOG.
        self._polls.append((self._clock.now_ms() + _POLL_MS, completion))
        self.answer()

    def answer(self) -> None:
        """Answer the polls that are due; call it on each change of leadership, and regularly."""
        tracker, polls = self._tracker, self._polls
        leads = tracker.leads and not tracker.draining
        while polls and (leads or tracker.draining or polls[0][0] <= self._clock.now_ms()):
            polls.popleft()[1].resolve([int(leads)])
