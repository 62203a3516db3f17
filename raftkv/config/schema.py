"""Node settings as frozen dataclasses, with defaults, descriptions and allowed ranges.

A field's `Annotated` metadata is the only source of its range and description.
`raftkv.config.loader` validates against it, and the reference pages are generated from it.
Numeric settings carry their unit in the name. This module re-exports `limits` and `value_types`.

Invariant: a `Config` returned by the loader satisfies every range and every relation between
settings, so no other module checks a setting again.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from raftkv.config.addresses import is_loopback, is_wildcard, split_address
from raftkv.config.cache_rules import CacheRule
from raftkv.config.limits import Limits
from raftkv.config.value_types import (
    GIB,
    KIB,
    MIB,
    Address,
    Choice,
    ClusterId,
    EventFlags,
    FilePath,
    Name,
    Number,
    NumberPair,
    SettingKind,
    Switch,
    is_node_id,
)
from raftkv.types import Member, NodeId

__all__ = [
    "ARGUMENT_OVERHEAD_BYTES",
    "Address",
    "BackupConfig",
    "StorageConfig",
    "Choice",
    "ClientsConfig",
    "Config",
    "DurabilityConfig",
    "FilePath",
    "GIB",
    "KIB",
    "Limits",
    "ListenConfig",
    "LogConfig",
    "MEMBERS_MAX",
    "MIB",
    "Name",
    "NodeConfig",
    "NotificationsConfig",
    "Number",
    "NumberPair",
    "OVERHEAD_BYTES",
    "REQUEST_TIMEOUT_MS_MAX",
    "ReadsConfig",
    "SecurityConfig",
    "SettingKind",
    "TimingConfig",
    "TlsConfig",
    "WritesConfig",
    "is_loopback",
    "is_node_id",
    "is_wildcard",
    "split_address",
]

# Common Redis clients time out after 5 s, and some then retry, so every reply must be sent earlier.
REQUEST_TIMEOUT_MS_MAX = 4999
# A quorum of more than eight costs more in speed than it gains in fault tolerance.
MEMBERS_MAX = 15
# Headroom in a WAL segment, peer frame or request beyond the bytes that a limit counts.
OVERHEAD_BYTES = 64 * KIB
# Maximum encoding overhead per argument. A forwarded request adds `$`, ten digits and two CRLFs. A
# log entry adds less, even if the argument becomes an 8-byte integer.
ARGUMENT_OVERHEAD_BYTES = 16

# ---------------------------------------------------------------------- values


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """[node]: this node's name and data directory."""

    id: Annotated[NodeId, Name("Name of this node. Must be one of the members.")]
    data_dir: Annotated[
        str,
        FilePath(
            "Directory for the WAL, snapshots and identity file. Created if missing; only one "
            "process may use it."
        ),
    ]
    cluster_id: Annotated[
        str,
        ClusterId(
            "The only cluster that this node may belong to; `raftkv pin` writes it. With an empty "
            "data directory, the node then joins that cluster and never founds one."
        ),
    ] = ""
    address_token: Annotated[
        str,
        ClusterId(
            "Which copy of the pinned cluster this node belongs to; `raftkv member readdress` "
            "writes it. Ignored unless it was made for `node.cluster_id`."
        ),
    ] = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenConfig:
    """[listen]: addresses to bind, which may differ from the members' advertised addresses."""

    client: Annotated[
        str,
        Address(
            "Address for Redis protocol clients. Optional if `listen.client_tls` is set.",
            may_be_empty=True,
        ),
    ] = ""
    client_tls: Annotated[
        str,
        Address("Address for Redis protocol clients over TLS.", may_be_empty=True),
    ] = ""
    peer: Annotated[str, Address("Address for connections from other members.")]
    admin: Annotated[str, Address("HTTP address for health checks and metrics.")]


