"""Decides whether a node's log continues an archive.

An index and a term prove nothing: both stay the same when the cluster skips an entry, and repeat
when its nodes return to copies of their disks. The state hash covers the whole history.
"""

from __future__ import annotations

import enum

from raftkv.backup.archive import Span
from raftkv.backup.log_replay import LogReplay
from raftkv.backup.nodes import LogReply, Nodes
from raftkv.backup.source import Backup
from raftkv.errors import DamagedDataError


class Continuity(enum.Enum):
    """How a node's log relates to the end of an archive."""

    PROVED = enum.auto()
    # The node has the next entry, but one side lacks the state hash before it.
    UNPROVED = enum.auto()
    # The node no longer has the next entry.
    COMPACTED = enum.auto()
    DIVERGED = enum.auto()


def continuity_of(span: Span, reply: LogReply) -> Continuity:
    """Judge the reply to a request for the entries after a span."""
    if reply.applied_index < span.last_index or reply.revision < span.revision:
        return Continuity.DIVERGED
    theirs = reply.state_hash if reply.applied_index == span.last_index else reply.previous_hash
    if theirs and span.state_hash and theirs != span.state_hash:
        return Continuity.DIVERGED
    if reply.first_index > span.last_index + 1:
        return Continuity.COMPACTED
    if span.last_term not in (0, reply.previous_term):
        return Continuity.DIVERGED
    return Continuity.PROVED if theirs and span.state_hash else Continuity.UNPROVED


def continuity_by_replay(base: Backup, nodes: Nodes) -> Continuity:
    """Replay the archive, and the current node's log up to an entry whose state hash it knows.

    This needs as much memory as a node. Raises like the requests of `Nodes`.
    """
    try:
        replay = LogReplay(base)
        replay.run(base.last_index)
        while not replay.failure:
            first = replay.store.applied_index + 1
            reply = nodes.read_log(first)
            if reply.first_index > first:
                return Continuity.COMPACTED
            block = reply.block(first)
            if not block.entries and not block.state_hash:
                break
            replay.apply(block)
            if block.state_hash and not replay.failure:
                return Continuity.PROVED
    except DamagedDataError, MemoryError:
        return Continuity.UNPROVED
    return Continuity.DIVERGED if replay.has_diverged else Continuity.UNPROVED
