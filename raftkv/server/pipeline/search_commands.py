"""Completes the parsing of the commands that name a search index."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.cluster_version import INTRODUCED_IN
from raftkv.kv.catalog.opcodes import INDEX_OPCODES, SEARCH_OPCODES, Command, Opcode
from raftkv.search.requests import Reader
from raftkv.server.clients.session import ConnectionSession
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.server.pipeline.index_run import without_once

_NOT_UPGRADED: Final = (
    "ERR search is not available before all members of the cluster have been upgraded: "
    "see raft_upgrade_waits_for in RAFT STATUS"
)


def for_index(command: Command, session: ConnectionSession, node: LeaderTracker) -> Command:
    """Add the `Reader` to a read of an index; return any other command unchanged.

    Raises:
        CommandError: There can be no index in the client's database, or at this cluster version.
    """
    opcode, store = without_once(command)[0], node.replica.store
    if session.database and opcode == Opcode.FT_CREATE:
        raise CommandError("Cannot create index on db != 0")
    if session.database and (opcode in SEARCH_OPCODES or opcode in INDEX_OPCODES):
        raise CommandError("ERR search indexes exist only in database 0")
    if opcode not in SEARCH_OPCODES:
        return command
    # A follower may only be behind.
    if node.leads and store.cluster_version < INTRODUCED_IN[opcode]:
        raise CommandError(_NOT_UPGRADED)
    user = store.users.by_name.get(session.user)
    return (*command, Reader(session.protocol, session.acl_checker, session.user, user))
