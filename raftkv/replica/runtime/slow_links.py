"""Counts bytes that keep arriving from a peer as a sign of life.

A link delivers in order, so on a slow one, heartbeats and acknowledgements wait behind long frames.
Meanwhile the receiver restarts its timeout for the sender. A follower also sends busy frames,
because it has nothing to acknowledge yet.

Invariants: only failure detection is affected, never a read, a lease or a commit; the usual timeout
counts from the last bytes; bytes stand in for a Raft message for at most `WAIT_MS_MAX`.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import TimingConfig
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerBusy
from raftkv.replica.runtime.stalls import encode_busy
from raftkv.seams import Network
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_BUSY

# Limit: enough for a full peer queue of the default size at 20 Mbit/s.
WAIT_MS_MAX: Final = 30_000


class SlowLinks:
    """Decides when arriving bytes count as contact with the leader or a follower.

    Attributes:
        waits: For each peer that has sent bytes since its last Raft message: when they last
            counted, and for how long they have. The owner removes a peer at its next Raft message.
    """

    def __init__(self, core: RaftCore, network: Network, timing: TimingConfig) -> None:
        self.waits: dict[NodeId, tuple[int, int]] = {}
        self._core = core
        self._network = network
        self._timing = timing
        self._led_term: int | None = None
        self._resigned_term: int | None = None

    def receiving(self, node: NodeId, now_ms: int) -> bool:
        """Record that bytes have arrived; return whether to restart the timeout for `node`."""
        counted_ms, waited_ms = self.waits.setdefault(node, (now_ms, 0))
        if now_ms - counted_ms < self._timing.heartbeat_ms or waited_ms >= WAIT_MS_MAX:
            return False
        core = self._core
        if not core.is_leader:
            # A node that has just started learns who leads only at the end of the frame.
            if core.leader_id not in (node, None) or core.term == self._resigned_term:
                return False
            self._announce()
        # A longer gap was an outage, in which nobody waited.
        waited_ms += min(now_ms - counted_ms, self._timing.election_timeout_ms[1])
        self.waits[node] = (now_ms, waited_ms)
        return True

    def leader_changed(self) -> None:
        """Tell the peers if this node has stepped down, or its bytes would delay a successor."""
        core = self._core
        if core.is_leader:
            self._led_term = core.term
        elif core.term == self._led_term:
            self._announce()

    def note_peer(self, busy: PeerBusy) -> None:
        """Stop counting the bytes of a leader that says that it has stepped down."""
        if not busy.leads and busy.node == self._core.leader_id and busy.term == self._core.term:
            self._resigned_term = busy.term

    def _announce(self) -> None:
        self._network.announce(PEER_BUSY, encode_busy(self._core.term, 0, leads=False))
