"""Builds the command table from the parsers and handlers of all command families.

To add a store command, see `kv.catalog.table`. To add a family of server commands, add its rows
there, put its handlers in a module of this package, and list that module here; a test reports
anything missing. The KV parser gets the finished table, to look up commands inside transactions.
"""

from __future__ import annotations

from raftkv.config.schema import Limits
from raftkv.kv.apply import registry
from raftkv.kv.apply.fast_path import RUN_PARSERS
from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.commands import move
from raftkv.kv.commands.backup_times import parse_backup_done
from raftkv.kv.commands.caches import parse_raft_cache
from raftkv.kv.commands.database_limits import parse_raft_dblimit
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
    modules,
    monitor_pause,
    multi,
    pubsub,
    raft,
    raft_busy,
    raft_gateway,
    raft_member,
    raft_on,
    raft_top,
    save,
    script,
    sentinel,
    tracking,
)
from raftkv.server.commands.bounds import bounded

_STORE_RAFT: dict[bytes, Parser] = {
    **move.RAFT_PARSERS,
    b"CACHE": parse_raft_cache,
    b"CONFIG": parse_raft_config,
    b"DBLIMIT": parse_raft_dblimit,
}


def _parse_raft(arguments: list[bytes], limits: Limits) -> Command:
    """Parse one of the subcommands that the store executes."""
    return _STORE_RAFT[arguments[1].upper()](arguments, limits)


PARSERS: dict[bytes, Parser] = {
    **registry.PARSERS,
    **multi.PARSERS,
    b"RAFT": _parse_raft,
}

HANDLERS: dict[str, Handler] = {
    **connection.HANDLERS,
    **client.HANDLERS,
    **command.HANDLERS,
    **config.HANDLERS,
    **info.HANDLERS,
    **cluster.HANDLERS,
    **raft.HANDLERS,
    **raft_busy.HANDLERS,
    **raft_gateway.HANDLERS,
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
    **modules.HANDLERS,
    **latency.HANDLERS,
    **monitor_pause.HANDLERS,
    **tracking.HANDLERS,
    **acl.HANDLERS,
}
HANDLERS = {name: bounded(name, handler) for name, handler in HANDLERS.items()}


def standard_commands() -> CommandTable:
    """Return a new table of all commands, with counters at zero."""
    kv_parser = kv.KvParser()
    table = CommandTable({**PARSERS, b"KV": kv_parser}, HANDLERS, RUN_PARSERS)
    kv_parser.table = table
    table.add_search_form(kv.SearchingParser(table))
    table.by_command[b"raft"].subcommands[b"backup"].make_internal_form(parse_backup_done)
    return table
