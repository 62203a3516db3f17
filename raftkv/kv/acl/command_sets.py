"""Which commands the name of a command or of a category stands for in a rule.

Everything follows from the catalogue, so that a new command is covered by itself. A category
and a container bring all subcommands with them, as in Redis.

Pure. Callers: `selectors`, and ACL CAT.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from raftkv.kv.catalog.acl_categories import categories_of
from raftkv.kv.catalog.table import ROWS

# In the order of Redis; the last two are ours.
_CATEGORIES: Final = """\
keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast \
slow blocking dangerous connection transaction scripting kv raft"""
CATEGORIES: Final = tuple(_CATEGORIES.split())
# By name in small letters; a subcommand is `container|subcommand`.
CATEGORIES_OF: Final[Mapping[str, frozenset[str]]] = {
    row.name.lower(): categories_of(row) for row in ROWS
}
NAMES: Final = frozenset(CATEGORIES_OF)


def _with_subcommands(name: str) -> frozenset[str]:
    return frozenset(one for one in NAMES if one == name or one.startswith(f"{name}|"))


# A command -> itself and its subcommands.
_FAMILIES: Final = {name: _with_subcommands(name) for name in NAMES}
CONTAINERS: Final = frozenset(name for name, family in _FAMILIES.items() if len(family) > 1)


def _union(names: Iterable[str]) -> frozenset[str]:
    return frozenset(one for name in names for one in _FAMILIES[name])


_OF_CATEGORIES: Final = {
    category: _union(name for name, found in CATEGORIES_OF.items() if category in found)
    for category in CATEGORIES
}


def covered_by(operand: str) -> frozenset[str]:
    """Return the commands that a rule is about; none where this version knows no such name.

    Args:
        operand: What is behind the sign, in small letters: `get`, `client|kill` or `@read`.
    """
    if operand.startswith("@"):
        return _OF_CATEGORIES.get(operand[1:], frozenset())
    return _FAMILIES.get(operand, frozenset())
