"""Types shared by all layers: identifiers, roles, membership, reply shapes and status.

This is the lowest layer. It holds no mutable state and imports nothing else from raftkv. A name
is imported on first use, so that a restarting gateway builds no classes that only nodes need.
"""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.types.cluster import (
        OBSERVER_AND_WITNESS,
        ROLE_CODES,
        SKIPPED_ENTRIES_MAX,
        ChangeKind,
        Configuration,
        EntryId,
        HardState,
        Index,
        LeaderTime,
        Member,
        MemberRole,
        MembershipChange,
        NodeId,
        Role,
        SnapshotMeta,
        Term,
        WriteSequence,
    )
    from raftkv.types.replies import (
        ByProtocol,
        Decimals,
        EncodedReply,
        Members,
        NullArray,
        PairList,
        Pairs,
        Table,
    )
    from raftkv.types.status import (
        CLOCK_ERROR_MS_MAX,
        NEAR_LIMIT_SHARE,
        CacheStatus,
        DatabaseStatus,
        FileStats,
        IndexStatus,
        PeerStatus,
        SnapshotStats,
        Status,
        duration_text,
        size_text,
    )

__all__ = [
    "NodeId", "Term", "Index", "WriteSequence", "EntryId", "SKIPPED_ENTRIES_MAX", "Role",
    "MemberRole", "OBSERVER_AND_WITNESS", "ROLE_CODES", "HardState", "Member", "Configuration",
    "ChangeKind", "MembershipChange", "SnapshotMeta", "Pairs", "PairList", "Members", "Decimals",
    "ByProtocol",
    "Table", "NullArray", "PeerStatus", "CLOCK_ERROR_MS_MAX", "NEAR_LIMIT_SHARE", "size_text",
    "duration_text", "SnapshotStats", "Status", "CacheStatus", "LeaderTime", "FileStats",
    "EncodedReply", "IndexStatus", "DatabaseStatus",
]  # fmt: skip


if not TYPE_CHECKING:  # A type checker would accept any name.

    def __getattr__(name: str) -> object:
        if name in __all__:
            for part in ("replies", "cluster", "status"):  # The quickest to load comes first.
                names = vars(importlib.import_module(f"{__name__}.{part}"))
                if name in names:
                    return globals().setdefault(name, names[name])
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
