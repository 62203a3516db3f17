"""The input and output types of one consensus step.

`RaftCore.step` computes and `Replica` performs the I/O. A `Ready` is the entire contract between
them, so safety depends on the replica performing its effects in this order:

1. Write the records to the WAL in one write, numbered `Ready.sequence`.
2. Send each message once the write that it depends on is synced. A leader's appends need not wait
   for the entries that they carry.
3. Apply the committed entries to the store, in order.
4. Reply to failed proposals and to reads.

A vote or an acknowledgement that was sent must survive a crash of this node. Messages may be lost,
duplicated or delayed; records may not.

Nothing here performs I/O, reads a clock or interprets a payload. The types that every step creates
are structs, which take a fraction of the time of a named tuple to build.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec import Struct, field

from raftkv.engine.log_on_disk import EvictedEntries
from raftkv.types import (
    Configuration,
    EntryId,
    HardState,
    Index,
    LeaderTime,
    Member,
    MembershipChange,
    NodeId,
    SnapshotMeta,
    Term,
    WriteSequence,
)

# ---------------------------------------------------------------- log entries

# First byte of every entry. 0 and 1 are PySyncObj's REGULAR and NO_OP, with the same meaning. The
# library unpickles its kinds 2 (MEMBERSHIP) and 3 (VERSION), so they are always rejected.
KIND_COMMANDS: Final = 0
KIND_NOOP: Final = 1
KIND_CONFIGURATION: Final = 4
KINDS: Final = frozenset((KIND_COMMANDS, KIND_NOOP, KIND_CONFIGURATION))

# An entry as PySyncObj keeps it: (kind byte + payload, index, term).
LogEntry = tuple[bytes, int, int]

# ---------------------------------------------------------------- WAL records


class EntryRecord(Struct, frozen=True):
    """Appends one entry; its index is the log's last index plus one."""

    index: Index
    term: Term
    command: bytes  # kind byte + payload


class HardStateRecord(NamedTuple):
    """Sets the current term and vote."""

    term: Term
    vote: NodeId | None


class TruncateRecord(NamedTuple):
    """Drops the entries from `first` on, which conflict with the leader's."""

    first: Index


class SnapshotRecord(NamedTuple):
    """Restarts the log after a durable snapshot, and invalidates all earlier entries."""

    index: Index  # type: ignore[assignment]  # hides tuple.index
    term: Term


