"""Delays the OK of FT.DROPINDEX until the index is gone, so that the client can create it again.

With DD, the logged command only marks the index, and the leader then deletes the documents. The
client's own node watches its store, so the wait outlasts a leader. A witness has no indexes, so the
leader waits in its place.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from raftkv.kv.commands.acl import ANY_READ
from raftkv.kv.state.system.indexes import index_named
from raftkv.resp.encoder import OK_BYTES, encode_error
from raftkv.seams import Clock, Failure
from raftkv.server.clients.runs import Run
from raftkv.server.cluster.leader_tracker import LeaderTracker

# Limit: the wait while the number of keys does not fall.
WAIT_MS_MAX: Final = 120_000
_UNFINISHED: Final = encode_error("UNKNOWN the index may not be dropped yet; see FT._LIST")


class _Drop(Struct, eq=False):
    """One delayed reply; it receives the outcome of a follower's request for the read index.

    Attributes:
        key_count: The number of keys at `since_ms`.
        led_ms: When this node last knew a leader.
        is_applied: This node's store includes the command.
    """

    run: Run
    name: bytes
    key_count: int
    since_ms: int
    led_ms: int
    is_applied: bool
    is_asking: bool = False

    def resolve(self, _results: Sequence[object]) -> None:
        self.is_applied = True

    def fail(self, _failure: Failure) -> None:
        self.is_asking = False


class DropWait:
    """The delayed replies of one node."""

    def __init__(self, node: LeaderTracker, clock: Clock, request_timeout_ms: int) -> None:
        self.waiting: list[_Drop] = []
        self._node = node
        self._clock = clock
        self._timeout_ms = request_timeout_ms

    def add(self, run: Run, name: bytes, *, is_applied: bool) -> None:
        now_ms, key_count = self._clock.now_ms(), self._node.replica.store.status.key_count
        self.waiting.append(_Drop(run, name, key_count, now_ms, now_ms, is_applied))

    def settle(self) -> None:
        """Complete the requests whose index is gone, or that cannot wait any longer."""
        for drop in [*self.waiting]:
            if reply := self._reply(drop):
                self.waiting.remove(drop)
                drop.run.resolve_reply([reply])

    def _reply(self, drop: _Drop) -> bytes:
        node, now_ms = self._node, self._clock.now_ms()
        if drop.is_applied or node.leads:
            indexes = node.replica.store.indexes
            name = index_named(indexes, drop.name)
            if name is None or indexes[name].dropped_at is None:
                return OK_BYTES
        elif not drop.is_asking and node.can_read_by_index:
            drop.is_asking = True
            node.replica.reads.read_by_index((ANY_READ,), drop)
        if node.leads or node.leader is not None:
            drop.led_ms = now_ms
        if now_ms >= drop.since_ms + WAIT_MS_MAX:
            if (key_count := node.replica.store.status.key_count) >= drop.key_count:
                return _UNFINISHED
            drop.key_count, drop.since_ms = key_count, now_ms
        return _UNFINISHED if now_ms >= drop.led_ms + self._timeout_ms or node.draining else b""