@dataclass(frozen=True, slots=True, kw_only=True)
class DurabilityConfig:
    """[durability]: when writes are synced to disk."""

    sync: Annotated[
        str,
        Choice(
            ("always", "interval", "never"),
            "`always`: sync before every acknowledgement. `interval`: sync every "
            "`sync_interval_ms`. `never`: leave it to the operating system. The last two survive "
            "a process crash, but not a power loss.",
        ),
    ] = "always"
    sync_interval_ms: Annotated[
        int, Number(10, 60_000, "ms", 'Time between syncs when `sync = "interval"`.')
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageConfig:
    """[storage]: how a running node rereads its files to find damage."""

    scrub_bytes_per_second: Annotated[
        int, Number(1 << 16, 1 << 32, "bytes", "Pace at which all files are reread.")
    ] = 2 << 20
    scrub_interval_seconds: Annotated[
        int,
        Number(0, 31_536_000, "s", "Pause after the start, and after each pass over all files."),
    ] = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadsConfig:
    """[reads]: the default read consistency."""

    level: Annotated[
        str,
        Choice(
            ("linearizable", "lease", "bounded", "stale"),
            "`linearizable`: a read sees every write acknowledged before it began. `lease`: the "
            "same, but the leader replies without a quorum round; clock rates must differ by less "
            "than 10%. `bounded`: reads the node's applied state if it is at most "
            "`staleness_ms_max` out of date. `stale`: reads the node's applied state, however "
            "old. A connection can override this with `RAFT READS`.",
        ),
    ] = "linearizable"
    staleness_ms_max: Annotated[
        int, Number(1, 3_600_000, "ms", "Maximum staleness of a read at the `bounded` level.")
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class WritesConfig:
    """[writes]: how a follower handles requests that need the leader."""

    on_follower: Annotated[
        str,
        Choice(
            ("redirect", "proxy"),
            "`redirect`: reply `MOVED` with the leader's address. `proxy`: forward the request to "
            "the leader and relay its reply. A connection can override this with `RAFT ROUTING`.",
        ),
    ] = "redirect"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientsConfig:
    """[clients]: how the node presents itself to Redis clients."""

    redis_mode: Annotated[
        str,
        Choice(
            ("cluster", "standalone"),
            "`cluster`: a node of a Redis Cluster with one shard. `standalone`: a single Redis "
            "master, for clients that know one address; followers then proxy whatever "
            "`writes.on_follower` says, and cluster and Sentinel clients cannot connect.",
        ),
    ] = "cluster"


@dataclass(frozen=True, slots=True, kw_only=True)
class TimingConfig:
    """[timing]: timeouts and intervals in milliseconds. Use the same values on every node."""

    heartbeat_ms: Annotated[
        int, Number(5, 10_000, "ms", "Time between the leader's heartbeats.")
    ] = 50
    election_timeout_ms: Annotated[
        tuple[int, int],
        NumberPair(
            20,
            60_000,
            "ms",
            "A follower starts an election after a random time in this range without contact from "
            "a leader. The range must start at three heartbeats or more, and be at least one "
            "heartbeat wide.",
        ),
    ] = (300, 600)
    checkpoint_interval_ms: Annotated[
        int,
        Number(
            0,
            86_400_000,
            "ms",
            "How often the nodes compare hashes of their in-memory data. They also compare before "
            "each snapshot; 0 disables the periodic check.",
        ),
    ] = 600_000
    leader_wait_ms: Annotated[
        int,
        Number(
            0,
            REQUEST_TIMEOUT_MS_MAX - 1,
            "ms",
            "How long a request waits for a leader before it fails with `CLUSTERDOWN`. Must be "
            "less than `request_timeout_ms`.",
        ),
    ] = 2000
    request_timeout_ms: Annotated[
        int,
        Number(
            50,
            REQUEST_TIMEOUT_MS_MAX,
            "ms",
            "Server-side request timeout. Kept below 5 s, after which common clients time out and "
            "may retry.",
        ),
    ] = 4000
    script_timeout_ms: Annotated[
        int,
        Number(
            1,
            60_000,
            "ms",
            "How long a Lua script may run before it fails with no effect. The scripts of one "
            "transaction may take three times as long in total. Other clients wait meanwhile.",
        ),
    ] = 15_000
    command_timeout_ms: Annotated[
        int,
        Number(
            50,
            3_600_000,
            "ms",
            "How long a command or transaction may run before it fails with no effect. Other "
            "clients wait meanwhile. If unset, it exceeds three times `script_timeout_ms`.",
        ),
    ] = 90_000
    hang_timeout_ms: Annotated[
        int,
        Number(
            1000,
            86_400_000,
            "ms",
            "A node that makes no progress for this long prints its stacks and exits. It waits at "
            "least 2.5 times `command_timeout_ms`, and 80 % of systemd's `WatchdogSec`.",
        ),
    ] = 240_000
    shutdown_snapshot_ms: Annotated[
        int,
        Number(
            0,
            3_600_000,
            "ms",
            "Time from a stop signal within which a node may write a snapshot that shortens its "
            "next start; 0 for none. Keep it 3 s below the supervisor's grace period.",
        ),
    ] = 12_000


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityConfig:
    """[security]: peer authentication, the initial users and encryption at rest."""

    peer_secret_file: Annotated[
        str,
        FilePath(
            "File with the secret shared by all members; must not be world-readable. Required "
            "unless every peer address is a loopback address and the cluster has no password.",
            may_be_empty=True,
        ),
    ] = ""
    password_file: Annotated[
        str,
        FilePath(
            "File with the initial password of the `default` user in a new cluster. Must be the "
            "same on every node, and not world-readable. Use `ACL SETUSER default` to change the "
            "password later.",
            may_be_empty=True,
        ),
    ] = ""
    users_file: Annotated[
        str,
        FilePath(
            "File with further users of a new cluster, one `user NAME RULE...` on each line. They "
            "are created once, together with the initial password. Must be the same on every "
            "founding node, and not world-readable.",
            may_be_empty=True,
        ),
    ] = ""
    protected_mode: Annotated[
        bool,
        Switch(
            "Whether this node and the gateways refuse clients from other machines while the "
            "`default` user has no password. If false, everybody who can reach the cluster then "
            "has full access."
        ),
    ] = True
    data_key_file: Annotated[
        str,
        FilePath(
            "File with the keys that encrypt this node's data at rest; must not be "
            "world-readable. Create it with `raftkv data-key add FILE`. If unset, data is not "
            "encrypted.",
            may_be_empty=True,
        ),
    ] = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """[tls]: certificates, and which connections use TLS."""

    cert_file: Annotated[
        str,
        FilePath(
            "This node's certificate in PEM format, followed by any intermediate certificates.",
            may_be_empty=True,
        ),
    ] = ""
    key_file: Annotated[
        str,
        FilePath(
            "Private key for `cert_file`. Must have no passphrase, and not be world-readable.",
            may_be_empty=True,
        ),
    ] = ""
    ca_file: Annotated[
        str,
        FilePath(
            "One or more CA certificates for verifying peers and clients.",
            may_be_empty=True,
        ),
    ] = ""
    client_certificates: Annotated[
        str,
        Choice(
            ("off", "optional", "required"),
            "Whether clients on `listen.client_tls` must present a certificate. With `optional`, "
            "a certificate is verified if the client presents one. A certificate logs its client "
            "in as the user with its common name.",
        ),
    ] = "off"
    client_address: Annotated[
        str,
        Address(
            "Advertised address of `listen.client_tls`. If empty, the host comes from this "
            "member's `client` address.",
            may_be_empty=True,
        ),
    ] = ""
    peers: Annotated[
        str,
        Choice(
            ("off", "optional", "required"),
            "Whether peer connections use TLS, with certificates that name the cluster and the "
            "node. `optional` uses TLS with peers that support it, for migrating between `off` "
            "and `required`.",
        ),
    ] = "off"
    cluster_name: Annotated[
        str,
        Name(
            "With `peers`, the cluster that `cert_file` must name. If empty, a certificate for "
            "another cluster is loaded at start, and then refused by the peers.",
            may_be_empty=True,
        ),
    ] = ""
    admin: Annotated[
        str,
        Choice(("off", "required"), "Whether `listen.admin` serves HTTPS instead of HTTP."),
    ] = "off"


@dataclass(frozen=True, slots=True, kw_only=True)
class NotificationsConfig:
    """[notifications]: keyspace events and Pub/Sub. The leader's value applies to all nodes."""

    keyspace_events: Annotated[
        str,
        EventFlags(
            "The events to publish, as in Redis' `notify-keyspace-events`. A value set with "
            "`CONFIG SET` overrides it until `RAFT CONFIG RESET notify-keyspace-events`."
        ),
    ] = ""
    durable_pubsub: Annotated[
        bool | None,
        Switch(
            "Whether messages go through the log, so that subscribers miss none. If it is unset, "
            "they do, unless an earlier leader had `false`. `CONFIG SET durable-pubsub` "
            "overrides it.",
            may_be_unset=True,
        ),
    ] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupConfig:
    """[backup]: when this node warns about the cluster's backups. It takes none itself."""

    age_seconds_max: Annotated[
        int,
        Number(
            0,
            31_536_000,
            "s",
            "Warn if the newest backup is older, or there is none; 0 for no warning.",
        ),
    ] = 0
    archive_lag_seconds_max: Annotated[
        int,
        Number(
            0,
            31_536_000,
            "s",
            "Warn if the archive is further behind, or there is none; 0 for no warning. "
            "`backup follow` reports every 30 s, so allow a few minutes.",
        ),
    ] = 0
    warn_if_none: Annotated[
        bool,
        Switch(
            "If false, each of these warnings begins with the first report to the cluster, or to "
            "the one that it was restored or recovered from."
        ),
    ] = True


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """[log]: logging to standard error."""

    level: Annotated[
        str, Choice(("debug", "info", "warning", "error"), "Minimum severity to log.")
    ] = "info"
    format: Annotated[
        str,
        Choice(
            ("text", "json"),
            "`text` is human-readable, `json` machine-readable. Both write one line per event.",
        ),
    ] = "text"


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The complete, validated configuration of a node."""

    node: NodeConfig
    listen: ListenConfig
    members: tuple[Member, ...]
    durability: DurabilityConfig = field(default_factory=DurabilityConfig)
    storage: StorageConfig = field(default_factory=StorageConfig)
    reads: ReadsConfig = field(default_factory=ReadsConfig)
    writes: WritesConfig = field(default_factory=WritesConfig)
    clients: ClientsConfig = field(default_factory=ClientsConfig)
    timing: TimingConfig = field(default_factory=TimingConfig)
    limits: Limits = field(default_factory=Limits)
    security: SecurityConfig = field(default_factory=SecurityConfig)
    tls: TlsConfig = field(default_factory=TlsConfig)
    notifications: NotificationsConfig = field(default_factory=NotificationsConfig)
    backup: BackupConfig = field(default_factory=BackupConfig)
    log: LogConfig = field(default_factory=LogConfig)
    caches: tuple[CacheRule, ...] = ()

    @property
    def own_member(self) -> Member:
        """This node's entry in `members`."""
        return next(member for member in self.members if member.id == self.node.id)
