"""The options KEEPREF, DELREF and ACKED, for entries that consumer groups refer to.

A group refers to the ids that are pending in it, and to all ids after its last delivered one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.algorithms import persistent_dict
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.catalog.opcodes import RefPolicy
from raftkv.kv.commands.streams.group_value import Delivery
from raftkv.kv.commands.streams.packing import HIGHEST, Id
from raftkv.kv.commands.streams.value import Stream

POLICIES: Final = {policy.name.encode(): int(policy) for policy in RefPolicy}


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
