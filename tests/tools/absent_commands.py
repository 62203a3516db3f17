"""The commands of Redis 7.4 that raftkv lacks, with reasons, for the manual.

A test compares this list and the command table with a real redis-server.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from tests.support.differential.oracles import SHARED, oracle_of

# Space-separated commands, each optionally followed by `|subcommand`s -> the reason.
ABSENT: Final = {
    "BGREWRITEAOF": "the log is compacted automatically after each snapshot",
    "CLUSTER|ADDSLOTS|ADDSLOTSRANGE|BUMPEPOCH|COUNT-FAILURE-REPORTS|DELSLOTS|DELSLOTSRANGE"
    "|FLUSHSLOTS|GETKEYSINSLOT|LINKS|REPLICAS|SAVECONFIG|SET-CONFIG-EPOCH|SETSLOT"
    "|SLAVES": "one shard owns all slots; `CLUSTER NODES` and `CLUSTER SHARDS` show its nodes",
    "FAILOVER CLUSTER|FAILOVER|FORGET|MEET|REPLICATE|RESET": (
        "use `RAFT MEMBER` to change members and `RAFT TRANSFER` to change the leader"
    ),
    "CONFIG|REWRITE": "a node never modifies its config file",
    "DEBUG PFDEBUG PFSELFTEST": "they test Redis itself",
    "LATENCY|GRAPH": "`LATENCY HISTORY` returns the same data",
    "MIGRATE RESTORE-ASKING": ("nodes connect only to cluster members; use `DUMP` and `RESTORE`"),
    "MODULE|LOAD|LOADEX|UNLOAD": "modules are not supported; use Lua scripts or functions",
    "PSYNC REPLCONF REPLICAOF SLAVEOF SYNC": "nodes replicate through Raft only",
    "SHUTDOWN": "stop a node by sending its process a signal",
}

_HEAD: Final = """\
raftkv supports {here} of the {theirs} commands and subcommands of Redis 7.4. It lacks these:

| command | reason |
|---|---|
"""


def names() -> set[str]:
    """Return the unsupported commands, named as in COMMAND LIST."""
    found = set()
    for entry in " ".join(ABSENT).lower().split():
        name, *subcommands = entry.split("|")
        found |= {f"{name}|{one}" for one in subcommands} or {name}
    return found


def absent_table(ours: Collection[str]) -> str:
    """Return the table of unsupported commands; `ours` names the supported ones."""
    here = len([name for name in ours if name in SHARED and oracle_of(SHARED[name]).value < (8, 0)])
    rows = []
    for listed, reason in ABSENT.items():
        entries = [entry.replace("|", " ", 1).replace("|", "`, `") for entry in listed.split()]
        rows.append(f"| {', '.join(f'`{entry}`' for entry in entries)} | {reason} |\n")
    return _HEAD.format(here=here, theirs=here + len(names())) + "".join(rows)
