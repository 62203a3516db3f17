"""Lazy free: releases the memory of removed data in bounded steps, called slices.

A flush drops all buckets at once, a value may have a million elements, and thousands of changes
leave the history together. Freeing any of these in one go would stall the node, so they are queued
here and `free_slice` frees them gradually. Writes can drop memory faster than that, and an open
view holds some of it up, so `limit_backlog` frees it at once when new data needs the room.

Invariant: no bucket is emptied while a view is open, and no node of a collection is ever modified.
Reference counts differ between interpreters, so no view depends on them.
"""

from __future__ import annotations

from collections import deque
from itertools import repeat
from sys import getrefcount
from typing import Any, Final

from raftkv.kv.state.entries import VALUE, Bucket, Value
from raftkv.kv.state.expiry.deadline_index import DeadlineIndex
from raftkv.kv.state.expiry.leases import Bindings, LeaseKeys, free_keys
from raftkv.kv.state.history.history import BEFORE, CHUNK_CHANGES, Change, Chunk, History

# Limit: entries per slice. Freeing this many takes 1-2 ms with a cold CPU cache.
FREE_SLICE_KEYS: Final = 512
# Relative cost of freeing an entry, an element of a collection, and eight elements that are still
# referenced elsewhere.
_ENTRY: Final = 8
_ELEMENT: Final = 4
_EIGHT_HELD: Final = 1
# Cost of an entry in the last bucket of a flush. Each arena of Python's allocator holds entries
# from every bucket, so only these last entries release arenas, at 0.1 ms each.
_LAST_ENTRY: Final = 160
# A slice grows by its base size for every this many queued changes, up to a maximum factor. Freeing
# must keep up with writes, even if that takes 10 ms per 100 ms of writing. Changes that were
# dropped in bulk, as by a flush, do not count.
_BACKLOG_CHANGES: Final = 512
_SLICE_FACTOR_MAX: Final = 32
# Limit: how much data may be added while more than this may be waiting to be freed.
BACKLOG_BYTES: Final = 16 * 1024 * 1024
_NO_LIMIT: Final = 1 << 62
FREE_SLICE_DEADLINES: Final = 1024
FREE_SLICE_COMMAND_CHUNKS: Final = 8
# Limit: a value with more elements than this is freed by `free_slice`.
_FREED_AT_ONCE: Final = 64


def _references_of_a_local() -> int:
    """Measure it, because a call may borrow its argument."""
    local = object()
    return getrefcount(local)


# What `getrefcount` returns for an object held only by a local variable, and for one that is also
# in one container.
_REFERENCES_OF_A_LOCAL: Final = _references_of_a_local()
_REFERENCES_OF_AN_ELEMENT: Final = _REFERENCES_OF_A_LOCAL + 1