WalRecord = EntryRecord | HardStateRecord | TruncateRecord | SnapshotRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveredLog:
    """The contents of the WAL at startup.

    Attributes:
        hard_state: Latest term and vote.
        base_index: Index before the first entry: 0, or a snapshot's index.
        base_term: Term at `base_index`.
        entries: Consecutive entries up to the last one, starting after the base or after the
            evicted entries.
        commit_hint: Lower bound of the commit index; must be clamped to the log.
        sequence: Highest write sequence found; new writes use higher ones.
        evicted: Entries after the base that were not kept in memory. All are committed, and are
            applied before the engine starts.
        configurations: The configuration entries among the evicted ones.
    """

    hard_state: HardState
    base_index: Index
    base_term: Term
    entries: list[LogEntry]
    commit_hint: Index
    sequence: WriteSequence
    evicted: EvictedEntries | None = None
    configurations: tuple[LogEntry, ...] = ()

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, which may be the base index; None outside the log."""
        first = self.entries[0][1] if self.entries else None
        if first is not None and index >= first:
            position = index - first
            return self.entries[position][2] if position < len(self.entries) else None
        if self.evicted is not None:
            return self.evicted.term_at(index)
        return self.base_term if index == self.base_index else None


# ---------------------------------------------------------------- step input


class PeerHello(NamedTuple):
    """The state that a peer reported in the handshake of its link.

    Attributes:
        disk_id: Id of its data directory.
        term: Its term at that time.
        last_index: Its last log index at that time.
        founding: Its log contains nothing beyond the first configuration.
        admitted: Its disk counts towards quorums. False while a new or wiped node waits for
            admission.
        refusal_ms: How long it refuses to vote for another node after a message from a leader, and
            after it starts.
        cluster_version: Newest cluster version that it supports.
        version: Its raftkv release.
        misplaced: The addresses in its config file differ from those in the cluster's
            configuration.
        skipped: Entries that it does not apply (`raftkv wal skip`).
        witness: Its data directory is a witness's.
    """

    disk_id: str
    term: int
    last_index: int
    founding: bool
    admitted: bool
    refusal_ms: int = 0
    cluster_version: int = 0
    version: str = ""
    misplaced: bool = False
    skipped: tuple[EntryId, ...] = ()
    witness: bool = False


class PeerUp(NamedTuple):
    """Engine input: a connection to a peer was established."""

    node: NodeId
    hello: PeerHello


class PeerDown(NamedTuple):
    """Engine input: the connection to a peer was lost."""

    node: NodeId


class PeerGone(NamedTuple):
    """Engine input: a new connection to a peer ended unanswered. The peer may still be alive."""

    node: NodeId


class PeerMessage(Struct, frozen=True):
    """One message from an authenticated member, still encoded."""

    node: NodeId
    body: bytes


class PeerBusy(NamedTuple):
    """Engine input: a member has announced that it is executing a long command.

    Attributes:
        term: The member's term.
        hold_ms: How much longer than usual it may be silent; 0 once it has finished.
        leads: It is the leader of that term.
    """

    node: NodeId
    term: int
    hold_ms: int
    leads: bool


class PeerSending(NamedTuple):
    """Engine input: bytes keep arriving from a member, and its messages may wait behind them."""

    node: NodeId


class PeerApplied(NamedTuple):
    """Engine input: a member's applied index, and whether that is close to the commit index."""

    node: NodeId
    applied_index: Index
    keeps_up: bool


class PeerFitness(NamedTuple):
    """Engine input: how unfit a member is to lead. 0 is fit, and more is worse.

    Attributes:
        sync_ms: How long its syncs typically take; 0 if that is unknown.
    """

    node: NodeId
    unfitness: int
    sync_ms: int = 0


class PeerDisk(NamedTuple):
    """Engine input: what a member has said about its disk since its hello.

    Attributes:
        new_disk_id: It was an old copy, and has taken this id; otherwise empty.
        syncs: It acknowledges only entries that it has synced.
    """

    node: NodeId
    new_disk_id: str
    syncs: bool


class NewDisk(NamedTuple):
    """Engine input: this node's directory was an old copy, and has durably taken a new disk id."""

    disk_id: str


class Synced(Struct, frozen=True):
    """Engine input: every WAL write up to `sequence` is durable, after a sync of `took_ms`."""

    sequence: WriteSequence
    took_ms: int = 0


class DiskSpace(NamedTuple):
    """Engine input: the disk has become full, or has room for entries again.

    Attributes:
        full: A leader must propose nothing that needs this disk.
        has_margin: Although full, it can still store the entries of this step.
    """

    full: bool
    has_margin: bool = False


class SnapshotTaken(NamedTuple):
    """Engine input: a new snapshot is durable, so entries below `keep_from` can be dropped."""

    meta: SnapshotMeta
    keep_from: Index


class CompactLog(NamedTuple):
    """Engine input: drop the entries below `keep_from`, which an earlier snapshot covers."""

    keep_from: Index


class SnapshotReceived(NamedTuple):
    """Engine input: a snapshot from the leader is verified and durable, ready to install."""

    node: NodeId
    meta: SnapshotMeta


class EntriesRead(NamedTuple):
    """The entries that `Ready.wanted` requested from the WAL.

    Attributes:
        first: First index of the request.
        entries: Consecutive entries from `first` on; empty if compaction has removed them.
    """

    first: Index
    entries: list[LogEntry]


Inbound = (
    PeerUp
    | PeerDown
    | PeerGone
    | PeerMessage
    | PeerBusy
    | PeerSending
    | PeerApplied
    | PeerFitness
    | PeerDisk
    | NewDisk
    | Synced
    | DiskSpace
    | SnapshotTaken
    | CompactLog
    | SnapshotReceived
    | EntriesRead
)


