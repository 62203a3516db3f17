"""Expands a command or category name in an ACL rule into a set of commands.

The sets are derived from the command table, so new commands are covered automatically. As in Redis,
a container command includes all its subcommands, also when a category names it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from raftkv.kv.catalog.acl_categories import categories_of
from raftkv.kv.catalog.table import ROWS

# In Redis' order; the last two are specific to raftkv.
_CATEGORIES: Final = """\
keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast \
slow blocking dangerous connection transaction scripting json search kv raft"""
CATEGORIES: Final = tuple(_CATEGORIES.split())
# By lower-case name; a subcommand is `container|subcommand`.
CATEGORIES_OF: Final[Mapping[str, frozenset[str]]] = {
    row.name.lower(): categories_of(row) for row in ROWS
}
NAMES: Final = frozenset(CATEGORIES_OF)


_SUBCOMMANDS: Final = [name for name in NAMES if "|" in name]

# The commands of Redis, up to 8.8, that raftkv lacks. Rules may name them, so that those written
# for Redis load unchanged. Such a rule is stored, and takes effect once a release adds the command.
_ABSENT_COMMANDS: Final = """
arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset
arnext arop arring arscan arseek arset bgrewriteaof debug digest failover hotkeys increx migrate
msetex pfdebug pfselftest psync replconf replicaof restore-asking shutdown slaveof sync trimslots
vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim waitaof
xackdel xcfgset xdelex xidmprecord xnack json.numpowby json.resp
ft.aggregate ft.aliasadd ft.aliasdel ft.aliasupdate ft.alter ft.config ft.cursor ft.dictadd
ft.dictdel ft.dictdump ft.drop ft.explain ft.explaincli ft.hybrid ft.profile ft.spellcheck ft.sugadd
ft.sugdel ft.sugget ft.suglen ft.syndump ft.synupdate ft.tagvals
"""
_ABSENT_SUBCOMMANDS: Final = {
    "cluster": """
        addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover
        flushslots forget getkeysinslot links meet migration myshardid replicas replicate reset
        saveconfig set-config-epoch setslot slaves slot-stats syncslots
    """,
    "command": "getkeysandflags",
    "config": "rewrite",
    "hotkeys": "get help reset start stop",
    "latency": "graph",
    "module": "load loadex unload",
}

# In lower case; a subcommand is `container|subcommand`.
ABSENT: Final = (
    frozenset(_ABSENT_COMMANDS.split())
    | {f"{name}|{one}" for name, listed in _ABSENT_SUBCOMMANDS.items() for one in listed.split()}
) - NAMES


def _with_subcommands(name: str) -> frozenset[str]:
    prefix = f"{name}|"
    return frozenset([name, *(one for one in _SUBCOMMANDS if one.startswith(prefix))])


# Maps a command to itself and its subcommands.
_FAMILIES: Final = {name: _with_subcommands(name) for name in NAMES}
CONTAINERS: Final = frozenset(name for name, family in _FAMILIES.items() if len(family) > 1)


def _union(names: Iterable[str]) -> frozenset[str]:
    return frozenset(one for name in names for one in _FAMILIES[name])


_BY_CATEGORY: Final = {
    category: _union(name for name, found in CATEGORIES_OF.items() if category in found)
    for category in CATEGORIES
}


def covered_by(operand: str) -> frozenset[str]:
    """Return the commands that a rule covers; empty if this release does not know the name.

    Args:
        operand: The rule without its sign, in lower case: `get`, `client|kill` or `@read`.
    """
    if operand.startswith("@"):
        return _BY_CATEGORY.get(operand[1:], frozenset())
    return _FAMILIES.get(operand, frozenset())
