"""Incremental count of lost keys: those that are expired only because their lease has ended.

DBSIZE must exclude them until they are removed, and there may be too many to recount for each
command. So `Leases.counted` keeps the last count, and these functions bring it up to date.
"""

from __future__ import annotations

from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.entries import DEADLINE, Bucket
from raftkv.kv.state.expiry.deadline_index import DeadlineIndex
from raftkv.kv.state.expiry.leases import Leases, LostCount


def count(
    leases: Leases, buckets: list[Bucket], deadlines: DeadlineIndex, log_ms: int, lease_ms: int
) -> tuple[int, int]:
    """Count the keys that are expired only through their lease, and how many of them have a TTL."""
    if not leases.bound or not leases.has_expired(lease_ms):
        return 0, 0
    before = leases.counted or LostCount(-1, log_ms, 0, 0)
    lost, expiring = before.keys, before.expiring
    for lease_id in leases.expired_ids(lease_ms, before.lease_time_ms):
        more, more_expiring = _count_lease(leases, buckets, lease_id, before.log_time_ms)
        lost += more
        expiring += more_expiring
    for key in deadlines.keys_until(log_ms, before.log_time_ms):
        if leases.is_lost(bucket_of(key), key, lease_ms):
            lost -= 1
            expiring -= 1
    leases.counted = LostCount(lease_ms, log_ms, lost, expiring)
    return lost, expiring


def on_revoked(leases: Leases, buckets: list[Bucket], lease_id: int) -> None:
    """Add the keys of a newly revoked lease to the count of keys with an ended lease."""
    counted = leases.counted
    if counted is not None:
        lost, expiring = _count_lease(leases, buckets, lease_id, counted.log_time_ms)
        leases.counted = counted._replace(
            keys=counted.keys + lost, expiring=counted.expiring + expiring
        )


def on_removed(leases: Leases, number: int, key: bytes, deadline_ms: int) -> None:
    """Subtract a removed key from the count of keys with an ended lease; call before unbinding."""
    counted = leases.counted
    if (
        counted is not None
        and leases.is_lost(number, key, counted.lease_time_ms)
        and not 0 < deadline_ms <= counted.log_time_ms
    ):
        leases.counted = counted._replace(
            keys=counted.keys - 1, expiring=counted.expiring - (deadline_ms > 0)
        )


def _count_lease(
    leases: Leases, buckets: list[Bucket], lease_id: int, log_time_ms: int
) -> tuple[int, int]:
    """Count a lease's keys that are not past their own deadline, and how many of those have one."""
    lost = expiring = 0
    for key in leases.keys_of(lease_id):
        deadline_ms = buckets[bucket_of(key)][key][DEADLINE]
        if not 0 < deadline_ms <= log_time_ms:
            lost += 1
            expiring += deadline_ms > 0
    return lost, expiring
