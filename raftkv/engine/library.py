"""PySyncObj without I/O. The only module that imports the library or uses its private names.

The engine runs a private copy of the module `pysyncobj.syncobj`, so that other `SyncObj` objects in
the process are unaffected. In that copy:

* The clock and the random generator are `STEP_ENV`, which `RaftCore.step` sets first.
* Pickle, the dump files and the poller raise. Otherwise the library could unpickle bytes from the
  network or the disk without our code ever asking for it.

The version is pinned, so another release fails at import.
"""

from __future__ import annotations

from dataclasses import dataclass
from importlib.util import module_from_spec
from typing import Any, NoReturn, Protocol

import pysyncobj.syncobj
from msgspec.structs import replace
from pysyncobj.dns_resolver import DnsCachingResolver
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from raftkv.engine.local_node import LocalNode, SafetyViolationError
from raftkv.engine.messages import WireEntry
from raftkv.engine.ready import CommittedEntry, ProposalOutcome
from raftkv.types import Index, NodeId, Term

PINNED_VERSION = "0.3.17"

FOLLOWER = 0
CANDIDATE = 1
LEADER = 2

# Readable names of the library's attributes.
_ALIASES = {
    "role": "_SyncObj__raftState",
    "term": "_SyncObj__raftCurrentTerm",
    "leader_id": "_SyncObj__raftLeader",
    "commit_index": "_SyncObj__raftCommitIndex",
    "leader_commit_index": "_SyncObj__leaderCommitIndex",
    "applied_index": "_SyncObj__raftLastApplied",
    "noop_index": "_SyncObj__noopIDx",
    "election_deadline_s": "_SyncObj__raftElectionDeadline",
    "other_voters": "_SyncObj__otherNodes",
    "next_indexes": "_SyncObj__raftNextIndex",
    "match_indexes": "_SyncObj__raftMatchIndex",
    "heard_s": "_SyncObj__lastResponseTime",
    "waiting": "_SyncObj__commandsWaitingCommit",
}


class JitterSource(Protocol):
    """Source of election timeout jitter."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...


class _StepEnvironment:
    """The clock and random generator that PySyncObj uses during a Raft step."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.source: JitterSource | None = None

    def random(self) -> float:
        if self.source is None:
            raise RuntimeError("PySyncObj code was called outside RaftCore.step")
        return self.source.random()

    def monotonic(self) -> float:
        return self.now_s


class _Disabled:
    """Replaces a part of the library that must never run; every attribute access raises."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> NoReturn:
        raise SafetyViolationError(f"PySyncObj tried to use {self._name}.{name}, which is disabled")


def _load_private_copy() -> Any:
    if VERSION != PINNED_VERSION:
        raise ImportError(f"raftkv needs pysyncobj=={PINNED_VERSION}, found {VERSION}")
    spec = pysyncobj.syncobj.__spec__
    module: Any = module_from_spec(spec)
    spec.loader.exec_module(module)
    module.monotonicTime = STEP_ENV.monotonic
    module.random = STEP_ENV
    module.pickle = _Disabled("pickle")
    module.Serializer = lambda *_: _Disabled("serializer")
    module.createPoller = lambda _: _Disabled("poller")
    # The constructor would overwrite the settings of the resolver that other objects share.
    module.globalDnsResolver = lambda: DnsCachingResolver(0, 0)
    return module


STEP_ENV = _StepEnvironment()
_LIBRARY = _load_private_copy()


class _Replies(Transport):  # type: ignore[misc]  # the library has no annotations
    """A transport that only keeps the library's reply, for the engine to complete and send."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.latest: Any = None

    def send(self, _node: object, message: dict[str, Any]) -> bool:
        if message["type"] not in ("next_node_idx", "response_vote"):
            raise SafetyViolationError(
                f"PySyncObj sent a message of unexpected type {message['type']!r}"
            )
        self.latest = message
        return True


