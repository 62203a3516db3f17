"""The context that a command handler receives instead of the connection and the service.

It offers no socket, request pipeline, forwarder, peer link or timer, and cannot propose a write
directly. To give a command something new, add an operation to `ClientHandle` or a field to
`NodeContext`. See docs/internals/server.md.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.config.schema import Config
from raftkv.errors import CommandError
from raftkv.seams import Clock
from raftkv.server.auth.acl_log import AclLog
from raftkv.server.client_control import ClientControl, ClientHandle
from raftkv.server.cluster.bgsave import SaveTracker
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.server.cluster.topology import ShardNode, shard_nodes
from raftkv.server.command_table import CommandTable, Handler
from raftkv.server.commands.config_parameters import ConfigParameters
from raftkv.server.diagnostics.activity import Activity
from raftkv.server.diagnostics.client_info import without_extra_fields
from raftkv.server.diagnostics.long_commands import LongCommands
from raftkv.server.diagnostics.node_info import NodeInfo
from raftkv.server.diagnostics.remote_clients import RemoteClients
from raftkv.server.diagnostics.slowlog_sampler import SlowlogSampler
from raftkv.server.ports import ReplicaControl
from raftkv.server.push.count_delay import CountDelay
from raftkv.server.push.event_delivery import EventDelivery
from raftkv.server.push.pubsub import Subscriptions
from raftkv.server.push.pubsub_fanout import PubSubFanout
from raftkv.server.remote.acl_reset import PasswordResets
from raftkv.server.remote.internal_requests import InternalRequests
from raftkv.server.remote.remote_calls import RemoteCalls
from raftkv.server.remote.shared_settings import SharedSettings
from raftkv.server.resume.lead_polls import LeadPolls
from raftkv.server.resume.liveness import GatewayLiveness
from raftkv.server.resume.session_requests import GatewaySessions
from raftkv.types import Member, Status
from raftkv.types.own_databases import status_within


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeContext:
    """The parts of a node that commands may use, built once by the service.

    Attributes:
        replica: Raft status, local reads and administration.
        leader_tracker: The current leader and the members' client addresses.
        clients: Lists and pauses this node's clients.
        remote_clients: For CLIENT LIST.
        remote_calls: For RAFT ON.
        long_commands: For RAFT BUSY and RAFT KILL.
        activity: For RAFT TOP.
        parameters: For CONFIG GET and CONFIG SET.
        info: Counters and gauges for INFO, MEMORY and LATENCY.
        subscriptions: For PUBSUB.
        events: For SUBSCRIBE.
        publications: For PUBLISH.
        slow_requests: For SLOWLOG and LATENCY.
        saves: For SAVE, BGSAVE and LASTSAVE.
        denials: For ACL LOG.
        resets: For RAFT RESETUSER.
        shared_settings: For CONFIG SET of a cluster-wide parameter.
        internal_requests: For RAFT BACKUP DONE.
        gateway_sessions: For RAFT GATEWAY.
        count_delay: For its reports of restored subscribers.
        gateway_liveness: For its heartbeats.
        lead_polls: For its long polls.
    """

    config: Config
    clock: Clock
    table: CommandTable
    replica: ReplicaControl
    leader_tracker: LeaderTracker
    clients: ClientControl
    remote_clients: RemoteClients
    remote_calls: RemoteCalls
    long_commands: LongCommands
    activity: Activity
    parameters: ConfigParameters
    info: NodeInfo
    subscriptions: Subscriptions
    events: EventDelivery
    publications: PubSubFanout
    slow_requests: SlowlogSampler
    saves: SaveTracker
    denials: AclLog
    resets: PasswordResets
    shared_settings: SharedSettings
    internal_requests: InternalRequests
    gateway_sessions: GatewaySessions
    count_delay: CountDelay
    gateway_liveness: GatewayLiveness
    lead_polls: LeadPolls


@dataclass(slots=True)
class CommandContext:
    """The calling client and its node, as passed to a command handler.

    It is created per handler call, so store commands such as GET and SET have no such overhead.
    """

    client: ClientHandle
    node: NodeContext

    @property
    def is_witness(self) -> bool:
        """Whether this node is a witness, whose store has no keys."""
        return self.node.leader_tracker.is_witness

    @property
    def is_standalone(self) -> bool:
        """Whether the caller is to see a single Redis server instead of a cluster."""
        return self.client.settings.is_standalone

    @property
    def redis_mode(self) -> str:
        return "standalone" if self.is_standalone else "cluster"

    def redis_role(self, *, follower: str) -> str:
        """Return the role to report, given the command's word for a follower.

        A witness never passes for a master: tools that copy a server would trust its empty INFO.
        """
        if self.is_witness:
            return "witness"
        return "master" if self.is_standalone or self.node.replica.is_leader else follower

    def may_see_database(self, database: int) -> bool:
        checker = self.client.settings.acl_checker
        return checker is None or checker.databases is None or database in checker.databases

    def shown_status(self) -> Status:
        """Return the node's status, without the databases and users that the caller may not see."""
        status, checker = self.node.replica.status(), self.client.settings.acl_checker
        if checker is None:
            return status
        if checker.refusal((b"ACL", b"USERS")) is not None:
            status = status.without_user_names()
        return status_within(status, checker.databases)

    def shown_clients(self, lines: bytes) -> bytes:
        """Return lines of CLIENT LIST with the fields that the caller is to see."""
        is_strict = self.is_standalone and not self.client.settings.is_remote
        return without_extra_fields(lines) if is_strict else lines

    def require_data(self) -> None:
        """Reject a local command that would answer from the empty store of a witness.

        Raises:
            CommandError: This node is a witness. The code makes clients try another node.
        """
        if self.is_witness:
            raise CommandError(
                f"NOTAPPLIED {self.node.replica.node_id} is a witness and holds no data; "
                "send this command to another node"
            )

    def shard_nodes(self) -> list[ShardNode]:
        """Return the members that the caller can reach, master first."""
        return shard_nodes(self.node.leader_tracker, tls=self.client.settings.is_tls)

    def address_of(self, member: Member) -> str:
        """Return the member's TLS or plain address, whichever the caller uses; empty if none."""
        return self.node.leader_tracker.addresses.of(member, tls=self.client.settings.is_tls)


def help_handler(text: str) -> Handler:
    """Return the handler of a HELP subcommand, which replies with the lines of `text`."""
    return lambda _context, _arguments: text.split("\n")
