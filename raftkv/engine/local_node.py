"""What every part of the engine needs: this node's identity, settings and current step."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.engine import messages
from raftkv.engine.log import RaftLog
from raftkv.engine.ready import OutgoingMessage, Ready
from raftkv.types import LeaderTime, NodeId, WriteSequence


class SafetyViolationError(AssertionError):
    """A Raft safety property was about to be violated; the node must stop immediately."""


class ContradictionError(SafetyViolationError):
    """A leader's log conflicts with entries that this node knows to be committed.

    Some node has lost entries that it acknowledged, and this node may hold the last copy.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineSettings:
    """The engine's timeouts and limits; see `TimingConfig` and `Limits` in `raftkv.config`.

    Attributes:
        inflight_bytes_max: Unacknowledged bytes of entries per peer, beyond which the peer gets
            only heartbeats.
        apply_bytes_max: Bytes of entries that one step hands out; a larger entry is handed out
            alone. The default takes about 4 ms to apply.
        log_memory_bytes_max: Memory budget of the log, not counting entries that are not yet
            durable or not yet applied.
    """

    heartbeat_ms: int = 50
    election_timeout_min_ms: int = 300
    election_timeout_max_ms: int = 600
    append_bytes_max: int = 256 << 10
    inflight_bytes_max: int = 8 << 20
    apply_bytes_max: int = 128 << 10
    log_memory_bytes_max: int = 4 << 20


class LocalNode:
    """This node, with the clocks and the output of the current step.

    Attributes:
        log_time_ms: This node's estimate of the current log time, or 0.
        leader_time: The clocks that it stamps entries with, while it leads.
        ready: Collects effects until the end of the next step, which returns it.
        disk_full: A leader must propose nothing that needs this disk.
        refuses_commands: It is also too full for the entries that are already on their way.
        goes_last: Another voter would serve better, and gets a head start in elections.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        disk_id: str,
        is_witness: bool,
        settings: EngineSettings,
        log: RaftLog,
        now_ms: int,
    ) -> None:
        self.node_id = node_id
        self.disk_id = disk_id
        self.is_witness = is_witness
        self.settings = settings
        self.log = log
        self.started_ms = self.now_ms = now_ms
        self.wall_ms = 0
        self.log_time_ms = 0
        self.leader_time: LeaderTime | None = None
        self.ready = Ready(log.last_sequence)
        self.disk_full = self.refuses_commands = self.goes_last = False

    def send(
        self, node_id: NodeId, message: messages.Message, depends: WriteSequence | None = None
    ) -> None:
        """Queue a message, which is sent only once the latest term and vote are durable."""
        hard_state = self.log.hard_state_sequence
        needed = hard_state if depends is None or depends < hard_state else depends
        self.ready.messages.append(OutgoingMessage(node_id, messages.encode(message), needed))
