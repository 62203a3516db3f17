"""The commands of Redis, up to 8.8, that raftkv lacks.

Access rules may name them, so that rules written for Redis load unchanged. Such a rule is stored,
and takes effect if a later release adds the command.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.acl.command_sets import NAMES

_COMMANDS: Final = """
arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset
arnext arop arring arscan arseek arset bgrewriteaof debug digest failover hotkeys increx migrate
msetex pfdebug pfselftest psync replconf replicaof restore-asking shutdown slaveof sync trimslots
vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim waitaof
xackdel xcfgset xdelex xidmprecord xnack
"""
_SUBCOMMANDS: Final = {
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
    frozenset(_COMMANDS.split())
    | {f"{name}|{one}" for name, listed in _SUBCOMMANDS.items() for one in listed.split()}
) - NAMES
