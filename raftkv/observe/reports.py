"""What a node tells of itself to the live page and to the nodes that serve one.

Owns the fields and how they are read; nothing is kept. No report holds a key, a value
or a secret. Fields may be added, with a default, and never change their meaning: nodes
of several versions ask each other while a cluster is upgraded.

Pure, but for the clock of the caller. Who calls: `observe.peer_reports`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from raftkv.observe.latencies import BOUNDS_MS
from raftkv.replica.log.tail import LogTail
from raftkv.types import Status

# Silence of a peer is told from here on: below, it only says when the last message was.
SILENCE_MS_MIN = 1000


class PeerReport(msgspec.Struct, frozen=True):
    """What a node knows of another one.

    Attributes:
        link: `up`, or why the last attempt to reach it failed.
        match_index: Last index it acknowledged (leader only).
        silent_ms: How long it has not answered the leader; 0 below a second.
    """

    id: str
    link: str = ""
    match_index: int = 0
    silent_ms: int = 0


class MemberReport(msgspec.Struct, frozen=True):
    """One member, as a node's configuration names it."""

    id: str
    client: str = ""
    voter: bool = True


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One node, now. Indexes, roles and sizes as in `raftkv.types.Status`.

    Attributes:
        started_ms: When its process started, since the Unix epoch; names the process.
        page: `host:port` of its admin port for a browser elsewhere.
        draining: It is stopping.
        failure: Why it cannot go on; empty while it can.
        election_timeout_ms: Shortest silence of a leader after which this node stands.
        disk_used_bytes: Of its data directory; 0 while unknown.
        disk_free_bytes: What its file system could still take; 0 while unknown.
        numbers: Counters and gauges of its clients and links, as in /metrics.
        durable_index: Last index up to which its disk holds everything.
        tail_index: Index of the first entry of `tail`.
        tail: Its newest log entries, each with term, kind and bytes; never their contents.
        write_bounds_ms: Bounds of `write_counts`, as in `observe.latencies`.
        write_counts: Writes answered within each bound and above the one before, since
            the start; the last number is of those above all.
        read_counts: The same of linearizable reads.
        sync_counts: The same of syncs.
    """

    id: str
    started_ms: int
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
    disk_full: bool = False
    disk_used_bytes: int = 0
    disk_free_bytes: int = 0
    admitted: bool = True
    waiting_for: list[str] = []
    draining: bool = False
    failure: str = ""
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


class Surroundings(msgspec.Struct, frozen=True, kw_only=True):
    """What a report needs beside the status; the fields are those of `NodeReport`."""

    started_ms: int
    version: str
    page: str
    election_timeout_ms: int
    draining: bool = False
    failure: str = ""
    disk_used_bytes: int = 0
    disk_free_bytes: int = 0
    links: Mapping[str, str] = {}
    numbers: Mapping[str, int] = {}
    write_counts: Sequence[int] = ()
    read_counts: Sequence[int] = ()
    sync_counts: Sequence[int] = ()


def node_report(status: Status, tail: LogTail, around: Surroundings) -> NodeReport:
    """Return what a node tells of itself."""
    known = {peer.id: peer for peer in status.peers}
    peers = []
    for node_id, link in sorted(around.links.items()):
        peer = known.get(node_id)  # type: ignore[call-overload]  # NodeId is a str
        silent_ms = peer.silent_ms if peer is not None else 0
        peers.append(
            PeerReport(
                id=node_id,
                link=link,
                match_index=peer.match_index if peer is not None else 0,
                silent_ms=silent_ms if silent_ms >= SILENCE_MS_MIN else 0,
            )
        )
    return NodeReport(
        id=status.node_id,
        started_ms=around.started_ms,
        version=around.version,
        page=around.page,
        role=status.role.value,
        term=status.term,
        leader=status.leader_id or "",
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        first_index=status.first_index,
        last_index=status.last_index,
        snapshot_index=status.snapshot_index,
        state_hash=status.state_hash,
        keys=status.keys,
        dataset_bytes=status.dataset_bytes,
        dataset_bytes_max=status.dataset_bytes_max,
        disk_full=status.disk_full,
        disk_used_bytes=around.disk_used_bytes,
        disk_free_bytes=around.disk_free_bytes,
        admitted=status.admitted,
        waiting_for=list(status.waiting_for),
        draining=around.draining,
        failure=around.failure,
        election_timeout_ms=around.election_timeout_ms,
        peers=peers,
        members=[
            MemberReport(id=member.id, client=member.client, voter=member.voter)
            for member in status.configuration.members
        ],
        numbers=dict(around.numbers),
        durable_index=tail.durable_index,
        tail_index=tail.first_index,
        tail=[(entry.term, entry.kind, entry.size) for entry in tail.entries],
        write_bounds_ms=list(BOUNDS_MS),
        write_counts=list(around.write_counts),
        read_counts=list(around.read_counts),
        sync_counts=list(around.sync_counts),
    )
