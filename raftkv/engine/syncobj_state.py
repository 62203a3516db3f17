"""Base class of the engine: a PySyncObj object with our log, no I/O, and readable attribute names.

The library starts with an in-memory journal and an inert transport. The constructor then installs
`RaftLog` and the recovered positions. Role, term, vote, leader and the commit, applied, next and
match indexes stay in the library's private attributes; the names here are aliases. `PeerState`
holds the per-peer state that PySyncObj lacks.

Each of the other `syncobj_*` modules extends `EngineState` with one responsibility.
"""

from __future__ import annotations

import zlib
from collections import deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

from raftkv.engine import messages
from raftkv.engine.configuration import ConfigurationHistory
from raftkv.engine.log import RaftLog
from raftkv.engine.peer_silence import OwnStalls
from raftkv.engine.ready import LogEntry, OutgoingMessage, PeerHello, Ready
from raftkv.engine.syncobj_library import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    Node,
    SyncObj,
    SyncObjConf,
    Transport,
)
from raftkv.types import Index, Member, NodeId, Term, WriteSequence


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


class QuorumView(NamedTuple):
    """The nodes that count towards a quorum, cached until `EngineState.members_changed`.

    Attributes:
        peers: Peers whose acknowledgements and round replies count, connected or not.
        own: This node counts itself.
        quorum: Quorum size of the current configuration.
        settled: No member is catching up to vote, and no disk is waiting for admission.
    """

    peers: list[PeerState]
    own: bool
    quorum: int
    settled: bool


class PeerNode(Node, int):  # type: ignore[misc]  # the library has no annotations
    """A PySyncObj node whose hash is the same in every process."""

    # The inherited hash is a string hash, which Python salts per process. PySyncObj iterates over
    # sets of nodes when it sends, so the salt would change the message order and a simulator seed
    # would not replay. See tests/sim/test_replay.py.
    # It is an integer only to be hashed without a call into Python, at each lookup in the tables.
    __hash__ = int.__hash__

    def __new__(cls, node_id: str) -> PeerNode:
        return int.__new__(cls, zlib.crc32(node_id.encode()))

    def __bool__(self) -> bool:
        return True


@dataclass(slots=True)
class PeerState:
    """State of one peer, in addition to PySyncObj's own tables.

    Attributes:
        node: Key of this peer in the library's tables.
        reached: The leader sends to it: it is a member, or is being notified of its removal. Any
            other peer is only linked, but may be our leader.
        hello: Its latest handshake; kept after the link is lost.
        admitted: Its disk is known to be admitted: it said so, or granted or requested a vote, or a
            committed configuration names the disk.
        confirmed_round: Latest round of this term that it has replied to.
        rewind_round: Rejections of this round or an earlier one are stale.
        inflight: (last index, bytes) of each unacknowledged append.
        full: Its disk has no room for entries.
        wants_snapshot: Its next entry is no longer in the log.
        reading: First index being read from the WAL for it, or 0.
        wall_offset_ms: Its last reported wall clock minus this node's boot clock, or None.
        busy_until_ms: End of the time that it announced as busy; its silence counts from here.
        applied_index: What it last reported as applied over the current link, or 0.
        keeps_up: That index was close to the commit index.
    """

    node: PeerNode
    reached: bool = True
    connected: bool = False
    hello: PeerHello | None = None
    admitted: bool = False
    confirmed_round: int = 0
    rewind_round: int = 0
    inflight: deque[tuple[int, int]] = field(default_factory=deque)
    inflight_bytes: int = 0
    full: bool = False
    wants_snapshot: bool = False
    reading: int = 0
    wall_offset_ms: int | None = None
    busy_until_ms: int = -(1 << 62)
    applied_index: Index = Index(0)
    keeps_up: bool = False

    def forget_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0


class _InertTransport(Transport):  # type: ignore[misc]
    """A PySyncObj transport without I/O, which passes the library's messages to the engine."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.engine: EngineState | None = None

    def send(self, node: PeerNode, message: dict[str, Any]) -> bool:
        if self.engine is None or message["type"] != "response_vote":
            raise SafetyViolationError(
                f"PySyncObj sent a message of unexpected type {message['type']!r}"
            )
        self.engine.send_vote_reply(NodeId(node.id), message["term"], granted=True, pre=False)
        return True


class _InertPoller:
    """Replaces the library's poller; the library owns no sockets."""

    def poll(self, _timeout: float) -> None:
        """Do nothing: the replica performs all I/O."""

    def subscribe(self, *_: object) -> NoReturn:
        raise SafetyViolationError("PySyncObj tried to open a socket, which only raftkv may do")

    unsubscribe = subscribe


