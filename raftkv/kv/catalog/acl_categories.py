"""The ACL categories of commands, as in Redis 7.

Most follow from a command's group and flags; the `access` label in `table` gives the exceptions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from raftkv.kv.catalog.table import Row

# The category of each command group; `kv` and `raft` are specific to raftkv.
_BY_GROUP: Final = {
    "string": "string",
    "bitmap": "bitmap",
    "hash": "hash",
    "list": "list",
    "set": "set",
    "sorted-set": "sortedset",
    "geo": "geo",
    "stream": "stream",
    "json": "json",
    "search": "search",
    "hyperloglog": "hyperloglog",
    "generic": "keyspace",
    "transactions": "transaction",
    "scripting": "scripting",
    "connection": "connection",
    "kv": "kv",
    "sessions": "kv",
    "raft": "raft",
}
_BY_FLAG: Final = {
    "write": ("write",),
    "readonly": ("read",),
    "admin": ("admin", "dangerous"),
    "blocking": ("blocking",),
    "pubsub": ("pubsub",),
}


@cache
def categories_of(row: Row) -> frozenset[str]:
    """Return the names of a command's categories, without the `@`."""
    found = {"fast" if "fast" in row.flags else "slow"}
    if row.categories is not None:
        found.update(row.categories)
    elif row.group in _BY_GROUP and not row.is_container:
        found.add(_BY_GROUP[row.group])
    for flag in row.flags:
        if flag != "readonly" or "scripting" not in found:
            found.update(_BY_FLAG.get(flag, ()))
    return frozenset(found)
