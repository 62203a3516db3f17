"""The status of a node, and the warnings that follow from it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from raftkv.types.cluster import Configuration, Index, Member, MemberRole, NodeId, Role, Term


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
    """The checks and repairs of a node's files since it started.

    Attributes:
        checked_ms: Wall clock time at which the last complete check began, or the node started.
        passes: Number of complete checks.
        read_bytes: Bytes that checks have read.
        repairs: Number of damaged or missing files that were replaced.
        repaired_ms: Wall clock time of the last repair; 0 if there was none.
        repairing: A file that is being repaired, or empty.
        needs_space: Whether that repair waits for disk space.
        set_aside: Number of files in `damaged/`.
        check_error: Why the files cannot be checked, or empty.
    """

    checked_ms: int = 0
    passes: int = 0
    read_bytes: int = 0
    repairs: int = 0
    repaired_ms: int = 0
    repairing: str = ""
    needs_space: bool = False
    set_aside: int = 0
    check_error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheStatus:
    """A cache rule with its figures, which are 0 for a keep rule.

    Attributes:
        bytes_max: The size of the cache; 0 for a keep rule.
        used_bytes: Accounted size of its evictable keys, as the leader last reported it.
        keys: Their number.
        hits: Reads on this node that found their key.
        misses: Reads on this node that did not.
        evicted_keys: Keys evicted since the rule was added; the same on all data nodes.
    """

    db: int
    prefix: bytes
    bytes_max: int
    used_bytes: int = 0
    keys: int = 0
    hits: int = 0
    misses: int = 0
    evicted_keys: int = 0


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
    """A search index on one node.

    Attributes:
        progress: Of its build, from 0 to 1.
        failures: Documents that are left out, because a value does not fit its field.
        used_bytes: Estimated memory, without the documents.
        backlog: Changed keys that are not indexed yet.
        searches: Those executed since the build.
        error: Why the node cannot hold the index; empty if it can.
    """

    name: bytes
    is_built: bool
    progress: float
    documents: int
    failures: int
    terms: int
    used_bytes: int
    backlog: int
    searches: int
    error: str

    @property
    def state(self) -> str:
        return "unavailable" if self.error else "ready" if self.is_built else "building"


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """Immutable view of a node, for INFO, RAFT STATUS, health checks and the CLI.

    Each `*_warning` is a message for the operator, or empty.

    Attributes:
        commit_index: Last index that this node knows to be committed.
        leader_commit_index: The commit index that the leader last named, or 0. It may be beyond
            this node's log.
        is_behind: Whether this node has yet to catch up; see `replica.cluster.catch_up`.
        apply_lag_ms: For how long the oldest unapplied entry is known to be committed.
        durable_index: Last index synced to this node's disk. It can trail the applied index, since
            a commit needs only a majority's disks.
        keys_expiring: Number of keys with a TTL.
        history_oldest_revision: Oldest revision at which the store can be read.
        history_events: Number of changes in the history.
        history_bytes: Their accounted size; see `raftkv.kv.state.history.history`.
        dataset_bytes: Accounted size of all keys; see `kv.state.memory.memory_accounting`.
        dataset_bytes_max: The effective `maxmemory`; 0 for no limit.
        databases: Those with keys or a limit, in order; their sizes add up to `dataset_bytes`.
        fenced_databases: Those that refuse writes during or after a live move.
        capacity_bytes: The dataset size that the leader and a quorum have memory for; 0 while the
            dataset is far from it.
        node_capacity_bytes: The size that this node has memory for; 0 if it does not measure.
        evictable_bytes: The part of `dataset_bytes` that is in caches.
        headroom_bytes: How far the dataset may exceed `maxmemory` until eviction has caught up.
        evicted_keys: Keys that the cluster has ever evicted.
        leases: Number of leases, including those being removed.
        level: The cluster version; see `raftkv.kv.catalog.cluster_version`.
        clock_error_ms: This node's wall clock minus the cluster's time.
        wall_offset_ms: The cluster's time minus log time: the sum of all steps of the clocks.
        address_warning: Set if the config file and the cluster disagree on this node's addresses.
        fitness_warning: Set if this voter is unfit to lead; see `replica.cluster.fitness`.
        lua_warning: Set if this node cannot run scripts, and another member can.
        password_warning: Set if any client that reaches this node has full access.
        certificate_warning: Set if the certificate expires soon, or a new one failed to load.
        memory_warning: Set if the process is near its memory limit, or `memory_full`.
        peer_warning: Set if members are too old, or unreachable for some seconds; names the causes.
        pin_warning: Set if an empty node waits for its cluster, or the node needs a pin.
        old_copy_warning: Set while a directory that went back in time waits to be admitted again.
        voters_warning: Set if exactly two members vote, witnesses included.
        waits_to_be_added: Whether this node is new and found a cluster that has not added it.
        upgrade_waits_for: Members that delay a cluster version upgrade because they are down or
            older than this node.
        disk_missing_bytes: Space to free before the next WAL segment can be allocated; 0 unless an
            allocation failed.
        sync_ms: How long a sync of the log may take now: the longest of the typical, the last and
            the running one. 0 if writes do not wait for syncs.
        slow_disk_warning: Set if syncs hang or stay slow; see `replica.cluster.slow_disk`.
        backup_time_ms: Wall time of the newest reported backup; 0 if there is none.
        backup_age_ms: Time since then; -1 if there is none.
        archive_time_ms: Wall time up to which the archive was reported complete; 0 if never.
        archive_lag_ms: Time since then; -1 if never.
        backup_warning: Set if `backup.age_seconds_max` is exceeded.
        archive_warning: Set if `backup.archive_lag_seconds_max` is exceeded.
        settings_warning: Set if the cluster ignores a changed value or the cache rules of the file.
        restore_warning: Set while a restore in place is unfinished.
        budget_warning: Set while one user holds most of something that all users share.
        script_warning: Set while this node keeps refusing a script for a limit.
        search_warning: Set if one of `search_indexes` is unavailable.
        is_too_early: Its store has yet to reach a cluster version at which clients are served.
        is_warming: Since its start, this node has always been behind or building an index.
        saving: Snapshot statistics.
        ttl_ms_average: Estimated average TTL of the keys that have one.
        keyspace_hits: Reads on this node that found their key.
        keyspace_misses: Reads on this node that did not.
        expired_keys: Number of keys removed by expiry.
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
    databases: tuple[DatabaseStatus, ...] = ()
    fenced_databases: tuple[int, ...] = ()
    leases: int = 0
    level: int = 0
    clock_error_ms: int = 0
    wall_offset_ms: int = 0
    address_warning: str = ""
    fitness_warning: str = ""
    lua_warning: str = ""
    certificate_warning: str = ""
    password_warning: str = ""
    memory_warning: str = ""
    peer_warning: str = ""
    pin_warning: str = ""
    old_copy_warning: str = ""
    voters_warning: str = ""
    waits_to_be_added: bool = False
    upgrade_waits_for: tuple[NodeId, ...] = ()
    disk_missing_bytes: int = 0
    sync_ms: int = 0
    slow_disk_warning: str = ""
    data_dir: str = ""
    saving: SnapshotStats = field(default_factory=SnapshotStats)
    files: FileStats = field(default_factory=FileStats)
    ttl_ms_average: int = 0
    keyspace_hits: int = 0
    keyspace_misses: int = 0
    expired_keys: int = 0
    backup_time_ms: int = 0
    backup_age_ms: int = -1
    archive_time_ms: int = 0
    archive_lag_ms: int = -1
    backup_warning: str = ""
    archive_warning: str = ""
    settings_warning: str = ""
    restore_warning: str = ""
    is_behind: bool = False
    apply_lag_ms: int = 0
    caches: tuple[CacheStatus, ...] = ()
    evictable_bytes: int = 0
    headroom_bytes: int = 0
    capacity_bytes: int = 0
    node_capacity_bytes: int = 0
    evicted_keys: int = 0
    search_indexes: tuple[IndexStatus, ...] = ()
    search_warning: str = ""
    script_warning: str = ""
    budget_warning: str = ""
    is_too_early: bool = False
    is_warming: bool = False

    @property
    def search_builds(self) -> int:
        """Number of search indexes that this node is building."""
        return sum(index.state == "building" for index in self.search_indexes)

    @property
    def leader(self) -> Member | None:
        """The current leader, if this node knows one."""
        return self.configuration.member(self.leader_id) if self.leader_id else None

    @property
    def has_leader(self) -> bool:
        """Whether a leader that serves clients is known; an elected witness only hands over."""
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
    def dataset_full(self) -> bool:
        """Whether writes that may add data are refused."""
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
        cached = {rule.db for rule in self.caches if rule.bytes_max}
        return "; ".join(
            f"database {one.db} has {size_text(one.used_bytes)} of its limit of "
            f"{size_text(one.bytes_max)}, at which its writes that add data are refused: "
            f"{'lower the size of its caches, ' if one.db in cached else ''}delete keys, or raise "
            f"the limit (RAFT DBLIMIT {one.db} SIZE)"
            for one in self.databases
            if 0 < NEAR_LIMIT_SHARE * one.bytes_max <= one.used_bytes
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
        voters = self.configuration.voters
        missing = [voter.id for voter in voters if voter.id not in reached]
        if not missing or len(voters) - len(missing) >= self.quorum:
            return ""
        return (
            f"no majority: this node reaches {len(voters) - len(missing)} of {len(voters)} voters, "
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
        budget = self.budget_warning and f"one user holds most of a shared budget: {advice}"
        return replace(self, script_warning=script, budget_warning=budget)

    @property
    def warnings_by_kind(self) -> dict[str, str]:
        """Each kind of warning with its text, which is empty while all is well."""
        return {
            "majority": self.majority_warning,
            "disk": self.disk_warning,
            "slow_disk": self.slow_disk_warning,
            "damage": self.damage_warning,
            "maxmemory": self.maxmemory_warning,
            "database_limit": self.database_limit_warning,
            "memory": self.memory_warning,
            "peer": self.peer_warning,
            "clock": self.clock_warning,
            "certificate": self.certificate_warning,
            "password": self.password_warning,
            "backup": self.backup_warning,
            "archive": self.archive_warning,
            "settings": self.settings_warning,
            "restore": self.restore_warning,
            "pin": self.pin_warning,
            "old_copy": self.old_copy_warning,
            "voters": self.voters_warning,
            "lag": self.lag_warning,
            "fitness": self.fitness_warning,
            "lua": self.lua_warning,
            "search": self.search_warning,
            "script": self.script_warning,
            "budget": self.budget_warning,
            "fence": self.fence_warning,
        }

    @property
    def warnings(self) -> tuple[str, ...]:
        """Problems that need attention. Most leave the node ready."""
        return tuple(filter(None, self.warnings_by_kind.values()))

    @property
    def lag_entries(self) -> int:
        """Number of entries known to be committed but not yet applied on this node."""
        return max(0, max(self.commit_index, self.leader_commit_index) - self.applied_index)

    @property
    def quorum(self) -> int:
        """Number of voters that form a majority."""
        return self.configuration.quorum
