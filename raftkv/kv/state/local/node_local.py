"""Counters and notifications that commands produce for this node only.

None of this is replicated, hashed or written to a snapshot, so no logged result may depend on it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from raftkv.kv.acl.checker import AclRefusal
from raftkv.kv.state.local.cache_reads import CacheReads
from raftkv.kv.state.local.event_queue import EventQueue
from raftkv.types import LeaderTime

# Limit: ACL denials queued for the server.
DENIED_MAX: Final = 100


class KeyspaceStats(NamedTuple):
    """Key lookups that hit or missed, and keys that expired, on this node."""

    hits: int = 0
    misses: int = 0
    expired: int = 0


class NodeLocal:
    """Counters and notifications that commands produce for this node only; never replicated.

    Attributes:
        hits: Reads that found their key.
        misses: Reads that did not.
        cache_reads: Is told of the same reads, while there are caches.
        lease_changes: Receives the keys that got or lost a lease, for `changed_keys`.
        expired_count: Keys removed by expiry.
        awaited: Keys that clients of this node are blocked on; the server updates the container.
        ready: Awaited keys that received or lost a collection since the last `take_ready`.
        flush_count: Flushes that removed keys, including those that were rolled back.
        was_flushed: Whether any key may have been removed since then, without being in `ready`.
        estimate_present_ms: Returns this node's estimate of the current log time, or 0.
        present_ms: That estimate, during a read outside the log; otherwise 0.
        leader_time: Set during a read that must not return what has expired by this time.
        met_overdue: That read has met something that has, but is still live by the log.
        denied: ACL denials from scripts, sessions and leases, as (user name, reason).
        disabled: Numbers of the users that were turned off since the last `take_disabled`.
        events: Receives keyspace events; set only during a batch whose events are recorded.
        published: The current command's messages as (channel, text, kind), without `events`.
        forward_markers: Markers of the forwarded requests in the last batch.
        at_checkpoint: Whether the last batch asked all nodes to compare their snapshot hashes.
    """

    __slots__ = (
        "at_checkpoint",
        "awaited",
        "cache_reads",
        "denied",
        "disabled",
        "estimate_present_ms",
        "events",
        "expired_count",
        "flush_count",
        "forward_markers",
        "hits",
        "leader_time",
        "lease_changes",
        "met_overdue",
        "misses",
        "present_ms",
        "published",
        "ready",
        "was_flushed",
    )

    def __init__(self) -> None:
        self.hits = self.misses = self.expired_count = 0
        self.cache_reads: CacheReads | None = None
        self.lease_changes: list[bytes] | None = None
        self.awaited: Collection[bytes] = ()
        self.ready: dict[bytes, None] = {}
        self.was_flushed = False
        self.flush_count = 0
        self.estimate_present_ms: Callable[[], int] = lambda: 0
        self.present_ms = 0
        self.leader_time: LeaderTime | None = None
        self.met_overdue = False
        self.denied: list[tuple[bytes, AclRefusal]] = []
        self.disabled: set[int] = set()
        self.events: EventQueue | None = None
        self.published: list[tuple[bytes, bytes, int]] = []
        self.forward_markers: list[bytes] = []
        self.at_checkpoint = False

    def count_lookups(self, values: Sequence[object]) -> None:
        """Count each None as a miss and each other value as a hit."""
        missing = values.count(None)
        self.misses += missing
        self.hits += len(values) - missing

    def note_lease_changes(self, keys: list[bytes]) -> None:
        if self.lease_changes is not None:
            self.lease_changes += keys

    def note_denied(self, user: bytes, refusal: AclRefusal) -> None:
        if len(self.denied) < DENIED_MAX:
            self.denied.append((user, refusal))

    def take_denied(self) -> list[tuple[bytes, AclRefusal]]:
        denied = self.denied
        if denied:
            self.denied = []
        return denied

    def take_disabled(self) -> set[int]:
        disabled, self.disabled = self.disabled, set()
        return disabled

    def take_ready(self) -> Iterable[bytes]:
        if self.was_flushed:
            self.was_flushed = False
            self.ready.update(dict.fromkeys(self.awaited))
        ready = self.ready
        if ready:
            self.ready = {}
        return ready