# Readable names of the library's attributes.
_ALIASES = {
    "role": "_SyncObj__raftState",
    "term": "_SyncObj__raftCurrentTerm",
    "commit_index": "_SyncObj__raftCommitIndex",
    "applied_index": "_SyncObj__raftLastApplied",
    "noop_index": "_SyncObj__noopIDx",
    "next_indexes": "_SyncObj__raftNextIndex",
    "match_indexes": "_SyncObj__raftMatchIndex",
}


class EngineState(SyncObj):  # type: ignore[misc]
    """A PySyncObj object backed by `RaftLog`, with readable names for its private attributes.

    An alias and the library's name share one slot, so they cannot differ, and reading costs no
    call. Assign only to the library's name.

    Attributes:
        role: This node's Raft role: FOLLOWER, CANDIDATE or LEADER.
        leader_id: The leader, if this node knows it.
        commit_index: Highest index known to be committed.
        applied_index: Highest index passed to the replica to apply.
        noop_index: Index of this leader's no-op entry; meaningless on other nodes.
        next_indexes: For each peer, the next entry to send.
        match_indexes: For each peer, the highest entry it holds durably.
    """

    __slots__ = tuple(_ALIASES.values())

    role: int
    term: Term
    leader_id: NodeId | None
    commit_index: Index
    applied_index: Index
    noop_index: Index
    next_indexes: dict[PeerNode, int]
    match_indexes: dict[PeerNode, int]

    def __init__(
        self,
        *,
        node_id: NodeId,
        disk_id: str,
        log: RaftLog,
        configurations: ConfigurationHistory,
        settings: EngineSettings,
        applied_index: Index,
        commit_index: Index,
        admitted: bool,
        now_ms: int,
        is_witness: bool = False,
    ) -> None:
        # Set before the library's __init__: SyncObj treats attributes added later as snapshot
        # state.
        self.node_id = node_id
        self.disk_id = disk_id
        self.log = log
        self.configurations = configurations
        self.settings = settings
        self.admitted = admitted
        self.is_witness = is_witness
        self.is_leader = False
        self.has_witnesses = False
        self.now_ms = now_ms
        self.started_ms = now_ms
        self.last_step_ms = now_ms
        self.leader_contact_ms = now_ms - settings.election_timeout_max_ms
        # Last time that a candidate with an older log requested a vote that this node may not cast.
        self.counted_ms = self.leader_contact_ms
        self.sync_progress_ms = now_ms
        self.own_stalls = OwnStalls()
        self.peers: dict[NodeId, PeerState] = {}
        self.members_version = 0
        # Removed members, and the time until which the leader keeps notifying each.
        self.removed_members: dict[NodeId, tuple[Member, int]] = {}
        self.disk_full = self.refuses_commands = False
        self.round = 0
        self.round_requested = False
        self.broadcast_requested = False
        self.heartbeat_due_ms = now_ms
        self.votes_received: set[NodeId] = set()
        self.wall_ms = 0
        # This node's estimate of the current log time, and the estimates of the nodes that voted
        # for it (including itself), each minus this node's boot clock at the time.
        self.log_time_ms = 0
        self.voter_log_offsets_ms: list[int] = []
        self.prevotes: set[NodeId] | None = None
        # Collects effects until the end of the next step, which returns it.
        self.ready = Ready(log.last_sequence)
        self.apply_backlog = False
        self.applies_slowly = False
        self.wanted: list[Index] = []
        self.loaded: list[list[LogEntry]] = []

        transport = _InertTransport()
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            dynamicMembershipChange=False,
            commandsWaitLeader=False,
            raftMinTimeout=settings.election_timeout_min_ms / 1000,
            raftMaxTimeout=settings.election_timeout_max_ms / 1000,
            # The step times the heartbeats itself. This value only satisfies the library's check
            # that an election timeout is longer than three periods.
            appendEntriesPeriod=settings.election_timeout_min_ms / 4000,
            connectionTimeout=settings.election_timeout_max_ms / 1000 + 1,
        )
        super().__init__(PeerNode(node_id), [], conf, transport=transport, nodeClass=PeerNode)
        transport.engine = self
        self._poller = _InertPoller()
        self._SyncObj__needLoadDumpFile = False
        self._SyncObj__raftLog = log
        self._SyncObj__noopIDx = 0
        self._SyncObj__raftCurrentTerm = log.hard_state.term
        self._SyncObj__votedForNodeId = log.hard_state.vote
        self._SyncObj__raftCommitIndex = commit_index
        self._SyncObj__raftLastApplied = applied_index
        log.setRaftCommitIndex(commit_index)

    # ---------------------------------------- derived from library attributes

    def _SyncObj__setState(self, newState: int) -> None:  # noqa: N802, N803
        """Change the role. The library changes it nowhere else."""
        SyncObj._SyncObj__setState(self, newState)
        self.is_leader = newState == LEADER

    @property
    def _SyncObj__raftLeader(self) -> PeerNode | None:  # noqa: N802
        return self._leader

    @_SyncObj__raftLeader.setter
    def _SyncObj__raftLeader(self, leader: PeerNode | None) -> None:  # noqa: N802
        self._leader = leader
        self.leader_id = None if leader is None else NodeId(leader.id)

    @property
    def leader_hold_ms(self) -> int:
        """The extra time that a busy leader has asked this node to wait before an election."""
        state = None if self.leader_id is None else self.peers.get(self.leader_id)
        if state is None or state.busy_until_ms <= self.leader_contact_ms:
            return 0
        return state.busy_until_ms - self.leader_contact_ms

    @property
    def member(self) -> Member | None:
        """This node's entry in the current configuration."""
        return self.configurations.in_force.member(self.node_id)

    # ---------------------------------------------------------------- helpers

    def send(
        self, node_id: NodeId, message: messages.Message, depends: WriteSequence | None = None
    ) -> None:
        """Queue a message, which is sent only once the latest term and vote are durable."""
        hard_state = self.log.hard_state_sequence
        needed = hard_state if depends is None or depends < hard_state else depends
        self.ready.messages.append(OutgoingMessage(node_id, messages.encode(message), needed))

    def send_vote_reply(self, node_id: NodeId, term: int, *, granted: bool, pre: bool) -> None:
        reply = messages.VoteReply(
            term=term,
            granted=granted,
            pre=pre,
            wall_ms=self.wall_ms,
            log_time_ms=self.log_time_ms,
        )
        self.send(node_id, reply)

    def note_wall(self, node_id: NodeId, wall_ms: int) -> None:
        """Record a peer's wall clock; 0 means that it was not reported."""
        if wall_ms:
            self.peers[node_id].wall_offset_ms = wall_ms - self.now_ms

    def set_commit(self, index: Index) -> None:
        if self.configurations.last_index > self._SyncObj__raftCommitIndex:
            self.members_changed()
        self._SyncObj__raftCommitIndex = index
        self.log.setRaftCommitIndex(index)

    def members_changed(self) -> None:
        """Invalidate the cached set of nodes that count towards a quorum.

        Call this whenever that set may have changed: a membership change is appended or committed,
        a node gains or loses the right to vote, a peer connects or disconnects, or a vote arrives.
        """
        self.__dict__.pop("quorum_view", None)
        self.members_version += 1

    def postpone_election(self) -> None:
        """Restart the election timer with a new random timeout."""
        self._SyncObj__raftElectionDeadline = (
            self.now_ms / 1000 + self._SyncObj__generateRaftTimeout()
        )

    def step_down(self) -> None:
        """Become a follower without a known leader, in the same term."""
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None
        self.prevotes = None
        self.postpone_election()

    def adopt_term(self, term: int) -> None:
        """Move to a newer term, without a vote in it (Raft, section 5.1)."""
        if self.role in (LEADER, CANDIDATE):
            self.step_down()
        self.prevotes = None
        self._SyncObj__raftLeader = None
        self._SyncObj__setCurrentTerm(term, None)


for _alias, _name in _ALIASES.items():
    setattr(EngineState, _alias, getattr(EngineState, _name))
