"""Every condition under which a node works beside nodes of release 0.7.0.

The release that no longer runs beside 0.7.0 deletes this module, and the code that its names guard.
New opcodes need no entry here, because `writes.version_upgrade` refuses them all.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.cluster_version import DISK_FLOORS, FAIR_BUDGETS, SELECT_IN_BATCHES

# The baseline of `durable-pubsub` in a file that lacks the setting. It is the default of 0.7.0,
# whose nodes would warn about any other.
UNSET_DURABLE_PUBSUB: Final = b"no"


def clears_durable_pubsub(override: bytes | None) -> bool:
    """Whether a leader of 0.7.0 whose file lacks `true` would undo the default's log entry."""
    return override == b"no"


def has_floors(cluster_version: int) -> bool:
    """Whether a peer that supports this version reads floors, and a cluster at it raises them."""
    return cluster_version >= DISK_FLOORS


def has_owners(cluster_version: int) -> bool:
    """Whether the log of a cluster at this version may name the owner of a new lease."""
    return cluster_version >= FAIR_BUDGETS


def replays_select_in_batches(cluster_version: int) -> bool:
    """Whether every next leader could replay a gateway's batch that goes on after a SELECT."""
    return cluster_version >= SELECT_IN_BATCHES


def forwards_without_term(frame_version: int) -> bool:
    """Whether requests come from a follower of 0.7.0 that still replays the start of the log.

    The leader refuses them, and that follower sends them again once it has caught up.
    """
    return frame_version == 1
