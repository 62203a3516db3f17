"""Words that every layer shares: identifiers, roles, membership and status.

Owns nothing that changes: all values here are immutable. No module below this
one exists, so nothing is imported from the package.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import NamedTuple, NewType

NodeId = NewType("NodeId", str)
Term = NewType("Term", int)
Index = NewType("Index", int)
# Number of one write to the WAL, from 1, never reused. Durability is tracked by
# it and never by an index: a truncation reuses indexes.
WriteSequence = NewType("WriteSequence", int)
# Index and term of a log entry.
EntryId = tuple[int, int]
# Limit: entries that a cluster can skip in its life; a handshake names them all.
SKIPPED_ENTRIES_MAX = 16


class Pairs(list[object]):
    """Keys and values in turn: a map in RESP3, one flat array in RESP2."""

    __slots__ = ()


class Couples(list[object]):
    """First and second parts in turn: arrays of two in RESP3, one flat array in RESP2."""

    __slots__ = ()


class Members(list[object]):
    """Elements that are all different: a set in RESP3, an array in RESP2."""

    __slots__ = ()


class Decimals(list[bytes]):
    """Decimal numbers, written out: doubles in RESP3, bulk strings in RESP2."""

    __slots__ = ()


class Table(list[object]):
    """Names and values in turn: a map in RESP3, an array of pairs in RESP2."""

    __slots__ = ()


class NoList(list[object]):
    """No list where one could be: null, and a null array in RESP2. Always empty."""

    __slots__ = ()


class Role(enum.StrEnum):
    """What a node is in its term."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"


