"""The categories of commands in the rules of access, as Redis 7 has them.

Pure. Most follow from a command's group and flags; the catalogue has the others.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from raftkv.kv.catalog.table import Row

# By group; `kv` and `raft` are ours.
_OF_GROUPS: Final = {
    "string": "string",
    "bitmap": "bitmap",
    "hash": "hash",
    "list": "list",
    "set": "set",
    "sorted-set": "sortedset",
    "geo": "geo",
    "stream": "stream",
    "hyperloglog": "hyperloglog",
    "generic": "keyspace",
    "transactions": "transaction",
    "scripting": "scripting",
    "connection": "connection",
    "kv": "kv",
    "sessions": "kv",
    "raft": "raft",
}
_OF_FLAGS: Final = {
    "write": ("write",),
    "readonly": ("read",),
    "admin": ("admin", "dangerous"),
    "blocking": ("blocking",),
    "pubsub": ("pubsub",),
}


@cache
def categories_of(row: Row) -> frozenset[str]:
    """Return the names of the categories that a command is in, without the `@`."""
    found = {"fast" if "fast" in row.flags else "slow"}
    if row.categories is not None:
        found.update(row.categories)
    elif row.group in _OF_GROUPS and not row.is_container:
        found.add(_OF_GROUPS[row.group])
    for flag in row.flags:
        if flag != "readonly" or "scripting" not in found:
            found.update(_OF_FLAGS.get(flag, ()))
    return frozenset(found)
