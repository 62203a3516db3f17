"""Queues requests while no leader is known, and enforces their timeouts.

These *held* requests are retried when the leadership state changes. The replica always allows the
full `timing.request_timeout_ms`, so their shorter remaining timeout is enforced here.

Runs only on the event loop thread.
"""

from __future__ import annotations

from typing import Final, Protocol

from raftkv.kv.catalog import cluster_version
from raftkv.resp.encoder import encode_error
from raftkv.server.clients.leader_refusals import NO_LEADER_REPLY
from raftkv.server.clients.runs import Run, TimedCompletion
from raftkv.server.cluster.leader_tracker import LeaderTracker

_CATCHING_UP_REPLY: Final = encode_error("CLUSTERDOWN the leader is catching up with its log")
_TOO_EARLY_REPLY: Final = encode_error(
    f"CLUSTERDOWN this node has not reached cluster version {cluster_version.OLDEST_SERVED} yet"
)


def leaderless_reply(node: LeaderTracker) -> bytes:
    """Return the error for a request that has waited in vain for a leader to serve it."""
    leads = node.replica.is_leader
    if node.is_too_early and (leads or node.leader is not None):
        return _TOO_EARLY_REPLY
    return _CATCHING_UP_REPLY if leads and node.is_catching_up else NO_LEADER_REPLY


class HeldPipeline(Protocol):
    """A pipeline whose requests wait for a leader."""

    @property
    def held_until_ms(self) -> int:
        """Clock time at which requests still waiting for a leader are rejected."""
        ...

    def try_again(self, *, expired: bool = False) -> None:
        """Reroute requests that wait for a leader; if `expired`, reject those with no route."""
        ...


class LeaderWait:
    """The requests of one node that wait, or have waited, for a leader.

    Attributes:
        pipelines: Pipelines with held requests, in the order in which they began to wait.
    """

    def __init__(self, leader_tracker: LeaderTracker, request_timeout_ms: int) -> None:
        self.pipelines: dict[HeldPipeline, None] = {}
        self._timed: list[TimedCompletion] = []
        self._leader_tracker = leader_tracker
        self._request_timeout_ms = request_timeout_ms

    def timed(self, run: Run) -> TimedCompletion:
        """Wrap a group of requests so that they fail at their original deadline."""
        begun_ms = run.arrived_ms - self._leader_tracker.replica.busy_ms
        completion = TimedCompletion(run, begun_ms + self._request_timeout_ms)
        self._timed.append(completion)
        return completion

    def retry(self) -> None:
        """Retry the waiting requests if a leader is known or the node is draining."""
        leader_tracker = self._leader_tracker
        if self.pipelines and (
            leader_tracker.leads or leader_tracker.leader is not None or leader_tracker.draining
        ):
            for pipeline in list(self.pipelines):
                pipeline.try_again()

    def refuse_late(self, now_ms: int) -> None:
        """Reject requests that have waited too long."""
        for pipeline in list(self.pipelines):
            if now_ms >= pipeline.held_until_ms:
                pipeline.try_again(expired=True)

    def expire(self, now_ms: int) -> None:
        """Fail the submitted requests whose original deadline has passed."""
        if self._timed:
            # Their deadlines are on a clock that stands still during long commands.
            now_ms -= self._leader_tracker.replica.busy_ms
            self._timed = [
                completion for completion in self._timed if not completion.expire(now_ms)
            ]
