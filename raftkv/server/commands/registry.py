"""Builds the command table from the parsers and handlers of all command families.

To add a store command, see `kv.catalog.table`. To add a family of server commands, add its rows
there, put its handlers in a module of this package, and list that module here; a test reports
anything missing. The KV parser gets the finished table, to look up commands inside transactions.
"""

from __future__ import annotations

from raftkv.kv.apply import registry
from raftkv.kv.apply.fast_path import RUN_PARSERS
from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.commands.settings import parse_raft_config
from raftkv.server.command_table import CommandTable, Handler
from raftkv.server.commands import (
    acl,
    backup,
    client,
    cluster,
    command,
    config,
    connection,
    info,
    kv,
    kv_watch,
    latency,
    memory,
    module_lolwut,
    monitor_pause,
    multi,
    pubsub,
    raft,
    raft_member,
    raft_on,
    raft_top,
    save,
    script,
    sentinel,
    tracking,
)

PARSERS: dict[bytes, Parser] = {
    **registry.PARSERS,
    **multi.PARSERS,
    b"RAFT": parse_raft_config,
}

HANDLERS: dict[str, Handler] = {
    **connection.HANDLERS,
    **client.HANDLERS,
    **command.HANDLERS,
    **config.HANDLERS,
    **info.HANDLERS,
    **cluster.HANDLERS,
    **raft.HANDLERS,
    **raft_member.HANDLERS,
    **raft_on.HANDLERS,
    **raft_top.HANDLERS,
    **sentinel.HANDLERS,
    **pubsub.HANDLERS,
    **multi.HANDLERS,
    **kv.HANDLERS,
    **script.HANDLERS,
    **kv_watch.HANDLERS,
    **backup.HANDLERS,
    **save.HANDLERS,
    **memory.HANDLERS,
    **latency.HANDLERS,
    **monitor_pause.HANDLERS,
    **tracking.HANDLERS,
    **module_lolwut.HANDLERS,
    **acl.HANDLERS,
}


def standard_commands() -> CommandTable:
    """Return a new table of all commands, with counters at zero."""
    kv_parser = kv.KvParser()
    table = CommandTable({**PARSERS, b"KV": kv_parser}, HANDLERS, RUN_PARSERS)
    kv_parser.table = table
    return table
