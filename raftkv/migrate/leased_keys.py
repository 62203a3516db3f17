"""Finds the keys that are attached to leases, such as locks, so that an export can skip them.

Leases are not exported, so an imported lock would never be released.
"""

from __future__ import annotations

from collections.abc import Iterable

from raftkv import Client
from raftkv.errors import CommandError, NotAppliedError

_LEASES_TOGETHER = 500


class LeasedKeys:
    """The leased keys that an export encounters and skips.

    Attributes:
        left_out: The skipped keys, each with the client of its database.
        unknown: Why the leases cannot be listed; empty if they can.
    """

    def __init__(self) -> None:
        self.left_out: set[tuple[Client[bytes], bytes]] = set()
        self.unknown = ""

    def find_leased(self, client: Client[bytes], keys: Iterable[bytes]) -> set[bytes]:
        """Return the `keys` that may have been attached to a lease when they were read.

        Call this after reading: a key that was leased then is either still leased or has been
        deleted with its lease. Keys that no longer exist are therefore returned too.
        """
        asked = list(keys)
        if not asked:
            return set()
        bound: set[bytes] = set()
        if not self.unknown:
            try:
                bound = _bound(client) & set(asked)
            except NotAppliedError as error:
                # Lease queries go through the log, so they fail on a full disk, which is when an
                # export may be needed most.
                self.unknown = str(error)
            except CommandError as error:
                if error.code != "NOPERM":
                    raise
                self.unknown = "this user may not list leases"
        self.left_out.update((client, key) for key in bound)
        pipeline = client.pipeline()
        for key in asked:
            pipeline.exists(key)
        there = pipeline.execute()
        return bound | {key for key, is_there in zip(asked, there, strict=True) if not is_there}


def _bound(client: Client[bytes]) -> set[bytes]:
    """Return the currently leased keys of the client's database."""
    bound: set[bytes] = set()
    ids: list[int] = []
    while page := client.lease_list(after=ids[-1] if ids else None):
        ids += page
    for first in range(0, len(ids), _LEASES_TOGETHER):
        pipeline = client.pipeline()
        for lease_id in ids[first : first + _LEASES_TOGETHER]:
            pipeline.lease_ttl(lease_id, keys=True)
        for lease in pipeline.execute():
            # None means that the lease has ended meanwhile and its keys are gone.
            bound.update(lease["keys"] if lease else ())
    return bound
