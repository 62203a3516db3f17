"""Translates the times inside a value: field deadlines, and the times of consumer groups.

Stream ids are names, and stay as they are. A value without such times is returned itself.
"""

from __future__ import annotations

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.commands.streams.group_value import Consumer, Delivery, Group
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.entries import VALUE, Entry, Value, own_deadline, with_deadline
from raftkv.kv.state.wall_time import to_wall_time


def value_in_wall_time(value: Value, offset_ms: int) -> Value:
    """Translate a value, which must not be a view from `Hash.at`. Its key's deadline is lost."""
    if not offset_ms:
        return value
    if type(value) is ExpiringHash:
        items = [item for part in value.elements() for item in part]
        items[2::3] = [to_wall_time(one, offset_ms) for one in items[2::3]]
        return ExpiringHash.empty().extended(items).with_deadline(0)[0]
    if type(value) is Stream and value.groups:
        groups = {name: _group(group, offset_ms) for name, group in value.groups.items()}
        return value.with_equal_groups(groups)
    return value


def value_in_log_time(value: Value, offset_ms: int) -> Value:
    return value_in_wall_time(value, -offset_ms)


def entry_in_wall_time(entry: Entry, offset_ms: int) -> Entry:
    """Translate a stored entry, for a tool."""
    if not offset_ms:
        return entry
    deadline_ms = to_wall_time(own_deadline(entry), offset_ms)
    value, deadline_ms = with_deadline(value_in_wall_time(entry[VALUE], offset_ms), deadline_ms)
    return (value, deadline_ms, *entry[2:])


def _group(group: Group, offset_ms: int) -> Group:
    pending = [
        Delivery(ms, number, name, to_wall_time(since_ms, offset_ms), times)
        for leaf in persistent_list.leaves(group.pending)
        for ms, number, name, since_ms, times in leaf
    ]
    consumers = {
        name: Consumer(
            to_wall_time(one.seen_ms, offset_ms),
            one.pending,
            one.active_ms and to_wall_time(one.active_ms, offset_ms),
        )
        for name, one in group.consumers.items()
    }
    return Group.of(group.last, group.read, persistent_list.replaced([], 0, 0, pending), consumers)
