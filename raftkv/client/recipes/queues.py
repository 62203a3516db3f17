"""A work queue with at-least-once delivery and one worker per item at a time.

Items are list elements, each prefixed with a unique id. A worker claims an item by creating a key
named after the id, attached to its lease. When done, it removes the item and the key atomically. If
the worker crashes, the key expires with its lease and another worker can claim the item. An item
may therefore be processed more than once, but only the current claimant can complete it.

Unclaimed items are taken in FIFO order. No I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from raftkv.client.collection_commands import build_lrange
from raftkv.client.commands import build_delex, make_call
from raftkv.client.conversations import (
    Ask,
    Environment,
    Steps,
    poll,
    poll_pause_s,
    repeat,
    still_unknown,
)
from raftkv.client.lease_commands import txn_call
from raftkv.client.protocol import Argument
from raftkv.client.recipes.locks import read_holding
from raftkv.client.retry_policy import Pause
from raftkv.errors import IndefiniteError, RequestError

# The search for an unclaimed item reads pages of the list. They grow while they are small.
_PAGE_ITEMS_FIRST: Final = 64
_PAGE_ITEMS_MAX: Final = 1024
_SMALL_PAGE_BYTES: Final = 256 * 1024
ID_BYTES: Final = 16


class Taken[V](NamedTuple):
    """An item claimed by a worker.

    Attributes:
        value: The value passed to `put`.
        element: The list element, including its id.
        claim_key: The key that marks the item as claimed.
        token: Create revision of that key, usable as a fencing token.
    """

    value: V
    element: bytes
    claim_key: bytes
    token: int


class QueueSteps:
    """I/O-free operations on one work queue, written as generators.

    Args:
        name: Key of the queue's list.
        request_s_max: Seconds to retry a request whose outcome is unknown.
        env: Clock and random generator.
    """

    def __init__(self, name: str, *, request_s_max: float, env: Environment) -> None:
        self._list_key = name
        self._claim_prefix = name.encode() + b"/claim/"
        self._request_s_max = request_s_max
        self._outside = env

    def take(
        self, lease_id: int, mark: bytes, *, end_s: float | None
    ) -> Steps[Taken[bytes] | None]:
        """Wait for an unclaimed item and claim it.

        Args:
            lease_id: The worker's lease.
            mark: A value unique to this call.
            end_s: Deadline on the clock; None to wait forever.

        Raises:
            RequestError: A request failed. Any claim it made is released when the lease ends.
        """
        return poll(lambda: self._take_first_free(lease_id, mark), end_s=end_s, env=self._outside)

    def _take_first_free(self, lease_id: int, mark: bytes) -> Steps[Taken[bytes] | None]:
        """Try each unclaimed item in order; return None only at the end of the list.

        Finished items move the others forward. So a page counts only if it begins with an item that
        was seen before, which proves that none lies between the pages.
        """
        seen: set[bytes] = set()
        start, count = 0, _PAGE_ITEMS_FIRST
        while True:
            page: list[bytes] = yield Ask(build_lrange(self._list_key, start, start + count - 1))
            if start and not (page and page[0][:ID_BYTES] in seen):
                start = max(0, start - count // 2)
                continue
            new = [one for one in page if one[:ID_BYTES] not in seen]
            for element in (yield from self._free(new)):
                taken = yield from self._try(element, lease_id, mark)
                if taken is not None:
                    return taken
            if len(page) < count:
                return None
            seen.update(one[:ID_BYTES] for one in new)
            start += count - 1
            is_small = sum(map(len, page)) <= _SMALL_PAGE_BYTES
            count = min(2 * count, _PAGE_ITEMS_MAX) if is_small else _PAGE_ITEMS_FIRST

    def _free(self, elements: Sequence[bytes]) -> Steps[list[bytes]]:
        """Return the queue items that no worker has claimed."""
        if not elements:
            return []
        keys = [self._claim_key(element) for element in elements]
        revisions: list[int] = yield Ask(make_call(list, "KV", "REVISIONS", *keys))
        return [one for one, held in zip(elements, revisions, strict=True) if not held]

    def _try(self, element: bytes, lease_id: int, mark: bytes) -> Steps[Taken[bytes] | None]:
        claim_key = self._claim_key(element)
        write: list[Argument] = ["KV", "SET", claim_key, mark, "LEASE", lease_id]
        find: list[Argument] = ["LPOS", self._list_key, element]
        call = txn_call([(claim_key, "CREATE", "=", 0)], [find, write], [find, ["GET", claim_key]])
        decided = yield from self._repeat(call)
        position, held_by = decided.replies
        if position is None:
            # Another worker finished the item after it was listed.
            yield Ask(build_delex(claim_key, ifeq=mark))
        elif decided.holds:
            return Taken(element[ID_BYTES:], element, claim_key, decided.revision)
        elif held_by == mark:
            # An earlier attempt succeeded, but its reply was lost.
            holding = yield from read_holding(claim_key)
            if holding is not None:
                return Taken(element[ID_BYTES:], element, claim_key, holding.token)
        return None

    def done(self, taken: Taken[Any]) -> Steps[bool]:
        """Remove an item, if this worker still holds it.

        Returns:
            False if the claim was lost; another worker may have taken or finished the item.
        """
        find: list[Argument] = ["LPOS", self._list_key, taken.element]
        call = txn_call(
            [(taken.claim_key, "MODIFY", "=", taken.token)],
            [["LREM", self._list_key, 0, taken.element], ["DEL", taken.claim_key]],
            [find],
        )
        end_s = self._outside.clock() + self._request_s_max
        unknown: IndefiniteError | None = None
        pauses = 0
        while True:
            try:
                decided = yield Ask(call, max(0.0, end_s - self._outside.clock()))
                # If the item is missing on a retry, assume that the earlier attempt removed it.
                return bool(decided.holds or (pauses and decided.replies[0] is None))
            except RequestError as error:
                unknown = still_unknown(unknown, error)
                if self._outside.clock() >= end_s:
                    raise unknown from None
            pauses += 1
            yield Pause(poll_pause_s(pauses, self._outside.rand()))

    def put_back(self, taken: Taken[Any]) -> Steps[bool]:
        """Release the claim on an item, if this worker still holds it."""
        compares = [(taken.claim_key, "MODIFY", "=", taken.token)]
        decided = yield from self._repeat(txn_call(compares, [["DEL", taken.claim_key]]))
        return bool(decided.holds)

    def _repeat(self, call: Any) -> Steps[Any]:
        end_s = self._outside.clock() + self._request_s_max
        return (yield from repeat(call, end_s=end_s, env=self._outside))

    def _claim_key(self, element: bytes) -> bytes:
        return self._claim_prefix + element[:ID_BYTES]
