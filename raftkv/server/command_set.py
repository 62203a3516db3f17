"""All commands of this version, put together: the one place that knows every family.

To add a command of the store: `kv.catalog`. To add a family of the server's own: its rows
there, its handlers in a module `handlers_<family>`, and its name here. A test lists what was
forgotten. The parser of KV is made with its table: it looks up the commands inside
transactions.
"""

from __future__ import annotations

from raftkv.kv import families
from raftkv.kv.arguments import Parser
from raftkv.kv.runs import RUN_PARSERS
from raftkv.server import (
    handlers_about,
    handlers_acl,
    handlers_client,
    handlers_cluster,
    handlers_command,
    handlers_config,
    handlers_connection,
    handlers_flow,
    handlers_info,
    handlers_kv,
    handlers_latency,
    handlers_memory,
    handlers_pubsub,
    handlers_raft,
    handlers_saves,
    handlers_scripts,
    handlers_sentinel,
    handlers_tracking,
    handlers_transactions,
    handlers_watches,
)
from raftkv.server.command_table import CommandTable, Handler

PARSERS: dict[bytes, Parser] = {
    **families.PARSERS,
    **handlers_transactions.PARSERS,
}

HANDLERS: dict[str, Handler] = {
    **handlers_connection.HANDLERS,
    **handlers_client.HANDLERS,
    **handlers_command.HANDLERS,
    **handlers_config.HANDLERS,
    **handlers_info.HANDLERS,
    **handlers_cluster.HANDLERS,
    **handlers_raft.HANDLERS,
    **handlers_sentinel.HANDLERS,
    **handlers_pubsub.HANDLERS,
    **handlers_transactions.HANDLERS,
    **handlers_kv.HANDLERS,
    **handlers_scripts.HANDLERS,
    **handlers_watches.HANDLERS,
    **handlers_saves.HANDLERS,
    **handlers_memory.HANDLERS,
    **handlers_latency.HANDLERS,
    **handlers_flow.HANDLERS,
    **handlers_tracking.HANDLERS,
    **handlers_about.HANDLERS,
    **handlers_acl.HANDLERS,
}


def standard_commands() -> CommandTable:
    """Return a new table of all commands, with counters at zero."""
    kv_parser = handlers_kv.KvParser()
    table = CommandTable({**PARSERS, b"KV": kv_parser}, HANDLERS, RUN_PARSERS)
    kv_parser.table = table
    return table
