"""The commands and options of Redis 8.8 that raftkv lacks, with reasons, for the manual.

What the command table has is subtracted, so a new command or option needs no change here. Tests
compare the result with a real redis-server.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from tests.support.differential.oracles import SHARED, Oracle, keywords, oracle_of

# Space-separated commands, each optionally followed by `|subcommand`s -> the reason.
ABSENT: Final = {
    "ARCOUNT ARDEL ARDELRANGE ARGET ARGETRANGE ARGREP ARINFO ARINSERT ARLASTITEMS ARLEN ARMGET "
    "ARMSET ARNEXT AROP ARRING ARSCAN ARSEEK ARSET": "there is no array type; use a list or a hash",
    "BGREWRITEAOF": "the log is compacted automatically after each snapshot",
    "TRIMSLOTS "
    "CLUSTER|ADDSLOTS|ADDSLOTSRANGE|BUMPEPOCH|COUNT-FAILURE-REPORTS|DELSLOTS|DELSLOTSRANGE"
    "|FLUSHSLOTS|GETKEYSINSLOT|LINKS|MIGRATION|REPLICAS|SAVECONFIG|SET-CONFIG-EPOCH|SETSLOT"
    "|SLAVES|SLOT-STATS|SYNCSLOTS": (
        "one shard owns all slots; `CLUSTER NODES` and `CLUSTER SHARDS` show its nodes"
    ),
    "FAILOVER CLUSTER|FAILOVER|FORGET|MEET|REPLICATE|RESET": (
        "use `RAFT MEMBER` to change members and `RAFT TRANSFER` to change the leader"
    ),
    "CONFIG|REWRITE": "a node never modifies its config file",
    "DEBUG PFDEBUG PFSELFTEST": "they test Redis itself",
    "DIGEST": "compare values with `IFEQ`, or revisions with `KV TXN`",
    "HOTKEYS HOTKEYS|GET|HELP|RESET|START|STOP": "[`raftkv top`](top.md) shows the busiest keys",
    "INCREX MSETEX": "not implemented; use a transaction or a script",
    "LATENCY|GRAPH": "`LATENCY HISTORY` returns the same data",
    "MIGRATE RESTORE-ASKING": ("nodes connect only to cluster members; use `DUMP` and `RESTORE`"),
    "MODULE|LOAD|LOADEX|UNLOAD": "modules cannot be loaded; use Lua scripts or functions",
    "PSYNC REPLCONF REPLICAOF SLAVEOF SYNC": "nodes replicate through Raft only",
    "SHUTDOWN": "stop a node by sending its process a signal",
    "VADD VCARD VDIM VEMB VGETATTR VINFO VISMEMBER VLINKS VRANDMEMBER VRANGE VREM VSETATTR VSIM": (
        "vector sets are a module"
    ),
    "XCFGSET XIDMPRECORD": "streams have no idempotent producers; `KV ONCE` runs any write once",
}
_OPTIONS: Final = {
    "bitop": "DIFF DIFF1 ANDOR ONE",
    "delex": "IFDEQ IFDNE",
    "set": "IFDEQ IFDNE",
    "xadd": "IDMP IDMPAUTO",
    **dict.fromkeys(("zinter", "zinterstore", "zunion", "zunionstore"), "COUNT"),
}

_TABLES: Final = """\
raftkv supports {here} of the {theirs} commands and subcommands of Redis 8.8, not counting
[JSON and its other loadable modules](#modules). It lacks these:

| command | reason |
|---|---|
{commands}
It also lacks these options:

| command | options |
|---|---|
{options}"""


def _absent(entry: str) -> list[str]:
    name, *subcommands = entry.lower().split("|")
    listed = [f"{name}|{one}" for one in subcommands] or [name]
    return [one for one in listed if one not in SHARED]


def names() -> set[str]:
    """Return the unsupported commands, named as in COMMAND LIST."""
    return {name for entry in " ".join(ABSENT).split() for name in _absent(entry)}


def options() -> dict[str, set[str]]:
    """Return the unsupported options of each supported command that has any."""
    return {
        name: absent
        for name, listed in _OPTIONS.items()
        if (absent := set(listed.split()) - set(map(bytes.decode, keywords(SHARED[name]))))
    }


def _quoted(words: Iterable[str]) -> str:
    return ", ".join(f"`{word.upper()}`" for word in words)


def absent_table() -> str:
    """Return the tables of unsupported commands and options."""
    here = sum(oracle_of(row) is not Oracle.VALKEY for row in SHARED.values())
    commands = ""
    for listed, reason in ABSENT.items():
        shown = [
            name.partition("|")[2] if position else name.replace("|", " ")
            for entry in listed.split()
            for position, name in enumerate(_absent(entry))
        ]
        if shown:
            commands += f"| {_quoted(shown)} | {reason} |\n"
    rows = [f"| `{name.upper()}` | {_quoted(sorted(one))} |\n" for name, one in options().items()]
    return _TABLES.format(
        here=here, theirs=here + len(names()), commands=commands, options="".join(rows)
    )
