"""The rules of a cluster version that belong to no single handler."""

from __future__ import annotations

import msgspec

from raftkv.kv.catalog.utf8 import QUOTED_BYTES_MAX


class Rules(msgspec.Struct, frozen=True):
    """The defaults are today's rules; `kv.old` has the values of earlier versions.

    Attributes:
        cluster_version: The version whose rules these are.
        keeps_edits: The history keeps edits and moves in place of whole values.
        trims_before_reads: A command sees the history within its limits, also in mid-entry.
        keeps_tombstones: WATCH notices a key that is created and removed again.
        limits_results: The results of an entry that has written much are bounded.
        limits_overshoot: A transaction that far exceeds `maxmemory` is aborted.
        trusts_script_effects: Only the dry run checks a script against `maxmemory`.
        expires_once_per_transaction: A transaction removes expired keys for its scripts too.
        keeps_large_results: The sessions of gateways keep results of any size that fits.
        counts_errors_of_undone_writes: A session counts them, as a snapshot's reader does.
        shares_budgets: One user cannot take all sessions, leases, cached scripts or indexes.
        lists_one_database: SCAN and KEYS examine only the keys of their database.
        flushes_small_parts_by_key: FLUSHDB leaves the buckets alone if most keys stay.
        quoted_bytes_max: Errors quote this much of a name.
    """

    cluster_version: int
    keeps_edits: bool = True
    trims_before_reads: bool = True
    keeps_tombstones: bool = True
    limits_results: bool = True
    limits_overshoot: bool = True
    trusts_script_effects: bool = True
    expires_once_per_transaction: bool = True
    keeps_large_results: bool = True
    counts_errors_of_undone_writes: bool = True
    shares_budgets: bool = True
    lists_one_database: bool = True
    flushes_small_parts_by_key: bool = True
    quoted_bytes_max: int = QUOTED_BYTES_MAX
