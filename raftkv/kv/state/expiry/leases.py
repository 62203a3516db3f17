"""Leases and the keys bound to them.

A lease is a TTL that many keys share and that its owner renews. Its deadline is in lease time,
which advances only while there is a leader, so an election never shortens a lease. A key is bound
to at most one lease. It is *lost*, for every command on every node, exactly when its lease's
deadline is at or before the batch's lease time. A revoked lease has deadline 0.

This module knows neither values nor revisions. The keyspace removes the keys of an expired lease
incrementally; until then the lease is kept but invisible to commands.

Invariants: a bound key appears in its bucket's bindings and in its lease's set, and nowhere else;
no result depends on the order of a set.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import nsmallest
from itertools import islice
from typing import Final, NamedTuple

from sortedcontainers import SortedList

from raftkv.kv.algorithms.stored_keys import stored_key
from raftkv.kv.guard import uninterruptible
from raftkv.kv.state.entries import Bucket
from raftkv.kv.state.owners import NO_OWNER

# The largest integer that clients with only floating-point numbers represent exactly.
LEASE_ID_MAX: Final = 2**53 - 1
TTL_MS_MIN: Final = 100
TTL_MS_MAX: Final = 365 * 24 * 3600 * 1000

_REVOKED_MS: Final = 0
# The largest time that a snapshot can hold.
_TIME_MS_MAX: Final = 2**63 - 1

# Key -> lease id, split into the same buckets as the entries.
type Bindings = list[dict[bytes, int]]
type LeaseKeys = dict[int, set[bytes]]


class Lease(NamedTuple):
    """One lease.

    Attributes:
        ttl_ms: Lifetime granted by each renewal.
        deadline_ms: Lease time at which it expires; 0 if it was revoked.
        owner: Whose share of the leases it counts towards.
    """

    ttl_ms: int
    deadline_ms: int
    owner: int = NO_OWNER


def fits_snapshot(lease_id: int, lease: Lease) -> bool:
    """Whether the id and the times are in the range that a snapshot can hold."""
    times_fit = 0 < lease.ttl_ms <= _TIME_MS_MAX and 0 <= lease.deadline_ms <= _TIME_MS_MAX
    return 0 < lease_id <= LEASE_ID_MAX and times_fit


class LostCount(NamedTuple):
    """A cached count of the keys that are expired only because their lease has ended.

    Attributes:
        lease_time_ms: Lease time of the count.
        log_time_ms: Log time of the count.
        keys: Lost keys that have not been removed since.
        expiring: How many of them also have a deadline.
    """

    lease_time_ms: int
    log_time_ms: int
    keys: int
    expiring: int


class _Rebound(NamedTuple):
    """An undo record that holds a key's previous lease id, or 0 if it had none."""

    number: int
    key: bytes
    lease_id: int


class _Changed(NamedTuple):
    """An undo record that holds a lease's previous state, or None if it did not exist."""

    lease_id: int
    lease: Lease | None


class _Released(NamedTuple):
    """An undo record that holds the key-to-lease bindings from before a flush."""

    bindings: Bindings
    keys: LeaseKeys
    bound: int


class LeaseView:
    """A point-in-time view of all leases and bindings.

    Attributes:
        held: Leases by id.
        ids: Their ids in ascending order.
        bindings: Key -> lease id, for the bucket that was read last.
        lease_time_ms: Lease time when the view was opened.
    """

    __slots__ = ("_bindings", "_leases", "_next", "_replaced", "bindings", "held", "ids",
                 "lease_time_ms")  # fmt: skip

    def __init__(self, leases: Leases, lease_time_ms: int) -> None:
        self._leases = leases
        # Most stores have no leased keys; the view then costs nothing.
        self._bindings = leases.bindings if leases.bound else []
        self._next = 0
        self._replaced: dict[int, dict[bytes, int]] = {}
        self.held = leases.held.copy()
        self.ids = list(leases.ids)
        self.bindings: dict[bytes, int] = {}
        self.lease_time_ms = lease_time_ms

    def note(self, bindings: Bindings, number: int, key: bytes, before: int) -> None:
        """Save a key's lease binding before it is replaced, if the view has not read it yet."""
        if number >= self._next and bindings is self._bindings:
            self._replaced.setdefault(number, {}).setdefault(key, before)

    def take_next(self) -> None:
        """Advance `bindings` to the next bucket."""
        if not self._bindings:
            return
        number = self._next
        self._next = number + 1
        self.bindings = self._bindings[number].copy()
        for key, before in self._replaced.pop(number, {}).items():
            if before:
                self.bindings[key] = before
            else:
                self.bindings.pop(key, None)

    def lost_keys(self) -> list[bytes]:
        """Return the current bucket's keys whose lease had expired."""
        return [
            key
            for key, lease_id in self.bindings.items()
            if self.held[lease_id].deadline_ms <= self.lease_time_ms
        ]

    def close(self) -> None:
        """Release everything; idempotent."""
        self._leases.views = [view for view in self._leases.views if view is not self]
        self._bindings = []
        self._replaced.clear()


