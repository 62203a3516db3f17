"""Adapts the deadlines of a state from the past, such as a backup, to the present."""

from __future__ import annotations

from raftkv.kv.algorithms import persistent_map
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.commands.hash_expire import DEADLINE_MAX_MS
from raftkv.kv.commands.hash_value import ExpiringHash, with_times
from raftkv.kv.state.entries import VALUE, own_deadline, with_deadline
from raftkv.kv.state.keyspace import Keyspace


def postpone_deadlines(keyspace: Keyspace, delay_ms: int) -> None:
    """Move the deadline of every key and hash field; revisions and versions stay as they are."""
    for key in dict.fromkeys(keyspace.due_keys(INT64_MAX, with_fields=True)):
        entry = keyspace.held(key)
        assert entry is not None
        value, deadline_ms = entry[VALUE], own_deadline(entry)
        if isinstance(value, ExpiringHash):
            times = persistent_map.items(value.times)
            value, _ = with_times(
                value, {field: min(ms + delay_ms, DEADLINE_MAX_MS) for field, ms in times}
            )
        deadline_ms = deadline_ms and min(deadline_ms + delay_ms, INT64_MAX)
        keyspace.overwrite(key, *with_deadline(value, deadline_ms))
