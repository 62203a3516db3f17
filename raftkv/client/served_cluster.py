"""The cluster that a gateway or a client without a pin has used, and which other may replace it.

Invariant: only a cluster that a restore or a recovery has made later replaces it. One whose nodes
have lost their data would answer that acknowledged writes do not exist.

Such a cluster's revisions begin at the Unix time of its making in microseconds, so one number
decides. It starts a day before the first contact, because nothing tells when an ordinary cluster
was founded, and a restore's token lasts that long.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from raftkv.types.cluster_ids import RESTORED_REVISION_MIN

_PREPARED_BEFORE: Final = timedelta(days=1)


class ServedCluster:
    """Remembers one cluster. Safe for threads: every change replaces one attribute.

    Args:
        saved: The `str` of an earlier one, or only a cluster id.
    """

    def __init__(self, saved: str = "") -> None:
        cluster_id, _, floor = saved.partition(":")
        self._known = cluster_id, int(floor) if floor.isdecimal() else _first_floor()

    def __str__(self) -> str:
        cluster_id, floor = self._known
        return cluster_id and f"{cluster_id}:{floor}"

    @property
    def cluster_id(self) -> str:
        """Empty until a cluster has been used."""
        return self._known[0]

    def obstacle(self, cluster_id: str, revision: int | None) -> str:
        """Return why a node must not be used, or "".

        Args:
            cluster_id: The node's cluster; empty if it has joined none.
            revision: That cluster's revision; None if the node does not tell.
        """
        own, floor = self._known
        if own in ("", cluster_id):
            return ""
        if not cluster_id:
            return f"it has no data, and has not joined cluster {own}"
        other = f"it belongs to cluster {cluster_id}, not to {own} as before"
        if revision is None:
            return f"{other}, and only a login with +raft|status shows whether a restore made it"
        return "" if revision > floor else f"{other}, and no later restore has made it"

    def use(self, cluster_id: str, revision: int) -> None:
        """Remember a cluster that has no `obstacle`."""
        own, floor = self._known
        if cluster_id and not self.obstacle(cluster_id, revision):
            self._known = cluster_id, max(revision, floor if own else _first_floor())


def _first_floor() -> int:
    return max(RESTORED_REVISION_MIN, int((datetime.now(UTC) - _PREPARED_BEFORE).timestamp() * 1e6))
