"""Which keys live only as long as a lease: locks, elections, members of a barrier.

An export leaves them out. In a copy nothing would end them: a lock would be held for
ever. Used by cli.bulk_export.
"""

from __future__ import annotations

from collections.abc import Iterable

from raftkv import Client
from raftkv.errors import CommandError, NotAppliedError

_LEASES_TOGETHER = 500


class LeasedKeys:
    """The keys that an export meets and must not copy.

    Attributes:
        left_out: Those that were met, each with the client of its database.
        unknown: Why the cluster does not say which keys have a lease; empty if it does.
    """

    def __init__(self) -> None:
        self.left_out: set[tuple[Client[bytes], bytes]] = set()
        self.unknown = ""

    def sort_out(self, client: Client[bytes], keys: Iterable[bytes]) -> set[bytes]:
        """Return those of `keys`, which were just read, that may have been bound to a lease.

        Asked after the reading: a key that was bound then is bound now, or gone with its
        lease. One that is gone may be left out for that reason alone.
        """
        asked = list(keys)
        if not asked:
            return set()
        bound: set[bytes] = set()
        if not self.unknown:
            try:
                bound = _bound(client) & set(asked)
            except NotAppliedError as error:
                # Such questions go through the log, which a full disk stops. That is when
                # an export may be needed most.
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
    """Return the keys of the client's database that are bound to a lease now."""
    bound: set[bytes] = set()
    ids: list[int] = []
    while page := client.lease_list(after=ids[-1] if ids else None):
        ids += page
    for first in range(0, len(ids), _LEASES_TOGETHER):
        pipeline = client.pipeline()
        for lease_id in ids[first : first + _LEASES_TOGETHER]:
            pipeline.lease_ttl(lease_id, keys=True)
        for lease in pipeline.execute():
            # None: over meanwhile, and its keys are gone.
            bound.update(lease["keys"] if lease else ())
    return bound
