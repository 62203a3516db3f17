"""The status report that a node provides for its own live page and those of its peers.

A report never contains a key, a value or a secret. Fields may be added with a default, but never
change their meaning, because nodes of different versions exchange reports during an upgrade. A
field about single databases also needs a rule in `types.own_databases`.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from raftkv.encoding.text import prefix_label
from raftkv.observe.latencies import BOUNDS_MS
from raftkv.replica.log.tail import LogTail
from raftkv.types import NodeId, Status
from raftkv.types.status_places import REPORT, shown_in

# Shorter times without a response are reported as 0: they are the normal gap between messages.
SILENCE_MS_MIN = 1000
# Limit: the search indexes in a report, which is sent several times a second.
INDEXES_MAX = 64

# The fields that a report takes from the status as they are, with their paths there. msgspec finds
# interned names faster.
_COPIED: Final = {
    sys.intern(name.removeprefix(REPORT)): one.path
    for name, one in shown_in(REPORT, Status).items()
}
_read_copied: Final = attrgetter(*_COPIED.values())


class PeerReport(msgspec.Struct, frozen=True):
    """A node's view of one peer.

    Attributes:
        link: `up`, or why the last connection attempt failed.
        match_index: Last index that the peer acknowledged (leader only).
        silent_ms: Time since the peer last responded to the leader; 0 if under a second.
        same_hash_index: Last index at which the peer reported the node's own state hash; 0 if none.
    """

    id: str
    link: str = ""
    match_index: int = 0
    silent_ms: int = 0
    same_hash_index: int = 0


class MemberReport(msgspec.Struct, frozen=True):
    """One member of a node's configuration."""

    id: str
    client: str = ""
    voter: bool = True
    role: str = ""


class CacheReport(msgspec.Struct, frozen=True):
    """One cache rule, as in `CacheStatus`, with its prefix as in /metrics."""

    db: int
    prefix: str = ""
    bytes_max: int = 0
    used_bytes: int = 0
    keys: int = 0
    hits: int = 0
    misses: int = 0
    evicted_keys: int = 0


class DatabaseReport(msgspec.Struct, frozen=True):
    """The memory of one database, as in `DatabaseStatus`."""

    db: int
    used_bytes: int = 0
    bytes_max: int = 0


class IndexReport(msgspec.Struct, frozen=True):
    """One search index, as in `IndexStatus`, with its name as in /metrics."""

    name: str
    state: str = ""
    progress: float = 0.0
    documents: int = 0
    failures: int = 0
    used_bytes: int = 0
    searches: int = 0


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One node's current state. The fields that are not described here are as in `Status`.

    Attributes:
        started_ms: Process start as Unix time; also identifies the process.
        page: `host:port` of the admin port, for a remote browser.
        draining: The node is shutting down.
        failure: The node's fatal error; empty while it is healthy.
        warnings: The node's current warnings by kind, as in `Status.warnings_by_kind`.
        backup_age_s: Age of the newest backup; -1 if there is none.
        archive_lag_s: The same for the end of the archive.
        sync_ms: -1 from a node that does not report it.
        election_timeout_ms: The node's minimum election timeout.
        disk_used_bytes: Size of the data directory; 0 while unknown.
        disk_free_bytes: Free space on its file system; 0 while unknown.
        numbers: Client and peer link counters and gauges, as in /metrics.
        durable_index: Index up to which the log is synced to disk.
        tail_index: Index of the first entry in `tail`.
        tail: Term, kind and size of the newest log entries; never their contents.
        write_bounds_ms: Bucket bounds of the histograms, as in `observe.latencies`.
        write_counts: Writes per latency bucket since startup, not cumulative; the last bucket holds
            those above all bounds.
        read_counts: The same for linearizable reads.
        sync_counts: The same for log syncs.
    """

    id: str
    started_ms: int
    cluster_id: str = ""
    version: str = ""
    page: str = ""
    role: str = "follower"
    term: int = 0
    leader: str = ""
    commit_index: int = 0
    applied_index: int = 0
    first_index: int = 0
    last_index: int = 0
    snapshot_index: int = 0
    state_hash: str = ""
    keys: int = 0
    dataset_bytes: int = 0
    dataset_bytes_max: int = 0
    dataset_full: bool = False
    evictable_bytes: int = 0
    databases: list[DatabaseReport] = []
    caches: list[CacheReport] = []
    search_indexes: list[IndexReport] = []
    search_index_count: int = 0
    disk_full: bool = False
    disk_used_bytes: int = 0
    disk_free_bytes: int = 0
    admitted: bool = True
    waiting_for: list[str] = []
    draining: bool = False
    failure: str = ""
    warnings: dict[str, str] = {}
    backup_age_s: int = -1
    archive_lag_s: int = -1
    files_checked_ms: int = 0
    file_repairs: int = 0
    sync_ms: int = -1
    upgrade_waits_for: list[str] = []
    election_timeout_ms: int = 0
    peers: list[PeerReport] = []
    members: list[MemberReport] = []
    numbers: dict[str, int] = {}
    durable_index: int = 0
    tail_index: int = 0
    tail: list[tuple[int, int, int]] = []
    write_bounds_ms: list[float] = []
    write_counts: list[int] = []
    read_counts: list[int] = []
    sync_counts: list[int] = []


class ReportExtras(msgspec.Struct, frozen=True, kw_only=True):
    """The `NodeReport` fields that do not come from the replica's status."""

    started_ms: int
    version: str
    page: str
    election_timeout_ms: int
    draining: bool = False
    failure: str = ""
    disk_used_bytes: int = 0
    disk_free_bytes: int = 0
    links: Mapping[str, str] = {}
    matches: Mapping[NodeId, int] = {}
    numbers: Mapping[str, int] = {}
    write_counts: Sequence[int] = ()
    read_counts: Sequence[int] = ()
    sync_counts: Sequence[int] = ()


