"""Keeps a log archive up to date with a cluster, one request at a time. Reads no clock.

Invariants: the archive gets only entries that continue it, from its own cluster; it is declared
complete up to a time only if it holds all that a node had applied after confirming that time; a gap
is accepted only once no reachable node has the next entry.
"""

from __future__ import annotations

from typing import NamedTuple

from raftkv.backup.archive import Block, Span
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.nodes import LogReply, Nodes
from raftkv.backup.records import BackupError, NodeFailedError


class BackedUp(NamedTuple):
    """A backup was added to the archive.

    Attributes:
        overtaken: The span that could not be continued; the log from its end to the backup is
            missing. None for the first backup.
    """

    header: BackupHeader
    overtaken: Span | None


class Followed(NamedTuple):
    """The archive was extended as far as one reply goes.

    Attributes:
        lag_entries: Committed entries that the archive still lacks.
        lag_ms: How long before the request the archive was last complete.
    """

    span: Span
    lag_entries: int
    lag_ms: int


class Stalled(NamedTuple):
    """No node could serve the request; `reasons` has one message per node."""

    reasons: list[str]


def follow_once(nodes: Nodes, writer: ArchiveWriter) -> BackedUp | Followed | Stalled:
    """Fetch the next entries from the first node that has them, or a backup if one is needed.

    Raises:
        BackupError: The user may not take backups, or the archive is of another cluster.
        OSError: The archive cannot be written.
    """
    span = writer.span
    needs_backup = span is None
    failures: dict[str, str] = {}
    while span is not None and nodes.addresses[0] not in failures:
        try:
            followed = _append(writer, span, nodes.read_log(span.last_index + 1))
            if followed is not None:
                return followed
            needs_backup = True
            failures[nodes.addresses[0]] = ""
        except NodeFailedError as error:
            failures[nodes.addresses[0]] = str(error)
        _choose_untried(nodes, failures)
    if needs_backup:
        failures = {}
        while nodes.addresses[0] not in failures:
            try:
                return _back_up(nodes, writer)
            except NodeFailedError as error:
                failures[nodes.addresses[0]] = str(error)
            _choose_untried(nodes, failures)
    return Stalled(list(failures.values()))


def _choose_untried(nodes: Nodes, tried: dict[str, str]) -> None:
    for _ in range(len(nodes.addresses)):
        if nodes.addresses[0] in tried:
            nodes.rotate()


def _append(writer: ArchiveWriter, span: Span, reply: LogReply) -> Followed | None:
    """Archive the entries of a reply; return None if the node no longer has the next one."""
    writer.expect_cluster(reply.cluster_id.decode(errors="replace"))
    first = span.last_index + 1
    if reply.first_index > first:
        return None
    if reply.previous_term != span.last_term:
        raise BackupError(
            f"{writer.directory} ends with entry {span.last_index} of term {span.last_term}, which "
            "is not in the cluster's log; if its nodes were reset to copies of their disks, use a "
            "new directory"
        )
    indexes = range(first, first + len(reply.records))
    entries = list(zip(reply.records, indexes, reply.terms, strict=True))
    lag_entries = reply.applied_index - span.last_index - len(entries)
    if lag_entries == 0:
        block = Block(entries, reply.state_hash) if entries else None
        writer.append(block, until_ms=reply.time_ms, revision=reply.revision)
    elif entries:
        writer.append(Block(entries, b""))
    assert writer.span is not None
    return Followed(writer.span, lag_entries, max(0, reply.time_ms - writer.span.until_ms))


def _back_up(nodes: Nodes, writer: ArchiveWriter) -> BackedUp:
    overtaken = writer.span
    offer = nodes.begin(keeps_log=True)
    writer.expect_cluster(offer.cluster_id.decode(errors="replace"))
    if overtaken is not None and offer.index <= overtaken.last_index:
        raise NodeFailedError(f"the snapshot of {offer.origin.node} is older than the archive")
    header = writer.add_backup(offer.index, offer.origin, nodes.blocks_of(offer))
    writer.start_span(header)
    return BackedUp(header, overtaken)