class LazyFree:
    """Queues of memory dropped by flushes, by the removal of large values and by the history.

    Attributes:
        flushed: What each flush replaced; open views may still read it.
        nodes: Tree nodes of large values that were removed.
        command_chunks: The chunks in which the last large command arrived.
        unread: History chunks that an abandoned snapshot did not read.
        small: Changes dropped from the history whose previous value is a small collection.
        withheld: The same for large collections; these wait until no view is open.
    """

    __slots__ = (
        "_exempt_changes",
        "_skips_slice",
        "_total_bytes_max",
        "command_chunks",
        "flushed",
        "nodes",
        "small",
        "unread",
        "withheld",
    )

    def __init__(self) -> None:
        self.flushed: list[tuple[list[Bucket], DeadlineIndex, Bindings, LeaseKeys]] = []
        self.nodes: list[Any] = []
        self.command_chunks: list[tuple[Any, ...]] = []
        self.unread: list[Chunk] = []
        self.small: deque[Change] = deque()
        self.withheld: deque[Change] = deque()
        self._exempt_changes = 0
        self._skips_slice = False
        # Limit on dataset, history and backlog together; 0 while the backlog is small.
        self._total_bytes_max = 0

    def exempt_from_backlog(self, changes: int) -> None:
        """Keep changes that were dropped in bulk from counting toward the lazy free backlog.

        A larger backlog would make each freeing step longer. The next step is also skipped, because
        dropping the changes has used up its time, unless an earlier flush is still queued:
        otherwise continuous flushes would stop all freeing.
        """
        self._exempt_changes += changes
        self._skips_slice = len(self.flushed) <= 1

    def discard_flushed(
        self,
        buckets: list[Bucket],
        deadlines: DeadlineIndex,
        bindings: Bindings,
        lease_keys: LeaseKeys,
    ) -> None:
        """Queue the structures that a flush replaced for lazy free, except for empty buckets.

        Args:
            buckets: The old buckets; the list is not modified, because open views may read it.
            deadlines: The old deadline index, which is consumed.
            bindings: The old lease bindings, which are consumed.
            lease_keys: The old keys of each lease, which are consumed.
        """
        filled = [bucket for bucket in buckets if bucket]
        self.flushed.append((filled, deadlines, bindings, lease_keys))

    def discard(self, value: Value) -> None:
        """Queue the nodes of a removed collection, unless it is small."""
        if value.size > _FREED_AT_ONCE:
            self.nodes += reversed(value.roots())

    def withdraw(self, value: Value) -> None:
        """Take back the last `discard` if it queued this value, because of a rollback.

        A value that the same command created never reaches the history, so `limit_backlog` would
        not count it.
        """
        # Check the first root alone: a stream has another for each consumer.
        if value.__class__ is not bytes and self.nodes and self.nodes[-1] is value.root:
            for root in value.roots():
                if self.nodes and self.nodes[-1] is root:
                    self.nodes.pop()

    def free_slice(self, history: History, *, is_viewed: bool) -> bool:
        """Free a bounded amount of memory.

        Buckets that a view still reads survive until it releases them. Large collections wait while
        a view is open: it may reference them, so releasing them here would free nothing now and
        everything at once later. All else is freed regardless, because a view retains little of it,
        and under load much leaves the history while a view is open.

        Args:
            history: The chunks that it has dropped are freed too.
            is_viewed: Whether a view is open.

        Returns:
            True while there is more to free.
        """
        dropped, dropped_plain = history.dropped, history.dropped_plain
        more = self._free_slice(dropped, dropped_plain, is_viewed)
        if history.dropped_bytes and not (more or self.nodes or self.withheld):
            history.dropped_bytes = self._total_bytes_max = 0
        return more

    def _free_slice(
        self, dropped: list[Chunk], dropped_plain: list[Chunk], is_viewed: bool
    ) -> bool:
        if self._skips_slice:
            self._skips_slice = False
            return True
        if not self._exempt_changes and not self._has_more(dropped, dropped_plain, is_viewed):
            return False
        backlog = len(self.small) + (0 if is_viewed else len(self.withheld))
        backlog += CHUNK_CHANGES * (len(dropped) + len(dropped_plain))
        backlog = max(0, backlog - self._exempt_changes)
        limit = FREE_SLICE_KEYS * _ENTRY * min(1 + backlog // _BACKLOG_CHANGES, _SLICE_FACTOR_MAX)
        # The exemption shrinks by half a slice per call, so these changes soon count like others.
        self._exempt_changes = max(0, self._exempt_changes - FREE_SLICE_KEYS // 2)
        # Free changes first, or the values they reference would count as still in use. The later
        # queues still get a share of every slice.
        freed = min(self._free_changes(dropped, dropped_plain, limit), limit * 2 // 3)
        if not is_viewed:
            freed = self._free_withheld(self._free_nodes(freed, limit), limit)
        self._free_flushed(min(freed, limit * 5 // 6), limit, is_viewed=is_viewed)
        if self.command_chunks:
            del self.command_chunks[-FREE_SLICE_COMMAND_CHUNKS:]
            return True
        return self._has_more(dropped, dropped_plain, is_viewed)

    def _has_more(self, dropped: list[Chunk], dropped_plain: list[Chunk], is_viewed: bool) -> bool:
        more = self.flushed or self.unread or self.small or dropped or dropped_plain
        return bool(
            more or self.command_chunks or (not is_viewed and (self.nodes or self.withheld))
        )

    def limit_backlog(self, history: History, dataset_bytes: int) -> None:
        """Free a large backlog at once if `BACKLOG_BYTES` were added since it became large.

        Deletions only move bytes into the backlog, so they never cause this pause. The flush with
        the most keys stays queued, so that refilling a flushed store does not cause it either.
        """
        total_bytes = dataset_bytes + history.byte_count + history.dropped_bytes
        if not self._total_bytes_max:
            self._total_bytes_max = total_bytes + BACKLOG_BYTES
        elif total_bytes > self._total_bytes_max:
            for queue in (self.nodes, self.unread, self.small, self.withheld):
                queue.clear()
            self.flushed.sort(key=lambda flush: -sum(map(len, flush[0])))
            del self.flushed[1:], history.dropped[:], history.dropped_plain[:]
            history.dropped_bytes = self._total_bytes_max = self._exempt_changes = 0

    def free_nodes(self) -> None:
        """Free all queued nodes that nothing else references."""
        self._free_nodes(0, _NO_LIMIT)

    def _free_changes(self, dropped: list[Chunk], dropped_plain: list[Chunk], limit: int) -> int:
        """Free changes dropped from the history; return an estimate of the work done."""
        freed = 0
        while dropped_plain and freed < limit:
            freed += _ENTRY * len(dropped_plain.pop())
        # Oldest first: the entry that a change wrote is also referenced by the key's next change.
        for chunks in (self.unread, dropped):
            while chunks and freed < limit:
                chunk = chunks.pop(0)
                freed += _ENTRY * len(chunk)
                self._queue_collections(chunk)
                del chunk
        while self.small and freed < limit:
            before = self.small.popleft()[BEFORE]
            assert before is not None
            freed += _ENTRY + before[VALUE].size
            del before
        return freed

    def _free_withheld(self, freed: int, limit: int) -> int:
        """Free changes that hold large collections; return `freed` plus the work done."""
        while self.withheld and freed < limit:
            before = self.withheld.popleft()[BEFORE]
            assert before is not None
            self.discard(before[VALUE])
            del before
            freed = self._free_nodes(freed + _ENTRY, limit)
        return freed

    def _queue_collections(self, chunk: Chunk) -> None:
        """Move the changes that hold collections from a chunk to their own queues."""
        for change in chunk:
            before = change[BEFORE]
            if before is not None and not isinstance(before[VALUE], bytes):
                is_large = before[VALUE].size > _FREED_AT_ONCE
                (self.withheld if is_large else self.small).append(change)

    def _free_flushed(self, freed: int, limit: int, *, is_viewed: bool) -> None:
        while self.flushed and freed < limit:
            buckets, deadlines, bindings, lease_keys = self.flushed[-1]
            if buckets:
                freed = self._free_entries(buckets, freed, limit, is_viewed)
                if not is_viewed:
                    freed = self._free_nodes(freed, limit)
            elif deadlines:
                rest = max(0, len(deadlines) - FREE_SLICE_DEADLINES)
                while len(deadlines) > rest:
                    deadlines.drop_chunk()
                break
            elif bindings:
                freed += _ENTRY * (1 + len(bindings.pop()))
            elif lease_keys:
                freed += _ENTRY * free_keys(lease_keys, FREE_SLICE_KEYS)
            else:
                self.flushed.pop()

    def _free_entries(self, buckets: list[Bucket], freed: int, limit: int, is_viewed: bool) -> int:
        """Free entries of the last bucket in the list; return `freed` plus the work done.

        A bucket that may still be read is released whole.
        """
        bucket = buckets[-1]
        is_read = is_viewed or getrefcount(bucket) > _REFERENCES_OF_AN_ELEMENT
        cost, count = _ENTRY, max(1, (limit - freed) // _ENTRY)
        if len(buckets) == 1 and not is_read:
            cost, count = _LAST_ENTRY, min(count, FREE_SLICE_KEYS * _ENTRY // _LAST_ENTRY)
        if is_read or len(bucket) <= count:
            buckets.pop()
            entries = list(bucket.values())
        else:
            entries = [bucket.popitem()[1] for _ in repeat(None, count)]
        for entry in entries:
            if entry[VALUE].__class__ is not bytes:
                self.nodes += entry[VALUE].roots()
        return freed + cost * (1 + len(entries))

    def _free_nodes(self, freed: int, limit: int) -> int:
        """Free tree nodes, branches before their children; return `freed` plus the work done.

        A node that another value or the history references is skipped.
        """
        nodes = self.nodes
        while nodes and freed < limit:
            node = nodes.pop()
            if getrefcount(node) > _REFERENCES_OF_A_LOCAL:
                freed += 1
                continue
            children = getattr(node, "children", None)
            if children is None:
                freed += _ENTRY + _cost_of(node)
            else:
                nodes += children
                freed += _ENTRY
            del node, children
        return freed


def _cost_of(leaf: Any) -> int:
    """Estimate the work of freeing a tree leaf, which is less if its elements are shared."""
    for element in leaf:
        if getrefcount(element) > _REFERENCES_OF_AN_ELEMENT:
            return len(leaf) // 8 * _EIGHT_HELD
        break
    return len(leaf) * _ELEMENT