class Leases:
    """All leases of one store.

    Attributes:
        held: Leases by id, including expired ones until their keys are removed.
        ids: Their ids in ascending order.
        due: Their (deadline, id) pairs in ascending order.
        owned: The number of leases of each owner that has any.
        keys: Bound keys by lease id, for leases that have any.
        bindings: The inverse of `keys`.
        bound: Number of bound keys; 0 in most stores.
        undo: Undo records of the running command, oldest first. A function among them restores
            other state that takes no revision.
        counted: The last count of lost keys, if still valid; see `lost_keys`.
        views: Open views.
    """

    __slots__ = ("bindings", "bound", "counted", "due", "held", "ids", "keys", "owned", "undo",
                 "views")  # fmt: skip

    def __init__(self, bucket_count: int) -> None:
        # Not a SortedDict: copying 50,000 leases for a view would take 10 ms.
        self.held: dict[int, Lease] = {}
        self.ids: SortedList[int] = SortedList()
        self.due: SortedList[tuple[int, int]] = SortedList()
        self.owned: dict[int, int] = {}
        self.keys: LeaseKeys = {}
        self.bindings: Bindings = [{} for _ in range(bucket_count)]
        self.bound = 0
        self.undo: list[_Rebound | _Changed | _Released | Callable[[], None]] = []
        self.counted: LostCount | None = None
        self.views: list[LeaseView] = []

    # ------------------------------------------------------------ reading

    def find(self, lease_id: int, lease_time_ms: int) -> Lease | None:
        """Return the lease unless it is unknown or expired."""
        lease = self.held.get(lease_id)
        return lease if lease is not None and lease.deadline_ms > lease_time_ms else None

    def keys_of(self, lease_id: int) -> set[bytes]:
        """Return the keys bound to a lease; do not modify the set."""
        return self.keys.get(lease_id, set())

    def lease_of(self, number: int, key: bytes) -> int:
        """Return the id of the lease of a key in bucket `number`, or 0."""
        return self.bindings[number].get(key, 0)

    def is_lost(self, number: int, key: bytes, lease_time_ms: int) -> bool:
        """Whether a key in bucket `number` is bound to an expired lease."""
        lease_id = self.bindings[number].get(key)
        return lease_id is not None and self.held[lease_id].deadline_ms <= lease_time_ms

    def has_expired(self, lease_time_ms: int) -> bool:
        """Whether an expired lease awaits removal."""
        # Testing `held` is faster than testing the sorted list, which has the same length.
        return bool(self.held) and self.due[0][0] <= lease_time_ms

    def expired_ids(self, lease_time_ms: int, after_ms: int = -1) -> list[int]:
        """Return the ids of expired leases, in the order in which their keys are removed.

        Args:
            lease_time_ms: The current lease time.
            after_ms: Omit leases that had already expired at this lease time.
        """
        first, last = (after_ms + 1, 0), (lease_time_ms, LEASE_ID_MAX)
        return [lease_id for _, lease_id in self.due.irange(first, last)]

    def first_keys(self, lease_id: int, count: int) -> list[bytes]:
        """Return the `count` smallest keys of a lease, sorted."""
        keys = self.keys_of(lease_id)
        # Use whichever is faster; both take a few milliseconds for 10,000 keys.
        return nsmallest(count, keys) if count * 4 < len(keys) else sorted(keys)[:count]

    def ids_after(self, lease_id: int, count: int, lease_time_ms: int) -> list[int]:
        """Return up to `count` ids of live leases above `lease_id`, in ascending order."""
        above = self.ids.irange(lease_id, inclusive=(False, True))
        living = filter(lambda one: self.held[one].deadline_ms > lease_time_ms, above)
        return list(islice(living, count))

    def view(self, lease_time_ms: int) -> LeaseView:
        """Freeze the current state; the caller must close the view."""
        view = LeaseView(self, lease_time_ms)
        self.views = [*self.views, view]
        return view

    # ------------------------------------------------------------ changing

    def set(self, lease_id: int, lease: Lease) -> None:
        """Create a lease or change its deadline.

        Raises:
            TypeError: The id, TTL or deadline is not an integer in the valid range.
        """
        if {*map(type, (lease_id, *lease))} != {int} or not lease.deadline_ms:
            raise TypeError("a logged lease has a non-integer field or no deadline")
        if not fits_snapshot(lease_id, lease):
            raise TypeError("lease has an invalid id, TTL or deadline")
        self._change(lease_id, lease)

    def load(self, lease_id: int, lease: Lease) -> None:
        """Add a lease from a snapshot; it may be revoked."""
        self._change(lease_id, lease)

    def revoke(self, lease_id: int) -> None:
        self._change(lease_id, self.held[lease_id]._replace(deadline_ms=_REVOKED_MS))

    def drop(self, lease_id: int) -> None:
        """Remove a lease that has no keys."""
        self._change(lease_id, None)

    def bind(self, number: int, key: bytes, lease_id: int) -> None:
        """Bind an existing key to a lease, replacing any earlier binding."""
        self._rebind(number, key, lease_id)

    def unbind(self, number: int, key: bytes) -> None:
        """Unbind a key from its lease, if it has one."""
        if key in self.bindings[number]:
            self._rebind(number, key, 0)

    def release_all(self) -> tuple[Bindings, LeaseKeys]:
        """Unbind all keys at once.

        Returns:
            The old bindings and key sets, for lazy free; only open views still use them.
        """
        if not self.bound:
            return [], {}
        before = _Released(self.bindings, self.keys, self.bound)
        self.undo.append(before)
        self.bindings = [{} for _ in range(len(before.bindings))]
        self.keys = {}
        self.bound = 0
        self.counted = None
        return before.bindings, before.keys

    def roll_back(self, buckets: list[Bucket]) -> None:
        """Undo the current command's changes to leases and their keys, after those to `buckets`."""
        undo, self.undo = self.undo, []
        for one in reversed(undo):
            if isinstance(one, _Rebound):
                self._rebind(one.number, stored_key(buckets[one.number], one.key), one.lease_id)
            elif isinstance(one, _Changed):
                self._change(*one)
            elif callable(one):
                one()
            else:
                self.bindings, self.keys, self.bound = one
        self.undo = undo
        undo.clear()
        self.counted = None

    @uninterruptible
    def _change(self, lease_id: int, lease: Lease | None) -> None:
        before = self.held.get(lease_id)
        self.undo.append(_Changed(lease_id, before))
        if before is not None:
            self.due.remove((before.deadline_ms, lease_id))
        elif lease is not None:
            self.ids.add(lease_id)
            self.owned[lease.owner] = self.owned.get(lease.owner, 0) + 1
        if lease is None:
            if before is not None:
                del self.held[lease_id]
                self.ids.remove(lease_id)
                if count := self.owned.pop(before.owner) - 1:
                    self.owned[before.owner] = count
        else:
            self.held[lease_id] = lease
            self.due.add((lease.deadline_ms, lease_id))

    @uninterruptible
    def _rebind(self, number: int, key: bytes, lease_id: int) -> None:
        bucket = self.bindings[number]
        before = bucket.get(key, 0)
        if before == lease_id:
            return
        for view in self.views:
            view.note(self.bindings, number, key, before)
        self.undo.append(_Rebound(number, key, before))
        if before:
            keys = self.keys[before]
            keys.remove(key)
            if not keys:
                del self.keys[before]
        if lease_id:
            bucket[key] = lease_id
            self.keys.setdefault(lease_id, set()).add(key)
        else:
            del bucket[key]
        self.bound += bool(lease_id) - bool(before)


def free_keys(keys: LeaseKeys, count: int) -> int:
    """Free whole key sets until about `count` keys are gone; return the number freed."""
    freed = 0
    while keys and freed < count:
        freed += 1 + len(keys.popitem()[1])
    return freed