class HardState(NamedTuple):
    """What must be durable before any message that shows it leaves (Raft, figure 2)."""

    term: Term
    vote: NodeId | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One node as the cluster's configuration names it.

    Attributes:
        id: Unique name, as in the node's config file.
        client: Advertised `host:port` of the Redis protocol.
        peer: Advertised `host:port` of the Raft protocol.
        disk_id: 32 hex digits naming the data directory whose votes and
            acknowledgements count, or empty while the cluster is being founded.
        voter: False for a learner, which receives the log but does not vote.
    """

    id: NodeId
    client: str
    peer: str
    disk_id: str = ""
    voter: bool = True


@dataclass(frozen=True, slots=True)
class Configuration:
    """All members of a cluster at one point of the log.

    Attributes:
        cluster_id: 32 hex digits, made by the first leader; empty before.
        members: Ordered by id.
    """

    cluster_id: str
    members: tuple[Member, ...]

    def member(self, node_id: str) -> Member | None:
        """Return the member of that name, or None."""
        for member in self.members:
            if member.id == node_id:
                return member
        return None

    @property
    def voters(self) -> tuple[Member, ...]:
        """Members whose votes and acknowledgements count."""
        return tuple(member for member in self.members if member.voter)

    @property
    def quorum(self) -> int:
        """How many voters decide: more than half."""
        return len(self.voters) // 2 + 1


class ChangeKind(enum.StrEnum):
    """What a change of the membership does to its one member."""

    ADD = "add"
    PROMOTE = "promote"
    DEMOTE = "demote"
    REMOVE = "remove"
    MOVE = "move"


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipChange:
    """One change of the membership, as an operator asks for it.

    Attributes:
        kind: A new member starts as a learner; only a promoted one votes.
        node: The member that is added, promoted, demoted, removed or moved.
        client: Its advertised client address, for `ADD` and `MOVE`.
        peer: Its advertised peer address, for `ADD` and `MOVE`.
    """

    kind: ChangeKind
    node: NodeId
    client: str = ""
    peer: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMeta:
    """What a snapshot stands for; the first frame of its file.

    Attributes:
        index: Last log index whose effects are inside.
        term: Term of the entry at `index`.
        configuration: In force at `index`.
        state_hash: Rolling state hash after applying `index` (16 bytes).
        image_hash: Digest over the image, recomputed when it is loaded (16 bytes).
        log_time_ms: Log time after applying `index`.
        lease_time_ms: Lease time after applying `index`.
        revision: Cluster-wide revision after applying `index`.
        keys: Number of keys in the image.
    """

    index: Index
    term: Term
    configuration: Configuration
    state_hash: bytes
    image_hash: bytes
    log_time_ms: int
    lease_time_ms: int
    revision: int
    keys: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """What the leader knows of one other member.

    Attributes:
        silent_ms: How long ago it last answered; at most since this node leads.
    """

    id: NodeId
    connected: bool
    match_index: Index
    voter: bool
    silent_ms: int = 0


# From which difference on a wall clock counts as wrong.
CLOCK_ERROR_MS_MAX = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Saving:
    """What a node did about snapshots, as Redis tells it of its RDB files.

    Attributes:
        in_progress: One is being taken.
        saved_ms: Wall clock time of the last one's end; that of the start before the first.
        duration_ms: How long it took; -1 before the first.
        changes: Revisions since then.
        failed: The last attempt found no space, or the states of the nodes differ.
    """

    in_progress: bool = False
    saved_ms: int = 0
    duration_ms: int = -1
    changes: int = 0
    failed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """Frozen view of a node, for INFO, RAFT STATUS, health checks and the CLI.

    Attributes:
        commit_index: Last index that this node knows to be committed.
        leader_commit_index: The same of the leader, as it said about a second ago;
            0 if it has said nothing. A node that waits for a snapshot learns of
            commits in no other way.
        durable_index: Last index that its own disk holds. It can be behind what is applied,
            since the disks of a majority are enough for that.
        keys_expiring: How many of the keys have a deadline.
        history_oldest_revision: Oldest revision at which the store can be read.
        history_events: Changes held.
        history_bytes: What they count for; see `raftkv.kv.state.history`.
        dataset_bytes: What all keys count for, as `kv.state.memory_accounting` says.
        dataset_bytes_max: The limit of it that is in force; 0 for none.
        leases: How many there are, those being removed included.
        level: Formats and commands that all members know, as `raftkv.kv.catalog.cluster_version`
            says.
        clock_error_ms: How far this node's wall clock is ahead of log time; negative behind.
        address_warning: That this node's config file and the cluster give it different
            addresses, and what to do; empty if they do not.
        password_warning: That everybody who reaches this node may do everything; empty if not.
        certificate_warning: That this node's certificate ends soon, or that a changed one is
            not in use, and why; empty if neither.
        waits_to_be_added: It is new, and no member of the cluster that it found.
        upgrade_waits_for: Members that are older than this node, or down, so that what
            is new in its version is not used yet.
        disk_missing_bytes: What has to be freed before the log can have another segment;
            0 when none was refused.
        data_dir: Where.
        saving: About snapshots.
        ttl_ms_average: About how long keys with a deadline still live.
        keyspace_hits: Reads of a key that was there, on this node.
        keyspace_misses: Reads of one that was not.
        expired_keys: Keys removed because their time was over.
    """

    node_id: NodeId
    role: Role
    term: Term
    leader_id: NodeId | None
    commit_index: Index
    applied_index: Index
    first_index: Index
    last_index: Index
    snapshot_index: Index
    configuration: Configuration
    state_hash: str
    state_hash_index: Index
    keys: int
    log_time_ms: int
    revision: int
    disk_full: bool
    admitted: bool
    leader_commit_index: Index = Index(0)
    durable_index: Index = Index(0)
    waiting_for: tuple[NodeId, ...] = ()
    peers: tuple[PeerStatus, ...] = field(default=())
    log_memory_bytes: int = 0
    log_memory_entries: int = 0
    keys_expiring: int = 0
    history_oldest_revision: int = 0
    history_events: int = 0
    history_bytes: int = 0
    dataset_bytes: int = 0
    dataset_bytes_max: int = 0
    leases: int = 0
    level: int = 0
    clock_error_ms: int = 0
    address_warning: str = ""
    certificate_warning: str = ""
    password_warning: str = ""
    waits_to_be_added: bool = False
    upgrade_waits_for: tuple[NodeId, ...] = ()
    disk_missing_bytes: int = 0
    data_dir: str = ""
    saving: Saving = field(default_factory=Saving)
    ttl_ms_average: int = 0
    keyspace_hits: int = 0
    keyspace_misses: int = 0
    expired_keys: int = 0

    @property
    def leader(self) -> Member | None:
        """The member that is believed to lead, if it is known."""
        return self.configuration.member(self.leader_id) if self.leader_id else None

    @property
    def disk_warning(self) -> str:
        """What is wrong with the space on the disk and what to do; empty if nothing is."""
        if not self.disk_full and not self.disk_missing_bytes:
            return ""
        state = "disk full: no writes are taken" if self.disk_full else "disk nearly full"
        missing_mib = -(-self.disk_missing_bytes // (1 << 20))
        return f"{state}; free {missing_mib} MiB more in {self.data_dir}"

    @property
    def clock_warning(self) -> str:
        """That this machine's clock is wrong, and what to do; empty if it is not."""
        if abs(self.clock_error_ms) <= CLOCK_ERROR_MS_MAX:
            return ""
        way = "ahead of" if self.clock_error_ms > 0 else "behind"
        seconds = abs(self.clock_error_ms) / 1000
        return (
            f"the clock of this machine is {seconds:,.0f} s {way} the cluster's time: set it, or "
            "let NTP do it"
        )

    @property
    def warnings(self) -> tuple[str, ...]:
        """What is wrong although clients may be sent here."""
        warnings = (
            self.disk_warning,
            self.clock_warning,
            self.certificate_warning,
            self.password_warning,
        )
        return tuple(text for text in warnings if text)

    @property
    def lag_entries(self) -> int:
        """Entries known to be committed anywhere and not applied here."""
        return max(0, max(self.commit_index, self.leader_commit_index) - self.applied_index)

    @property
    def quorum(self) -> int:
        """How many voters decide."""
        return self.configuration.quorum