def _copy_of[Report: msgspec.Struct](item: object, kind: type[Report], **changed: str) -> Report:
    """Return a report whose fields are an item's attributes of the same names, or `changed`."""
    return kind(**{name: getattr(item, name) for name in kind.__struct_fields__} | changed)


def node_report(status: Status, tail: LogTail, extras: ReportExtras) -> NodeReport:
    """Build a node's report."""
    known = {peer.id: peer for peer in status.peers}
    peers = []
    for node_id, link in sorted(extras.links.items()):
        peer = known.get(NodeId(node_id))
        silent_ms = peer.silent_ms if peer and peer.silent_ms >= SILENCE_MS_MIN else 0
        same_hash_index = extras.matches.get(NodeId(node_id), 0)
        match_index = peer.match_index if peer else 0
        peers.append(PeerReport(node_id, link, match_index, silent_ms, same_hash_index))
    warnings = status.without_user_names().warnings_by_kind
    warnings["address"] = status.address_warning
    return NodeReport(
        **dict(zip(_COPIED, _read_copied(status), strict=True)),
        started_ms=extras.started_ms,
        version=extras.version,
        page=extras.page,
        cluster_id=status.configuration.cluster_id,
        role=str(status.role),
        leader=status.leader_id or "",
        databases=[
            DatabaseReport(one.db, one.used_bytes, one.bytes_max) for one in status.databases
        ],
        caches=[
            _copy_of(one, CacheReport, prefix=prefix_label(one.prefix)) for one in status.caches
        ],
        search_indexes=[
            _copy_of(one, IndexReport, name=prefix_label(one.name))
            for one in status.search_indexes[:INDEXES_MAX]
        ],
        search_index_count=len(status.search_indexes),
        disk_used_bytes=extras.disk_used_bytes,
        disk_free_bytes=extras.disk_free_bytes,
        waiting_for=list(status.waiting_for),
        draining=extras.draining,
        failure=extras.failure,
        warnings={kind: text for kind, text in warnings.items() if text},
        backup_age_s=status.backup_age_ms // 1000,
        archive_lag_s=status.archive_lag_ms // 1000,
        upgrade_waits_for=list(status.upgrade_waits_for),
        election_timeout_ms=extras.election_timeout_ms,
        peers=peers,
        members=[
            MemberReport(member.id, member.client, member.voter, str(member.role))
            for member in status.configuration.members
        ],
        numbers=dict(extras.numbers),
        durable_index=tail.durable_index,
        tail_index=tail.first_index,
        tail=[(entry.term, entry.kind, entry.size) for entry in tail.entries],
        write_bounds_ms=list(BOUNDS_MS),
        write_counts=list(extras.write_counts),
        read_counts=list(extras.read_counts),
        sync_counts=list(extras.sync_counts),
    )
