"""The node-wide objects that every request pipeline needs.

The service creates the context once. It refers to no connection and to nothing built on pipelines:
those components receive the context and are not part of it.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.config.schema import Config
from raftkv.seams import Clock, Observer
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.acl_log import AclLog
from raftkv.server.clients.client_eviction import ClientMemory
from raftkv.server.clients.flush_queue import FlushQueue
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.server.command_table import CommandTable
from raftkv.server.pipeline.drop_wait import DropWait
from raftkv.server.pipeline.leader_wait import LeaderWait
from raftkv.server.ports import Replica
from raftkv.server.statistics import ServerStatistics


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineContext:
    """Dependencies shared by all pipelines of a node.

    Attributes:
        replica: The replicated store.
        config: The node's settings.
        clock: The node's clock.
        observer: Receives log events.
        table: The command table.
        statistics: The server's counters.
        leader_tracker: Leadership and drain state of this node.
        flush_queue: Schedules the flushing of replies.
        client_memory: The memory that all clients use.
        holding: Retries requests that wait for a leader.
        drops: Delays the replies to FT.DROPINDEX.
        accounts: Users and their permissions.
        denials: The ACL log.
    """

    replica: Replica
    config: Config
    clock: Clock
    observer: Observer
    table: CommandTable
    statistics: ServerStatistics
    leader_tracker: LeaderTracker
    flush_queue: FlushQueue
    client_memory: ClientMemory
    holding: LeaderWait
    drops: DropWait
    accounts: Accounts
    denials: AclLog

    @property
    def link_share_bytes(self) -> int:
        """How much of a link's queue the server may fill.

        The log needs the rest, and an overflow would close the link.
        """
        return self.config.limits.peer_queue_bytes_max // 4
