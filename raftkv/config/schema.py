"""Settings of one node: frozen values, defaults, meanings and allowed ranges.

Owns every number a user may set, with its unit in the name. What stands in the
`Annotated` of a field is the only place where a range or a meaning is written:
`raftkv.config.loader` judges files by it and makes docs/reference/config.md from
it. The limits are in `limits`, and what forms a value may have in `setting_kinds`; both can be
imported from here.

Does not own the reading of files, the environment and flags (`raftkv.config.loader`),
nor the writing of new files (`raftkv.deploy.cluster_files`). Pure: no I/O.

Invariant: a `Config` that came out of `raftkv.config.loader` satisfies every range
here and every relation there, so that no other module checks a setting again.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from raftkv.config.limits import Limits
from raftkv.config.value_types import (
    GIB,
    KIB,
    MIB,
    Address,
    Choice,
    FilePath,
    Name,
    Number,
    NumberPair,
    SettingKind,
    is_loopback,
    is_node_id,
    is_wildcard,
    split_address,
)
from raftkv.types import Member, NodeId

__all__ = [
    "ARGUMENT_OVERHEAD_BYTES",
    "Address",
    "Choice",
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

# Limit: common Redis clients give up after 5 s and some of them send again, so
# every answer has to leave earlier.
REQUEST_TIMEOUT_MS_MAX = 4999
# Limit: a quorum of more than eight is slower than any failure it survives.
MEMBERS_MAX = 15
# Room in a WAL segment, a peer frame or a request beside the bytes that a limit counts.
OVERHEAD_BYTES = 64 * KIB
# What an argument costs in a message beside its own bytes, at most: in a forward `$`, ten
# digits and two line ends; less in a log entry, where it may become a number of eight bytes.
ARGUMENT_OVERHEAD_BYTES = 16

# ---------------------------------------------------------------------- values


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """[node]: who this node is and where its data is."""

    id: Annotated[NodeId, Name("Name of this node; one of the members.")]
    data_dir: Annotated[
        str,
        FilePath("Directory of WAL, snapshots and identity; made if absent, used by one process."),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenConfig:
    """[listen]: addresses to bind, which may differ from the advertised ones of the members."""

    client: Annotated[
        str,
        Address(
            "Where clients connect with the Redis protocol. May be left out where "
            "`listen.client_tls` is given.",
            may_be_empty=True,
        ),
    ] = ""
    client_tls: Annotated[
        str,
        Address("Where clients connect with the same protocol over TLS.", may_be_empty=True),
    ] = ""
    peer: Annotated[str, Address("Where the other members connect.")]
    admin: Annotated[str, Address("HTTP for health checks and metrics.")]


@dataclass(frozen=True, slots=True, kw_only=True)
class DurabilityConfig:
    """[durability]: when a write is on the disk before it is acknowledged."""

    sync: Annotated[
        str,
        Choice(
            ("always", "interval", "never"),
            "`always`: before every acknowledgement. `interval`: every `sync_interval_ms`. "
            "`never`: when the operating system likes. The last two survive the loss of "
            "processes, not of power.",
        ),
    ] = "always"
    sync_interval_ms: Annotated[
        int, Number(10, 60_000, "ms", 'Time between two syncs with `sync = "interval"`.')
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadsConfig:
    """[reads]: what a read may miss."""

    level: Annotated[
        str,
        Choice(
            ("linearizable", "lease", "bounded", "stale"),
            "`linearizable`: sees every write acknowledged before the read began. `lease`: the "
            "same, at once on the leader, as long as clocks run at rates that differ by less "
            "than a tenth. `bounded`: what the asked node has applied, if nothing older than "
            "`staleness_ms_max` can be missing. `stale`: what the asked node has applied. A "
            "connection may choose with `RAFT READS`.",
        ),
    ] = "linearizable"
    staleness_ms_max: Annotated[
        int, Number(1, 3_600_000, "ms", "How old what a read at the level `bounded` sees may be.")
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class WritesConfig:
    """[writes]: what a node that does not lead does with a request for the leader."""

    on_follower: Annotated[
        str,
        Choice(
            ("redirect", "proxy"),
            "`redirect`: answer `MOVED` with the leader's address. `proxy`: forward to the "
            "leader and relay its reply. A connection may choose with `RAFT ROUTING`.",
        ),
    ] = "redirect"


@dataclass(frozen=True, slots=True, kw_only=True)
class TimingConfig:
    """[timing]: milliseconds of the protocol. The same on every node."""

    heartbeat_ms: Annotated[
        int, Number(5, 10_000, "ms", "Time between two signs of life of the leader.")
    ] = 50
    election_timeout_ms: Annotated[
        tuple[int, int],
        NumberPair(
            20,
            60_000,
            "ms",
            "A follower that hears no leader for a random time in this range stands for "
            "election. At least three heartbeats, and apart by at least one.",
        ),
    ] = (300, 600)
    checkpoint_interval_ms: Annotated[
        int,
        Number(
            0,
            86_400_000,
            "ms",
            "How often the nodes compare all that they hold in memory, and not only before "
            "a snapshot. 0: only then.",
        ),
    ] = 600_000
    leader_wait_ms: Annotated[
        int,
        Number(
            0,
            REQUEST_TIMEOUT_MS_MAX - 1,
            "ms",
            "How long a request is held while no leader is known, before `CLUSTERDOWN`. "
            "Below `request_timeout_ms`.",
        ),
    ] = 2000
    request_timeout_ms: Annotated[
        int,
        Number(
            50,
            REQUEST_TIMEOUT_MS_MAX,
            "ms",
            "Deadline of a request in the cluster. Below the 5 s after which common clients "
            "give up and may send again.",
        ),
    ] = 4000
    script_timeout_ms: Annotated[
        int,
        Number(
            1,
            60_000,
            "ms",
            "How long a Lua script may run before it fails without effect; the scripts of one "
            "transaction may take three times as long together. Other clients wait meanwhile.",
        ),
    ] = 3000


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityConfig:
    """[security]: how peers prove who they are, and who can read the disk."""

    peer_secret_file: Annotated[
        str,
        FilePath(
            "File with the secret that all members share, not readable by others. May be "
            "empty only while every peer address is a loopback address.",
            may_be_empty=True,
        ),
    ] = ""
    password_file: Annotated[
        str,
        FilePath(
            "File with the password that the user `default` of a new cluster has, not readable "
            "by others and the same on every node. `ACL SETUSER default` changes it later.",
            may_be_empty=True,
        ),
    ] = ""
    data_key_file: Annotated[
        str,
        FilePath(
            "File with the keys of this node's data on the disk, not readable by others; "
            "`raftkv data-key add FILE` makes one. Empty: the data is not encrypted.",
            may_be_empty=True,
        ),
    ] = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """[tls]: certificates, and which connections have to be encrypted."""

    cert_file: Annotated[
        str,
        FilePath(
            "Certificate of this node as PEM, with those between it and its CA behind it.",
            may_be_empty=True,
        ),
    ] = ""
    key_file: Annotated[
        str,
        FilePath(
            "Key of that certificate, without a password, readable by its owner only.",
            may_be_empty=True,
        ),
    ] = ""
    ca_file: Annotated[
        str,
        FilePath(
            "Certificates of the CAs, one or several, whose nodes and clients are let in.",
            may_be_empty=True,
        ),
    ] = ""
    client_certificates: Annotated[
        str,
        Choice(
            ("off", "optional", "required"),
            "Whether clients on `listen.client_tls` show a certificate. `optional`: one that is "
            "shown must be valid.",
        ),
    ] = "off"
    client_address: Annotated[
        str,
        Address(
            "Where clients reach `listen.client_tls` from outside; if empty, at the host of this "
            "member's `client`.",
            may_be_empty=True,
        ),
    ] = ""
    peers: Annotated[
        str,
        Choice(
            ("off", "optional", "required"),
            "Whether members talk to each other over TLS, with certificates that name the "
            "cluster and the node. `optional`: with those that can; on the way from one to the "
            "other.",
        ),
    ] = "off"
    admin: Annotated[
        str,
        Choice(("off", "required"), "Whether `listen.admin` speaks HTTPS instead of HTTP."),
    ] = "off"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """[log]: what a node writes on standard error."""

    level: Annotated[
        str, Choice(("debug", "info", "warning", "error"), "Least severe line that is written.")
    ] = "info"
    format: Annotated[
        str, Choice(("text", "json"), "`text` for people, `json` for machines; one line an event.")
    ] = "text"


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Everything a node is started with; validated as a whole."""

    node: NodeConfig
    listen: ListenConfig
    members: tuple[Member, ...]
    durability: DurabilityConfig = field(default_factory=DurabilityConfig)
    reads: ReadsConfig = field(default_factory=ReadsConfig)
    writes: WritesConfig = field(default_factory=WritesConfig)
    timing: TimingConfig = field(default_factory=TimingConfig)
    limits: Limits = field(default_factory=Limits)
    security: SecurityConfig = field(default_factory=SecurityConfig)
    tls: TlsConfig = field(default_factory=TlsConfig)
    log: LogConfig = field(default_factory=LogConfig)
