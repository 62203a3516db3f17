"""Warns that a `restore --in-place` has started but not finished (ADR 92)."""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import DATABASES, UNFINISHED_RESTORE, prefix_of
from raftkv.kv.store import KvStore

_KEYS: Final = tuple(prefix_of(database) + UNFINISHED_RESTORE for database in range(DATABASES))


def restore_warning(store: KvStore) -> str:
    """Return a warning while any database has the key that such a restore keeps."""
    for database, key in enumerate(_KEYS):
        if store.held(key) is not None:
            return (
                "a restore in place is unfinished, so the keys may be a mix of two states: unless "
                "it still runs, repeat it or undo it. A key raftkv:restore:* in database "
                f"{database} names the undo backup"
            )
    return ""
