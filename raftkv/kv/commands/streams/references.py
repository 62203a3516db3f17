"""The options KEEPREF, DELREF and ACKED, for entries that consumer groups refer to.

A group refers to the ids that are pending in it, and to all ids after its last delivered one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

from raftkv.kv.algorithms import persistent_dict, persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.catalog.opcodes import RefPolicy
from raftkv.kv.commands.streams.group_value import Delivery
from raftkv.kv.commands.streams.packing import HIGHEST, Id, Packed, unpack, unpack_all
from raftkv.kv.commands.streams.value import Edited, Stream, joined

POLICIES: Final = {policy.name.encode(): int(policy) for policy in RefPolicy}
_id_of: Final = itemgetter(0, 1)


def _read_by_all(stream: Stream) -> Id:
    """Return the id up to which every group has read."""
    return min((group.last for group in persistent_dict.values(stream.groups)), default=HIGHEST)


def pending_by_group(stream: Stream, ids: Sequence[Id]) -> dict[bytes, list[Delivery]]:
    """Return the pending entries among `ids` for each group that has any, in name order."""
    return {
        name: list(found.values())
        for name, group in in_order(stream.groups.items())
        if group.pending and (found := group.deliveries(ids))
    }


def referenced(stream: Stream, ids: Sequence[Id]) -> set[Id]:
    """Return those of `ids` that some group refers to, whether or not they have an entry."""
    last = _read_by_all(stream)
    pending = {one[:2] for held in pending_by_group(stream, ids).values() for one in held}
    return {id_ for id_ in ids if id_ > last or id_ in pending}


def trimmed(stream: Stream, policy: int, count: int, end: int) -> Edited | None:
    """Trim with DELREF or ACKED; return None if no entry may go.

    Args:
        stream: Has at least `count` entries.
        policy: A `RefPolicy`. ACKED passes over the entries that a group refers to.
        count: The most entries to remove, at least one.
        end: The entries from this position on stay.
    """
    if policy == RefPolicy.ACKED:
        gone = _acknowledged(stream, count, min(end, stream.rank_after(_read_by_all(stream))))
        return stream.without_trimmed(gone) if gone else None
    pending = pending_by_group(stream, [entry[:2] for entry in stream.part(0, count)])
    stream, edit = stream.without_first(count)
    if not pending:
        return stream, edit
    stream, group_edit = stream.without_pending(pending)
    return stream, joined([edit, group_edit])


def _acknowledged(stream: Stream, count: int, end: int) -> list[Packed]:
    """Return the first `count` entries before position `end` that are pending in no group."""
    found: list[Packed] = []
    pending = [group.pending for group in persistent_dict.values(stream.groups) if group.pending]
    first = 0
    while first < end and len(found) < count:
        first += max((_pending_run(stream, one, first) for one in pending), default=0)
        following = min(first + min(max(count, first), persistent_list.LEAF_MAX), end)
        if first >= following:
            break
        page = persistent_list.part(stream.root, first, following)
        ids = [*map(_id_of, unpack_all(page))]
        kept: set[Id] = set()
        for one in pending:
            low = persistent_list.rank_of(one, ids[0])
            high = persistent_list.rank_of(one, (ids[-1][0], ids[-1][1] + 1))
            kept.update(map(_id_of, persistent_list.part(one, low, high)))
        found += [one for one, id_ in zip(page, ids, strict=True) if id_ not in kept]
        first = following
    return found[:count]


def _pending_run(stream: Stream, pending: persistent_list.Node, first: int) -> int:
    """Return a number of consecutive entries from position `first` that are all pending.

    After the highest deleted id, every pending id has an entry. So the two sequences agree up to
    the first entry that is not pending, and nowhere after it.
    """
    id_ = unpack(persistent_list.element_at(stream.root, first))[:2]
    if id_ <= stream.removed:
        return 0
    start = persistent_list.rank_of(pending, id_)

    def differs(offset: int) -> bool:
        entry = unpack(persistent_list.element_at(stream.root, first + offset))
        return bool(entry[:2] != persistent_list.element_at(pending, start + offset)[:2])

    longest = min(stream.length - first, persistent_list.size_of(pending) - start)
    return bisect_left(range(longest), True, key=differs) if longest and not differs(0) else 0
