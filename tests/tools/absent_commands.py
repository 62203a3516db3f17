"""The commands of Redis 7.2 that are not here, and why: a part of docs/reference/commands.md.

A test compares them and the command table with a real redis-server.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

# Names, and with `|` subcommands of the first of them -> why.
ABSENT: Final = {
    "BGREWRITEAOF": "the log loses by itself what a snapshot holds",
    "CLUSTER|ADDSLOTS|ADDSLOTSRANGE|BUMPEPOCH|COUNT-FAILURE-REPORTS|DELSLOTS|DELSLOTSRANGE"
    "|FLUSHSLOTS|GETKEYSINSLOT|LINKS|MYSHARDID|REPLICAS|SAVECONFIG|SET-CONFIG-EPOCH|SETSLOT"
    "|SLAVES": "one shard has all slots; `CLUSTER NODES` and `CLUSTER SHARDS` show its nodes",
    "FAILOVER CLUSTER|FAILOVER|FORGET|MEET|REPLICATE|RESET": (
        "`RAFT MEMBER` changes the members, `RAFT TRANSFER` the leader"
    ),
    "COMMAND|GETKEYSANDFLAGS": "`COMMAND GETKEYS` finds the keys, `COMMAND INFO` has the flags",
    "CONFIG|REWRITE": "the configuration file of a node belongs to its operator",
    "DEBUG PFDEBUG PFSELFTEST": "they test Redis itself",
    "LATENCY|GRAPH": "`LATENCY HISTORY` has the numbers",
    "MIGRATE RESTORE-ASKING": (
        "nodes connect to nothing but their cluster; `DUMP` and `RESTORE` do the same"
    ),
    "MODULE|LOAD|LOADEX|UNLOAD": "nodes run no code but their own and scripts",
    "PSYNC REPLCONF REPLICAOF SLAVEOF SYNC": "nodes replicate through Raft only",
    "SHUTDOWN": "a node is ended by a signal, on its machine",
    "WAITAOF": "a write is on the disks of a majority before it is answered",
}

# Of later versions of Redis, or our own.
_LATER: Final = frozenset(
    (
        *("delex", "hgetdel", "hgetex", "hsetex"),
        *("hexpire", "hexpireat", "hexpiretime", "hpersist", "httl"),
        *("hpexpire", "hpexpireat", "hpexpiretime", "hpttl"),
    )
)
_HEAD: Final = """
## What is missing

Of the {theirs} commands and subcommands of Redis 7.2, {here} are here. The others:

| command | why not |
|---|---|
"""


def is_newer(name: str) -> bool:
    """Whether Redis 7.2 does not have a command of ours."""
    return name in _LATER or name.split("|")[0] in ("raft", "sentinel", "kv")


def names() -> set[str]:
    """Return each of them as COMMAND LIST has it."""
    found = set()
    for word in " ".join(ABSENT).lower().split():
        name, *subcommands = word.split("|")
        found |= {f"{name}|{one}" for one in subcommands} or {name}
    return found


def absent_section(ours: Collection[str]) -> str:
    """Return the part of the page.

    Args:
        ours: Names of the commands that are here.
    """
    here = len([name for name in ours if not is_newer(name)])
    rows = []
    for listed, reason in ABSENT.items():
        words = [word.replace("|", " ", 1).replace("|", "`, `") for word in listed.split()]
        rows.append(f"| {', '.join(f'`{word}`' for word in words)} | {reason} |\n")
    return _HEAD.format(here=here, theirs=here + len(names())) + "".join(rows)
