"""Delivers results to clients, so that a defect there closes one connection, not the node.

Tests: tests/integration/faults/test_defects.py.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.seams import Slot


def deliver(slot: Slot, results: Sequence[object]) -> None:
    """Resolve a slot; if that fails, close the connection that it belongs to.

    Raises:
        Exception: The slot is the node's own, so that its bookkeeping has failed.
    """
    try:
        slot.resolve(results)
    except Exception as error:
        break_off = getattr(asker_of(slot), "break_off", None)
        if break_off is None:
            raise
        break_off(error)
