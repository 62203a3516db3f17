"""The parts of the server that exchange frames with the servers of other nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from raftkv.server.blocking.returns import Returns
from raftkv.server.diagnostics.long_commands import LongCommands
from raftkv.server.diagnostics.remote_clients import RemoteClients, Row
from raftkv.server.forwarding.forwarder import Forwarder
from raftkv.server.forwarding.receiver import ForwardReceiver, OpenPipeline
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.ports import PeerLinks
from raftkv.server.push.delivery import PushDelivery
from raftkv.server.push.pubsub_fanout import PubSubFanout
from raftkv.server.push.remote_subscriptions import RemoteSubscriptions
from raftkv.server.remote.password_sharing import PasswordSharing
from raftkv.server.remote.remote_calls import RemoteCalls
from raftkv.server.remote.remote_execution import RemoteExecution
from raftkv.types import NodeId


class PeerServices:
    """Owns the server's state about peers, and updates it when a link comes up or breaks.

    Attributes:
        publications: Carries published messages between nodes.
        remote_subscriptions: The subscriber counts of the other nodes.
        remote_clients: Asks the other nodes for their named clients.
        remote_calls: Carries the commands of RAFT ON.
        forwarder: Sends requests to the leader.
        receiver: Executes the requests that other nodes forward.
        returns: Has pops undone through the leader.
        long_commands: What keeps other nodes busy.
        passwords: Shares the outcomes of password checks.
    """

    def __init__(
        self,
        context: PipelineContext,
        network: PeerLinks,
        push: PushDelivery,
        open_pipeline: OpenPipeline,
        named_clients: Callable[[], Iterator[Row]],
    ) -> None:
        self._context = context
        self._sentinel_events = push.sentinel_events
        self.publications = PubSubFanout(context, push.subscriptions, network)
        self.remote_subscriptions = RemoteSubscriptions(
            context, push.subscriptions, network, push.count_delay
        )
        push.subscriptions.elsewhere = self.remote_subscriptions
        self.remote_clients = RemoteClients(context, network, named_clients)
        execution = RemoteExecution(context, open_pipeline)
        self.remote_calls = RemoteCalls(context, network, execution)
        self.forwarder = Forwarder(context, network)
        self.receiver = ForwardReceiver(context, network, open_pipeline)
        self.returns = Returns(
            context.replica, network, context.config.limits, context.clock, context.observer
        )
        self.long_commands = LongCommands(context, self.forwarder)
        self.passwords = PasswordSharing(context, network)

    def peer_up(self, node: NodeId) -> None:
        self._context.leader_tracker.peer_up(node)
        self._sentinel_events.peer_up(node)
        self._context.holding.retry()
        self.forwarder.peer_up(node)
        self.remote_subscriptions.peer_up(node)
        self.publications.link_changed(node)
        self.passwords.link_changed(node)

    def peer_down(self, node: NodeId) -> None:
        self._context.leader_tracker.peer_down(node)
        self._sentinel_events.peer_down(node)
        self.forwarder.peer_down(node)
        self.receiver.peer_down(node)
        self._context.flush_queue.end_turn()
        self.remote_subscriptions.peer_down(node)
        self.publications.link_changed(node)
        self.remote_clients.peer_down(node)
        self.remote_calls.peer_down(node)
        self.long_commands.peer_down(node)
        self.passwords.link_changed(node)

    def tick(self, now_ms: int) -> None:
        """Send changed subscriber counts, and give up on queries that peers have not answered."""
        self.remote_subscriptions.flush()
        self.publications.report_gaps()
        self.remote_clients.tick(now_ms)
        self.remote_calls.tick(now_ms)
        self.long_commands.tick(now_ms)
        self.passwords.tick()
