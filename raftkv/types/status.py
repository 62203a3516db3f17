"""The status of a node, and the warnings that follow from it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Annotated, Final

from raftkv.types.cluster import Configuration, Index, Member, MemberRole, NodeId, Role, Term
from raftkv.types.status_places import METRIC, RAFT, REPORT


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """The leader's view of another member.

    Attributes:
        silent_ms: Time since its last response, at most the time since this node became leader.
        applied_index: What it reported as applied about a second ago; 0 if unknown.
    """

    id: NodeId
    connected: bool
    match_index: Index
    voter: bool
    silent_ms: int = 0
    applied_index: Index = Index(0)


# A wall clock that differs from the cluster's time by more than this triggers a warning.
CLOCK_ERROR_MS_MAX = 1000
# Using this share of `maxmemory`, or of a database's or the process's limit, triggers a warning.
NEAR_LIMIT_SHARE = 0.9

_TOO_EARLY = (
    "behind: this node serves no client until the leader has raised the cluster version; that "
    "needs free disk space, and a leader of 0.7.0 needs every member to be up and upgraded"
)
TOO_OLD_ADVICE = "upgrade all nodes to 0.7.0 first, or stop them and upgrade them together"
# Why there is no link to a member that this release does not run beside.
TOO_OLD_CAUSE = f"it is older than 0.7.0: {TOO_OLD_ADVICE}"


def size_text(size_bytes: int) -> str:
    """Return a size for a warning, such as `93.1 MiB`."""
    for unit, shift in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size_bytes >> shift:
            return f"{size_bytes / (1 << shift):.1f} {unit}"
    return f"{size_bytes} bytes"


def duration_text(seconds: int) -> str:
    """Return a duration in its two largest units, such as `1 d 2 h`."""
    counts = (seconds // 86_400, seconds // 3600 % 24, seconds // 60 % 60, seconds % 60)
    parts = [*zip(counts, ("d", "h", "min", "s"), strict=True)]
    first = next((position for position, count in enumerate(counts) if count), 0)
    return " ".join(f"{count} {unit}" for count, unit in parts[first : first + 2] if count) or "0 s"


def fence_text(databases: Sequence[int]) -> str:
    """Return the warning about fenced databases, if there are any. It has no other numbers."""
    if not databases:
        return ""
    named = f"{'the databases' if databases[1:] else 'database'} {', '.join(map(str, databases))}"
    return (
        f"writes to {named} are refused, because a live move leaves them to Redis: end a move into "
        "the cluster with `raftkv switch` or `raftkv import URL --cancel`. After a move back, "
        "write to Redis, or lift the fence with RAFT MOVESET, as the guide to migration shows"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotStats:
    """Snapshot statistics, shown in place of Redis' RDB save statistics.

    Attributes:
        in_progress: Whether a snapshot is being taken.
        saved_ms: Wall clock time when the last snapshot finished; initially the node's start time.
        duration_ms: Duration of the last snapshot; -1 before the first.
        changes: Revisions since the last snapshot.
        failed: Whether the last attempt ran out of space, or the nodes' states differ.
    """

    in_progress: bool = False
    saved_ms: int = 0
    duration_ms: int = -1
    changes: int = 0
    failed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FileStats:
    """The checks and repairs of a node's files since it started."""

    # fmt: off
    # Before the first check, this is the node's start.
    checked_ms: Annotated[int, "raft_file_check_time_ms", "raftkv_file_check_time_seconds",
        "report:files_checked_ms",
        "Unix time at which the last complete check of all files began"] = 0
    passes: Annotated[int, "Number of complete checks"] = 0
    read_bytes: Annotated[int, "Bytes that checks have read"] = 0
    repairs: Annotated[int, "raft_file_repairs", "report:file_repairs",
        "Number of damaged or missing files that were replaced"] = 0
    repaired_ms: Annotated[int, "raftkv_file_repair_time_seconds",
        "Unix time of the last repair of a file; 0 if none since the start"] = 0
    repairing: Annotated[str, "A file that is being repaired, or empty"] = ""
    needs_space: Annotated[bool, "Whether that repair waits for disk space"] = False
    set_aside: Annotated[int, "Number of files in `damaged/`"] = 0
    check_error: Annotated[str, "Why the files cannot be checked, or empty"] = ""
    # fmt: on


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheStatus:
    """A cache rule with its figures. For a keep rule, they and `bytes_max` are 0."""

    # fmt: off
    db: int
    prefix: bytes
    bytes_max: Annotated[int, "raftkv_cache_bytes_max",
        "Size above which the cache's keys are evicted"]
    used_bytes: Annotated[int, "raftkv_cache_bytes",
        "Accounted size of the cache, as the leader counts it"] = 0
    keys: Annotated[int, "raftkv_cache_keys",
        "Number of keys in the cache, as the leader counts them"] = 0
    hits: Annotated[int, "raftkv_cache_hits_total",
        "Reads of the cache on this node that found their key"] = 0
    misses: Annotated[int, "raftkv_cache_misses_total",
        "Reads of the cache on this node that found no key"] = 0
    evicted_keys: Annotated[int, "raftkv_cache_evicted_keys_total",
        "Keys evicted from the cache; the same on every data node, so do not add them up"] = 0
    # fmt: on


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseStatus:
    """The memory of one database.

    Attributes:
        used_bytes: Accounted size of its keys, including expired ones that await removal.
        bytes_max: Its limit; 0 for none.
    """

    db: int
    used_bytes: int
    bytes_max: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexStatus:
    """A search index on one node."""

    # fmt: off
    name: bytes
    is_built: Annotated[bool, "raftkv_search_ready",
        "1 if the index is built; 0 while building or unavailable"]
    progress: Annotated[float, "Of its build, from 0 to 1"]
    documents: Annotated[int, "raftkv_search_documents", "Number of documents in the index"]
    failures: Annotated[int, "raftkv_search_failed_documents",
        "Documents left out, because a value does not fit its field"]
    terms: int
    used_bytes: Annotated[int, "raftkv_search_bytes",
        "Estimated memory of the index, without its documents"]
    backlog: Annotated[int, "raftkv_search_backlog_keys",
        "Changed keys that the index has yet to take in"]
    searches: Annotated[int, "raftkv_search_queries_total", "Searches of the index on this node"]
    error: Annotated[str, "Why the node cannot hold the index; empty if it can"]
    # fmt: on

    @property
    def state(self) -> str:
        return "unavailable" if self.error else "ready" if self.is_built else "building"


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """Immutable view of a node, for INFO, RAFT STATUS, health checks and the CLI.

    A field's annotation says where it is shown; see `status_places`. /api/status has all fields.

    A field or property `KIND_warning` is a message for the operator, or empty. Its name alone puts
    it into RAFT STATUS, `warnings_by_kind`, the metric `raftkv_warning` and the report.
    """

    # fmt: off
    # The node and its cluster.
    node_id: Annotated[NodeId, RAFT, "report:id", "This node's id"]
    role: Annotated[Role, RAFT, "Its role in the current term"]
    term: Annotated[Term, RAFT, METRIC, REPORT, "Current term"]
    leader_id: Annotated[NodeId | None, RAFT, "The leader, if this node knows one"]
    configuration: Configuration
    peers: tuple[PeerStatus, ...] = ()
    admitted: Annotated[bool, RAFT, METRIC, REPORT,
        "1 when the cluster has admitted this node's data directory, so that its votes count"]
    waiting_for: Annotated[tuple[NodeId, ...], RAFT,
        "The members that the first election waits for"] = ()
    waits_to_be_added: Annotated[bool, "It is new, and its cluster has not added it"] = False
    level: Annotated[int, RAFT, "The cluster version; see `kv.catalog.cluster_version`"] = 0
    upgrade_waits_for: Annotated[tuple[NodeId, ...], RAFT,
        "Members that delay the next cluster version, because they are down or older"] = ()
    is_too_early: Annotated[bool,
        "Its store has yet to reach a cluster version at which clients are served"] = False

    # The log.
    commit_index: Annotated[Index, RAFT, METRIC, REPORT, "Last log index known to be committed"]
    applied_index: Annotated[Index, RAFT, METRIC, REPORT, "Last log index applied"]
    first_index: Annotated[Index, RAFT, METRIC, REPORT, "First log index still kept"]
    last_index: Annotated[Index, RAFT, METRIC, REPORT, "Last log index"]
    snapshot_index: Annotated[Index, RAFT, METRIC, REPORT, "Index of the newest snapshot"]
    leader_commit_index: Annotated[Index,
        "The leader's, as far as this node has heard, or 0; it may be beyond the log"] = Index(0)
    durable_index: Annotated[Index, RAFT,
        "Last index synced to this node's disk; it can trail the applied index"] = Index(0)
    is_behind: Annotated[bool, "It has yet to catch up; see `replica.cluster.catch_up`"] = False
    apply_lag_ms: Annotated[int, RAFT, "raftkv_apply_lag_seconds",
        "Time for which the oldest unapplied entry is known to be committed"] = 0
    log_memory_bytes: Annotated[int, RAFT, METRIC,
        "Memory used by the log entries held in memory"] = 0
    log_memory_entries: Annotated[int, RAFT, METRIC,
        "Log entries in memory; older ones are only on disk"] = 0

    # The store.
    state_hash: Annotated[str, RAFT, REPORT, "The hash of all applied entries; empty on a witness"]
    state_hash_index: Annotated[Index, RAFT, "The last entry that it covers"]
    keys: Annotated[int, METRIC, REPORT, "Number of keys"]
    keys_expiring: Annotated[int, "Number of keys with a TTL"] = 0
    ttl_ms_average: Annotated[int, "Their estimated average TTL"] = 0
    expired_keys: Annotated[int, "Number of keys removed by expiry"] = 0
    keyspace_hits: Annotated[int, "Reads on this node that found their key"] = 0
    keyspace_misses: Annotated[int, "Reads on this node that did not"] = 0
    leases: Annotated[int, RAFT, METRIC, "Number of leases"] = 0
    revision: Annotated[int, RAFT, METRIC,
        "Current revision; grows with each change, and jumps at a restore or recovery"]
    history_oldest_revision: Annotated[int, RAFT, METRIC, "Oldest revision that can be read"] = 0
    history_events: Annotated[int, RAFT, METRIC, "Number of changes in the history"] = 0
    history_bytes: Annotated[int, RAFT, METRIC,
        "Accounted size of the keys and replaced values in the history"] = 0
    fenced_databases: Annotated[tuple[int, ...], "Those that a live move has fenced"] = ()
    search_indexes: tuple[IndexStatus, ...] = ()
    is_warming: Annotated[bool,
        "Since its start, this node has always been behind or building an index"] = False

    # Memory; see `kv.state.memory.memory_accounting`.
    dataset_bytes: Annotated[int, METRIC, REPORT, "Accounted size of all keys and values"] = 0
    dataset_bytes_max: Annotated[int, METRIC, REPORT,
        "Dataset size above which writes that may add data are rejected; 0 for no limit"] = 0
    databases: Annotated[tuple[DatabaseStatus, ...],
        "Those with keys or a limit, in order; their sizes add up to `dataset_bytes`"] = ()
    capacity_bytes: Annotated[int, "raftkv_dataset_capacity_bytes",
        "Dataset size that the leader and a quorum have memory for; 0 while it is far off"] = 0
    node_capacity_bytes: Annotated[int, "raftkv_dataset_node_capacity_bytes",
        "Estimated dataset size that this node has memory for; 0 if it does not measure"] = 0
    caches: tuple[CacheStatus, ...] = ()
    evictable_bytes: Annotated[int, "raftkv_dataset_evictable_bytes", REPORT,
        "The part of raftkv_dataset_bytes that eviction can free"] = 0
    headroom_bytes: Annotated[int,
        "How far the dataset may exceed `maxmemory` until eviction has caught up"] = 0
    evicted_keys: Annotated[int, "Keys that the cluster has ever evicted"] = 0

    # The disk.
    data_dir: str = ""
    disk_full: Annotated[bool, RAFT, METRIC, REPORT,
        "1 while a full disk prevents appending log entries"]
    disk_missing_bytes: Annotated[int, RAFT,
        "Space to free before the next WAL segment can be allocated; 0 unless that failed"] = 0
    sync_ms: Annotated[int, RAFT, REPORT,
        "The longest of the typical, last and running sync; 0 if writes wait for none"] = 0
    saving: SnapshotStats = field(default_factory=SnapshotStats)
    files: FileStats = field(default_factory=FileStats)

    # Times.
    log_time_ms: Annotated[int, RAFT, "The replicated clock"]
    wall_offset_ms: Annotated[int, RAFT, "The cluster's time minus log time"] = 0
    clock_error_ms: Annotated[int, RAFT, "raftkv_clock_error_seconds",
        "Offset of the wall clock from the cluster's time; positive when the wall clock is ahead",
    ] = 0
    backup_time_ms: Annotated[int, RAFT, "raftkv_backup_time_seconds",
        "Unix time of the cluster's newest reported backup; 0 if none"] = 0
    backup_age_ms: Annotated[int, RAFT, "Time since then; -1 if there is none"] = -1
    archive_time_ms: Annotated[int, RAFT,
        "Unix time up to which the archive was reported complete; 0 if never"] = 0
    archive_lag_ms: Annotated[int, RAFT, "Time since then; -1 if never"] = -1

    # The warnings that other parts word, and when they are set.
    address_warning: Annotated[str, RAFT,
        "The config file and the cluster disagree on this node's addresses"] = ""
    archive_warning: Annotated[str, "`backup.archive_lag_seconds_max` is exceeded"] = ""
    backup_warning: Annotated[str, "`backup.age_seconds_max` is exceeded"] = ""
    budget_warning: Annotated[str, "Something that all users share is nearly used up"] = ""
    certificate_warning: Annotated[str, "One expires soon, or a new one failed to load"] = ""
    fitness_warning: Annotated[str, "It is unfit to lead; see `replica.cluster.fitness`"] = ""
    lua_warning: Annotated[str, "This node cannot run scripts, and another member can"] = ""
    maxclients_warning: Annotated[str, "This node refuses new connections"] = ""
    memory_warning: Annotated[str, "The process is near its memory limit, or `memory_full`"] = ""
    old_copy_warning: Annotated[str, "A directory that went back in time awaits admission"] = ""
    password_warning: Annotated[str, "Any client that reaches this node has full access"] = ""
    pause_warning: Annotated[str, "CLIENT PAUSE holds this node's clients"] = ""
    peer_warning: Annotated[str, "Members are too old, or unreachable for some seconds"] = ""
    pin_warning: Annotated[str, "An empty node waits for its cluster, or the node needs a pin"] = ""
    restore_warning: Annotated[str, "A restore in place is unfinished"] = ""
    script_warning: Annotated[str, "This node keeps refusing a script for a limit"] = ""
    search_warning: Annotated[str, "One of `search_indexes` is unavailable"] = ""
    settings_warning: Annotated[str, "The cluster ignores a value or cache rule of the file"] = ""
    slow_disk_warning: Annotated[str, "Syncs are slow; see `replica.cluster.slow_disk`"] = ""
    voters_warning: Annotated[str, "Exactly two members vote, witnesses included"] = ""
    # fmt: on

    @property
    def search_builds(self) -> Annotated[int, RAFT, "Number of indexes that this node is building"]:
        return sum(index.state == "building" for index in self.search_indexes)

    @property
    def leader(self) -> Member | None:
        """The current leader, if this node knows one."""
        return self.configuration.member(self.leader_id) if self.leader_id else None

    @property
    def has_leader(self) -> Annotated[bool, METRIC, "1 when a leader that holds the data is known"]:
        # An elected witness only hands over.
        leader = self.leader
        return self.leader_id is not None and not (leader and leader.is_witness)

    @property
    def member_role(self) -> MemberRole:
        """This node's role in the configuration; a node that is not in it counts as a learner."""
        member = self.configuration.member(self.node_id)
        return MemberRole.LEARNER if member is None else member.role

    @property
    def disk_warning(self) -> str:
        """A warning with advice if the disk is full or nearly full; otherwise empty."""
        if not self.disk_full and not self.disk_missing_bytes:
            return ""
        state = "disk full: no writes are taken" if self.disk_full else "disk nearly full"
        missing_mib = -(-self.disk_missing_bytes // (1 << 20))
        return f"{state}; free {missing_mib} MiB more in {self.data_dir}"

    @property
    def damage_warning(self) -> str:
        """A warning with advice during and after the repair of a file; otherwise empty."""
        files = self.files
        if files.repairing:
            advice = f"free space in {self.data_dir}, and " if files.needs_space else ""
            return (
                f"repairing: {files.repairing} is damaged or missing, and this node acknowledges "
                f"nothing until it is replaced; {advice}stop no node"
            )
        if files.check_error:
            return f"the files cannot be checked: {files.check_error}"
        if files.set_aside:
            return (
                "damaged files were replaced, and the disk may be failing: check it, then delete "
                f"{self.data_dir.rstrip('/')}/damaged"
            )
        return ""

    @property
    def clock_warning(self) -> str:
        """A warning with advice if this machine's clock is wrong; otherwise empty."""
        if abs(self.clock_error_ms) <= CLOCK_ERROR_MS_MAX:
            return ""
        way = "ahead of" if self.clock_error_ms > 0 else "behind"
        seconds = abs(self.clock_error_ms) / 1000
        return (
            f"the clock of this machine is {seconds:,.0f} s {way} the cluster's time: if the "
            "clock is wrong, set it, or let NTP do it. If it is right, correct the other clocks; "
            "the cluster follows when most voters agree, unless an upgrade is unfinished or writes "
            "have stopped"
        )

    @property
    def dataset_full(self) -> Annotated[bool, RAFT, METRIC, REPORT,
        "1 while writes that may add data are rejected because of maxmemory or full memory",
    ]:  # fmt: skip
        return self.maxmemory_reached or self.memory_full

    @property
    def memory_full(self) -> bool:
        """Whether writes that may add data are refused because the nodes lack memory."""
        return 0 < self.capacity_bytes < self.dataset_bytes and not self.headroom_bytes

    @property
    def maxmemory_reached(self) -> bool:
        """Whether writes that may add data are refused because of `maxmemory`."""
        return 0 < self.dataset_bytes_max < self.dataset_bytes - self.headroom_bytes

    @property
    def maxmemory_warning(self) -> str:
        """A warning with advice if the dataset is near `maxmemory` or over it; otherwise empty."""
        is_full = self.maxmemory_reached
        size = self.dataset_bytes - (0 if is_full else self.evictable_bytes)
        if not 0 < NEAR_LIMIT_SHARE * self.dataset_bytes_max <= size:
            return ""
        state = "reached: writes that add data are refused" if is_full else "is near"
        data = "the dataset" if size == self.dataset_bytes else "the data outside caches"
        return (
            f"maxmemory {state}; {data} has {size_text(size)} of "
            f"{size_text(self.dataset_bytes_max)}: delete keys, or raise it (CONFIG SET maxmemory)"
        )

    @property
    def database_limit_warning(self) -> str:
        """A warning with advice for each database that is near its limit; otherwise empty."""
        near = [db for db in self.databases if 0 < NEAR_LIMIT_SHARE * db.bytes_max <= db.used_bytes]
        if not near:
            return ""
        cached = {rule.db for rule in self.caches if rule.bytes_max}
        return "; ".join(
            f"database {one.db} has {size_text(one.used_bytes)} of its limit of "
            f"{size_text(one.bytes_max)}, at which its writes that add data are refused: "
            f"{'lower the size of its caches, ' if one.db in cached else ''}delete keys, or raise "
            f"the limit (RAFT DBLIMIT {one.db} SIZE)"
            for one in near
        )

    @property
    def fence_warning(self) -> str:
        """A warning with advice while a live move has fenced a database; otherwise empty."""
        return fence_text(self.fenced_databases)

    @property
    def majority_warning(self) -> str:
        """A warning if this node follows no leader and reaches too few voters; otherwise empty."""
        if self.leader_id not in (None, self.node_id) or self.waits_to_be_added:
            return ""
        reached = {self.node_id, *(peer.id for peer in self.peers if peer.connected)}
        missing = [
            one.id for one in self.configuration.members if one.id not in reached and one.voter
        ]
        if not missing or (count := len(self.configuration.voters)) - len(missing) >= self.quorum:
            return ""
        return (
            f"no majority: this node reaches {count - len(missing)} of {count} voters, "
            f"and writes need {self.quorum}; start or reconnect {', '.join(missing)}"
        )

    @property
    def lag_warning(self) -> str:
        """A warning if this node has too much to apply, or too old a store; otherwise empty."""
        if not self.is_behind or not self.lag_entries:
            return _TOO_EARLY if self.is_too_early and self.has_leader else ""
        return (
            f"behind: {self.lag_entries} committed entries are not applied yet; stop no other node "
            "until it has caught up"
        )

    def without_user_names(self) -> Status:
        """Return this status for a reader who may not list the users."""
        if not (self.script_warning or self.budget_warning):
            return self
        advice = "the node's log names it, as does `raftkv health` with an administrator's login"
        script = self.script_warning and f"a script is refused again and again: {advice}"
        budget = self.budget_warning and f"a shared budget is nearly used up: {advice}"
        return replace(self, script_warning=script, budget_warning=budget)

    @property
    def warnings_by_kind(self) -> dict[str, str]:
        """Each kind of warning with its text, which is empty while all is well."""
        return dict(zip(WARNING_KINDS, _read_warnings(self), strict=True))

    @property
    def warnings(self) -> tuple[str, ...]:
        """Problems that need attention. Most leave the node ready."""
        return tuple(filter(None, _read_warnings(self)))

    @property
    def lag_entries(self) -> Annotated[int, "raftkv_apply_lag_entries",
        "Entries committed and not yet applied",
    ]:  # fmt: skip
        return max(0, max(self.commit_index, self.leader_commit_index) - self.applied_index)

    @property
    def quorum(self) -> Annotated[int, RAFT, METRIC, "Number of voters needed for a quorum"]:
        return self.configuration.quorum


# These kinds are listed first, in this order; any other follows.
_MOST_URGENT: Final = (
    "majority", "disk", "slow_disk", "damage", "maxmemory", "database_limit", "memory", "peer",
    "clock", "certificate", "password", "backup", "archive", "settings", "restore", "pin",
    "old_copy", "voters", "lag", "fitness", "lua", "search", "script", "budget",
)  # fmt: skip
_DECLARED = {name.removesuffix("_warning") for name in vars(Status) if name.endswith("_warning")}
# A wrong address is not among them, because it is a reason why the node is not ready.
WARNING_KINDS: Final = (*_MOST_URGENT, *sorted(_DECLARED - {*_MOST_URGENT, "address"}))
_read_warnings: Final = attrgetter(*(f"{kind}_warning" for kind in WARNING_KINDS))
