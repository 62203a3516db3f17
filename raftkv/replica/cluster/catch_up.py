"""Decides whether a node has applied enough of the log to take over as leader (ADR 76).

An entry may take microseconds or minutes to apply, so lag is measured in time: how long ago this
node learned of the oldest committed entry that is not applied.

A node starts behind. It has caught up once it has applied an index soon after a leader named it as
committed or applied. It falls behind again by trailing what the leader has *applied*, so load that
slows all nodes alike makes none of them unready. On a slow link the leader's reports are as late as
its entries, so a node also falls behind by not *receiving* what any peer reports as committed.
Nothing here affects safety.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerApplied
from raftkv.types import Index, NodeId

# A node keeps up while its lag is within this, plus the heartbeat period that announces a commit.
CLOSE_MS: Final = 200
# It is behind if it has not applied what the leader had applied this long ago.
BEHIND_MS: Final = 3000
# Limit: points in a timeline.
POINTS_MAX: Final = 512


class Timeline:
    """When a growing log index reached its values. Older points are thinned out."""

    def __init__(self) -> None:
        # Not lists: each int object would keep the arena that it shares with deleted keys.
        self._indexes = array("Q")
        self._times_ms = array("q")

    @property
    def last_index(self) -> int:
        return self._indexes[-1] if self._indexes else 0

    def note(self, index: int, now_ms: int) -> None:
        """Record the index, unless it has not grown."""
        if index > self.last_index:
            self._indexes.append(index)
            self._times_ms.append(now_ms)
            if len(self._indexes) > POINTS_MAX:
                # A merged point has the later index and the earlier time, which hides no lag.
                del self._indexes[0 : POINTS_MAX // 2 : 2], self._times_ms[1 : POINTS_MAX // 2 : 2]

    def lag_ms(self, index: int, now_ms: int) -> int:
        """Return how long ago `index` was passed; 0 if it has not been."""
        position = bisect_right(self._indexes, index)
        return now_ms - self._times_ms[position] if position < len(self._indexes) else 0

    def has_reached(self, index: int, since_ms: int) -> bool:
        """Whether `index` has reached a point that was recorded at or after `since_ms`."""
        position = bisect_right(self._indexes, index)
        return position > 0 and self._times_ms[position - 1] >= since_ms


class CatchUp:
    """Compares the applied index of this node and of its peers with the commit index.

    Attributes:
        is_behind: This node has not caught up since it started or fell behind.
    """

    def __init__(self, core: RaftCore, heartbeat_ms: int) -> None:
        self.is_behind = True
        self._core = core
        self._close_ms = CLOSE_MS + heartbeat_ms
        self._committed = Timeline()
        self._leader_applied = Timeline()
        self._keeps_up = False

    @property
    def commit_index(self) -> int:
        """The highest commit index that this node or any peer has named."""
        return self._committed.last_index

    def lag_ms(self, applied_index: int, now_ms: int) -> int:
        """Return for how long the entry after `applied_index` is known to be committed."""
        return self._committed.lag_ms(applied_index, now_ms)

    def reported(self, node: NodeId, commit_index: int, index: int, now_ms: int) -> PeerApplied:
        """Record a peer's commit and applied index, and return the engine's input for them."""
        self._committed.note(commit_index, now_ms)
        if node == self._core.leader_id:
            self._leader_applied.note(index, now_ms)
        return PeerApplied(node, Index(index), self.lag_ms(index, now_ms) <= self._close_ms)

    def turn(self, applied_index: int, now_ms: int) -> bool:
        """Update `is_behind`; return whether this node has begun or ceased to keep up."""
        core, committed, kept_up = self._core, self._committed, self._keeps_up
        committed.note(max(core.commit_index, core.named_commit_index), now_ms)
        # Until a leader has committed an entry of its term, its commit index may be far behind.
        is_current = core.log.term_at(applied_index) == core.term and (
            core.is_leader or core.named_commit_index > 0
        )
        unreceived_ms = 0 if core.is_leader else committed.lag_ms(core.log.last_index, now_ms)
        if (
            is_current
            and unreceived_ms <= self._close_ms
            and (
                core.is_leader
                or applied_index >= committed.last_index
                or committed.has_reached(applied_index, now_ms - self._close_ms)
                or self._leader_applied.has_reached(applied_index, now_ms - self._close_ms)
            )
        ):
            self.is_behind = False
        elif max(unreceived_ms, self._leader_applied.lag_ms(applied_index, now_ms)) > BEHIND_MS:
            self.is_behind = True
        # The lower bound leaves time for the report to reach the leader, which judges it again.
        lag_ms_max = self._close_ms if kept_up else CLOSE_MS // 2
        self._keeps_up = not self.is_behind and self.lag_ms(applied_index, now_ms) <= lag_ms_max
        return self._keeps_up != kept_up
