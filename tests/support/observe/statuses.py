"""A sample node status, for tests of metrics and the admin port."""

from __future__ import annotations

import dataclasses
from typing import Any

from raftkv.types import (
    CacheStatus,
    Configuration,
    DatabaseStatus,
    Index,
    IndexStatus,
    Member,
    MemberRole,
    NodeId,
    PeerStatus,
    Role,
    Status,
    Term,
)

MEMBERS = tuple(
    Member(
        id=NodeId(f"n{number}"),
        client=f"127.0.0.1:700{number}",
        peer=f"127.0.0.1:710{number}",
        disk_id=str(number) * 32,
        role=MemberRole.VOTER if number != 3 else MemberRole.LEARNER,
    )
    for number in (1, 2, 3)
)

LEADER = Status(
    node_id=NodeId("n1"),
    role=Role.LEADER,
    term=Term(4),
    leader_id=NodeId("n1"),
    commit_index=Index(100),
    applied_index=Index(90),
    first_index=Index(11),
    last_index=Index(120),
    snapshot_index=Index(10),
    configuration=Configuration("c" * 32, MEMBERS),
    state_hash="ab" * 16,
    state_hash_index=Index(90),
    keys=5,
    log_time_ms=1_700_000_000_500,
    revision=77,
    history_oldest_revision=60,
    history_events=21,
    history_bytes=4321,
    disk_full=False,
    admitted=True,
    peers=(
        PeerStatus(
            id=NodeId("n2"),
            connected=True,
            match_index=Index(118),
            voter=True,
            applied_index=Index(80),
        ),
        PeerStatus(id=NodeId("n3"), connected=False, match_index=Index(0), voter=False),
    ),
)


def beside_witness(**changes: Any) -> Status:
    """Return the same as `status` for a cluster in which n3 is a witness."""
    members = (*MEMBERS[:2], dataclasses.replace(MEMBERS[2], role=MemberRole.WITNESS))
    return status(configuration=Configuration("c" * 32, members), **changes)


def status(**changes: Any) -> Status:
    """Return the leader's status with some fields changed."""
    return dataclasses.replace(LEADER, **changes)


# The fields of a status in which database 3 belongs to one application, and 0 and 5 to another.
TWO_APPLICATIONS = {
    "caches": (
        CacheStatus(db=3, prefix=b"own-prefix", bytes_max=100),
        CacheStatus(db=5, prefix=b"their-prefix", bytes_max=100, hits=555001),
    ),
    "databases": (
        DatabaseStatus(db=3, used_bytes=333),
        DatabaseStatus(db=5, used_bytes=555002, bytes_max=555003),
    ),
    "search_indexes": (
        IndexStatus(
            name=b"their-index", is_built=False, progress=0.5, documents=555004, failures=0,
            terms=0, used_bytes=0, backlog=0, searches=0, error="",
        ),
    ),
    "search_warning": "cannot search the index their-broken",
    "settings_warning": "the configured [[caches]] lack their-rule",
}  # fmt: skip
# What the first must not see of the second.
NEIGHBOUR = [
    *("their-prefix", "their-index", "their-broken", "their-rule"),
    *("555001", "555002", "555003", "555004"),
]