@dataclass(slots=True)
class Waiter:
    """The callback of a proposal, which reports its outcome in `Ready`."""

    local: LocalNode
    token: object

    def __call__(self, entry: CommittedEntry | None, _reason: int) -> None:
        """Receive the entry that PySyncObj just applied, or None if it is another leader's."""
        if entry is None:
            self.discard()
        else:
            self.local.ready.committed[-1] = replace(entry, token=self.token)

    def discard(self) -> None:
        """Report that the proposal will never be committed."""
        self.local.ready.outcomes.append(ProposalOutcome(self.token, True, "entry discarded"))

    def abandon(self, position: tuple[int, int] | None = None) -> None:
        """Report that the outcome is unknown, and where the log may still show it."""
        outcome = ProposalOutcome(self.token, False, "leadership lost", position=position)
        self.local.ready.outcomes.append(outcome)


class Raft(_LIBRARY.SyncObj):  # type: ignore[misc, name-defined]
    """A `SyncObj` on `RaftLog`, with readable names for what the engine uses.

    An alias and the library's name share one slot, so they cannot differ, and reading costs no
    call. The library's nodes are plain node ids.

    Attributes:
        role: FOLLOWER, CANDIDATE or LEADER.
        leader_id: The leader, if this node knows it.
        commit_index: Highest index known to be committed.
        leader_commit_index: The commit index in the latest append that matched this node's log.
        applied_index: Highest index passed to the replica to apply.
        noop_index: Index of this leader's no-op entry; meaningless on other nodes.
        next_indexes: For each peer, the next entry to send.
        match_indexes: For each peer, the highest entry it holds durably.
        heard_s: For each peer, when it last replied to this leader.
        waiting: For each index, the term and callback of the proposals appended there.
        broadcast_requested: Every peer must be sent a message at the end of this step.
    """

    __slots__ = (*_ALIASES.values(), "_local", "_replies", "broadcast_requested", "is_leader")

    role: int
    term: Term
    leader_id: NodeId | None
    commit_index: Index
    leader_commit_index: int | None
    applied_index: Index
    noop_index: Index
    election_deadline_s: float
    other_voters: set[NodeId]
    next_indexes: dict[NodeId, int]
    match_indexes: dict[NodeId, int]
    heard_s: dict[NodeId, float]
    waiting: dict[int, list[tuple[int, Waiter]]]

    def __init__(self, local: LocalNode, *, commit_index: Index, applied_index: Index) -> None:
        self._local = local
        self._replies = _Replies()
        self.is_leader = self.broadcast_requested = False
        # The library's constructor reads every attribute before it has set this one.
        self.waiting = {}
        settings = local.settings
        conf = _LIBRARY.SyncObjConf(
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
            onStateChanged=self._on_role_changed,
        )
        super().__init__(local.node_id, [], conf, transport=self._replies, nodeClass=str)
        self._SyncObj__raftLog = local.log
        self.term, self._SyncObj__votedForNodeId = local.log.hard_state
        self.noop_index = Index(0)
        self.commit_index = commit_index
        self.applied_index = applied_index

    # ---------------------------------------------------------- roles and votes

    def _on_role_changed(self, _old: int, new: int) -> None:
        self.is_leader = new == LEADER

    def set_term(self, term: int, vote: NodeId | None) -> None:
        """Set the term and vote, and record them in the log."""
        self._SyncObj__setCurrentTerm(term, vote)

    def postpone_election(self, now_ms: int) -> None:
        """Restart the election timer with a new random timeout."""
        self.election_deadline_s = now_ms / 1000 + self._SyncObj__generateRaftTimeout()

    def become_follower(self) -> None:
        """Become a follower without a known leader, in the same term."""
        self._SyncObj__setState(FOLLOWER)
        self.leader_id = None

    def become_candidate(self) -> None:
        """Start the next term, with a vote for this node."""
        self.leader_id = None
        self._SyncObj__setState(CANDIDATE)
        self.set_term(self.term + 1, self._local.node_id)
        self._SyncObj__votesCount = 1

    def become_leader(self) -> None:
        """Become the leader, and append the no-op entry."""
        self._SyncObj__onBecomeLeader()

    def request_vote(self, candidate: NodeId, term: int, last_index: int, last_term: int) -> bool:
        """Handle a vote request, and return whether the vote was granted."""
        self._replies.latest = None
        self._SyncObj__onMessageReceived(
            Node(candidate),
            {
                "type": "request_vote",
                "term": term,
                "last_log_index": last_index,
                "last_log_term": last_term,
            },
        )
        return self._replies.latest is not None

    def count_vote(self, voter: NodeId) -> None:
        """Count a vote of this term, and become the leader if it completes a majority."""
        self._SyncObj__onMessageReceived(voter, {"type": "response_vote", "term": self.term})

    # -------------------------------------------------------------- replication

    def follow(self, leader: NodeId) -> None:
        """Accept the leader of this term, without committing anything."""
        if self.is_leader:
            raise self._two_leaders(leader)
        self._SyncObj__onMessageReceived(
            leader, {"type": "append_entries", "term": self.term, "commit_index": self.commit_index}
        )

    def append_entries(
        self, leader: NodeId, after: tuple[int, int], entries: list[WireEntry], commit: int
    ) -> Index | None:
        """Accept the leader of this term, replace all entries after an index and term, and commit.

        Returns:
            The index to acknowledge, or None if the log has no such entry and is unchanged.
        """
        if self.is_leader:
            raise self._two_leaders(leader)
        known = self.leader_commit_index if self.leader_id == leader else self.commit_index
        numbered = enumerate(entries, after[0] + 1)
        self._replies.latest = None
        self._SyncObj__onMessageReceived(
            leader,
            {
                "type": "append_entries",
                "term": self.term,
                "commit_index": commit,
                "prevLogIdx": after[0],
                "prevLogTerm": after[1],
                "entries": [(command, index, term) for index, (term, command) in numbered],
            },
        )
        reply: Any = self._replies.latest
        if reply["success"]:
            return Index(reply["next_node_idx"] - 1)
        self.leader_commit_index = known
        return None

    def _two_leaders(self, other: NodeId) -> SafetyViolationError:
        return SafetyViolationError(f"two leaders in term {self.term}: this node and {other}")

    def acknowledge(self, follower: NodeId, index: int) -> None:
        """Record that a follower holds this leader's log up to `index`."""
        next_index = self.next_indexes[follower]
        self._SyncObj__onMessageReceived(
            follower,
            {"type": "next_node_idx", "next_node_idx": index + 1, "success": True, "reset": False},
        )
        # The library moves the next index back over the entries in flight.
        self.next_indexes[follower] = next_index

    def propose(self, command: bytes, waiter: Waiter | None) -> None:
        """Append an entry to this leader's log."""
        if not self.is_leader:
            raise SafetyViolationError("only the leader may propose an entry")
        self._applyCommand(command, waiter)
        self._checkCommandsToApply()

    def apply(self, last: Index) -> None:
        """Add the committed entries up to `last` to `Ready`, and call their callbacks."""
        # The library applies up to its commit index, however long that takes.
        commit, self.commit_index = self.commit_index, last
        try:
            self._SyncObj__applyLogEntries()
        finally:
            self.commit_index = commit

    # ---------------------------------------------------------- replaced methods

    def _SyncObj__doApplyCommand(self, command: bytes) -> CommittedEntry:  # noqa: N802
        """Pass the next entry to the replica; the library would unpickle it."""
        index = Index(self.applied_index + 1)
        term = Term(self._local.log.term_at(index) or 0)
        entry = CommittedEntry(index, term, command[0], memoryview(command)[1:], None)
        self._local.ready.committed.append(entry)
        return entry

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Defer a broadcast to the end of the step."""
        self.broadcast_requested = True

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> NoReturn:  # noqa: N802, N803
        raise SafetyViolationError("PySyncObj tried to load a snapshot, which only raftkv may do")

    def _SyncObj__tryLogCompaction(self) -> NoReturn:  # noqa: N802
        raise SafetyViolationError("PySyncObj tried to compact the log, which only raftkv may do")

    def _onTick(self, timeToWait: float = 0.0) -> NoReturn:  # noqa: N802, N803
        raise SafetyViolationError("PySyncObj tried to run its own event loop")


for _alias, _name in _ALIASES.items():
    setattr(Raft, _alias, getattr(Raft, _name))
