"""Delivers results to clients; a bug during delivery closes one connection, not the node."""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.seams import Completion


def deliver(completion: Completion, results: Sequence[object]) -> None:
    """Resolve a completion. If that raises, close the connection that it belongs to.

    Raises:
        Exception: The completion belongs to the node itself, so the node's own bookkeeping has
            failed.
    """
    try:
        completion.resolve(results)
    except Exception as error:
        break_off = getattr(asker_of(completion), "break_off", None)
        if break_off is None:
            raise
        break_off(error)