class Proposal(Struct, frozen=True):
    """A request to append one entry.

    Attributes:
        payload: Opaque bytes, without the kind byte.
        token: Returned in exactly one `CommittedEntry` or `ProposalOutcome`.
        behind: Term and index of the entry that this one must directly follow, or it is rejected.
            None if it may follow any entry.
    """

    payload: bytes
    token: object
    behind: tuple[Term, Index] | None = None


class ChangeRequest(NamedTuple):
    """A request to append one configuration entry.

    Attributes:
        change: The membership change.
        token: Returned in exactly one `CommittedEntry` or `ProposalOutcome`.
    """

    change: MembershipChange
    token: object


# ---------------------------------------------------------------- step output


class CommittedEntry(Struct, frozen=True):
    """An entry to apply now, exactly once and in index order.

    Attributes:
        token: Token of the local proposal that became this entry, or None.
    """

    index: Index
    term: Term
    kind: int
    payload: memoryview
    token: object | None


class ProposalOutcome(NamedTuple):
    """The outcome of a local proposal that will not be returned as a `CommittedEntry`.

    Attributes:
        token: The proposal's token.
        definite: The proposal was not executed and never will be.
        reason: Human-readable explanation.
        lasting: A retry would fail too.
        position: The index and term of its entry, if this node may still apply that.
    """

    token: object
    definite: bool
    reason: str
    lasting: bool = False
    position: tuple[int, int] | None = None


class OutgoingMessage(Struct, frozen=True):
    """An encoded Raft message, and the WAL write that must be synced before it is sent."""

    node: NodeId
    body: bytes
    depends: WriteSequence


class ReadsReady(Struct, frozen=True):
    """Engine output: the reads up to `ticket` may be served once `index` is applied.

    Attributes:
        time: For a follower's reads, the leader's clocks at a moment after they arrived.
        disk_full: The leader could not log an entry then.
    """

    ticket: int
    index: Index
    time: LeaderTime | None = None
    disk_full: bool = False


class WantedEntries(NamedTuple):
    """Entries to read from the WAL for a follower. They arrive as `EntriesRead`.

    Attributes:
        last: Last index worth reading.
        bytes_max: Limit on the total size of the commands; the first entry is read regardless.
    """

    first: Index
    last: Index
    bytes_max: int


class LogRegression(NamedTuple):
    """A peer whose log is now shorter than it had acknowledged.

    Attributes:
        acknowledged: Last index that it had reported as durable.
        last_index: Its last index now.
    """

    node: NodeId
    acknowledged: Index
    last_index: Index


class Ready(Struct):
    """The I/O that one Raft step requires, in the order in which it must be performed."""

    sequence: WriteSequence
    records: list[WalRecord] = field(default_factory=list)
    commit_hint: Index = Index(0)
    messages: list[OutgoingMessage] = field(default_factory=list)
    install: SnapshotMeta | None = None
    committed: list[CommittedEntry] = field(default_factory=list)
    outcomes: list[ProposalOutcome] = field(default_factory=list)
    read_ticket: int = 0
    reads: ReadsReady | None = None
    reads_failed: bool = False
    # For follower reads: the ticket of this step's read index request (0 if there is no leader to
    # ask), the leader's replies, and whether the outstanding requests have failed.
    asked: int = 0
    index_answers: list[ReadsReady] = field(default_factory=list)
    asks_failed: bool = False
    wanted: tuple[WantedEntries, ...] = ()
    snapshot_peers: tuple[NodeId, ...] = ()
    configuration: Configuration | None = None
    # The nodes to keep links with, if they changed; see `RaftCore.contacts`.
    contacts: tuple[Member, ...] | None = None
    leader_changed: bool = False
    admission_changed: bool = False
    is_removed: bool = False
    violators: list[tuple[NodeId, str]] = field(default_factory=list)
    regressions: tuple[LogRegression, ...] = ()
