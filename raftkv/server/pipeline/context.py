"""What every stream of requests needs of its node, whoever its client is.

Plain references, made once by the service. It knows no connection, no other client and
nothing that is built on streams: those parts get it, and are not in it.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.config.schema import Config
from raftkv.seams import Clock, Observer
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.acl_log import Denials
from raftkv.server.clients.flush_queue import Agenda
from raftkv.server.cluster.leader_tracker import Situation
from raftkv.server.command_table import CommandTable
from raftkv.server.pipeline.leader_wait import Holding
from raftkv.server.ports import Replica
from raftkv.server.statistics import Statistics


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The surroundings of a stream.

    Attributes:
        replica: The store.
        config: Settings of the node.
        clock: Its time.
        observer: Hears of rare events.
        table: All commands.
        statistics: Counters of the front-end.
        situation: Who leads, and whether the node is about to stop.
        agenda: Lets streams write at the end of a turn, or soon.
        holding: Tries requests again that wait for a leader.
        accounts: Who the clients are.
        denials: What was refused to them.
    """

    replica: Replica
    config: Config
    clock: Clock
    observer: Observer
    table: CommandTable
    statistics: Statistics
    situation: Situation
    agenda: Agenda
    holding: Holding
    accounts: Accounts
    denials: Denials
