"""Earlier rules of streams and their consumer groups."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from raftkv.kv.algorithms.persistent_list import Node
from raftkv.kv.commands.streams.group_rules import GroupRules, counted_lag, entries_until, last_gap
from raftkv.kv.commands.streams.group_value import Consumer, Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.old.legacy_persistent_list import updated_singly


def lowest_id(_stream: Stream) -> Id:
    """XSETID accepts an id below that of a deleted entry."""
    return LOWEST


class UncappedCounts(GroupRules):
    """Delivery counts grow past the largest 64-bit integer."""

    def count_after(self, times: int) -> int:
        return times + 1


class Redis70(UncappedCounts):
    """Consumers have no active time, and the count of entries read ignores trimming."""

    def update(self, node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
        return updated_singly(node, gone, added)

    def with_seen(self, group: Group, consumer: bytes, now_ms: int, *, is_active: bool) -> Group:
        return group.with_seen(consumer, now_ms, None)

    def with_attempt(self, group: Group, consumer: bytes, now_ms: int) -> Group:
        return group

    def with_claims(
        self,
        group: Group,
        consumer: bytes,
        now_ms: int,
        gone: list[Delivery],
        added: list[Delivery],
    ) -> Group:
        if added and consumer not in group.consumers:
            group = group.with_seen(consumer, now_ms, None)
        return group.updated(gone, added, self.update)

    def advanced(
        self, stream: Stream, group: Group, entries: list[StreamEntry], *, may_have_missed: bool
    ) -> Group:
        last, read, gap = group.last, group.read, last_gap(stream)
        for entry in entries:
            last = entry[:2]
            if read is not None and last > gap:
                read += 1
            elif stream.added:
                read = entries_until(stream, last)
        return group.moved(last, read)

    def lag(self, stream: Stream, group: Group) -> int | None:
        return counted_lag(stream, group)

    def active_ms(self, consumer: Consumer) -> int | None:
        return None
