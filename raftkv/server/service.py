"""Builds the components of a node's server and receives the replica's callbacks.

Only `Service` knows all components. Each gets just what it needs: request pipelines get a
`PipelineContext`, and command handlers a `CommandContext`. The replica reports here
(`ports.ReplicaListener`) once per iteration, not once per command. This module does no I/O;
`listener` owns the sockets and the timer.

Called only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Generic, TypeVar, cast

from raftkv.config.schema import Config
from raftkv.errors import CommandError, format_traceback
from raftkv.kv.acl.audited_commands import AuditedScriptCommand
from raftkv.kv.state.history import History
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN, Clock, Observer
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.acl_log import AclLog
from raftkv.server.auth.confirmation import LoginConfirmation
from raftkv.server.auth.initial_password import InitialPassword, open_address
from raftkv.server.auth.logins import Logins
from raftkv.server.auth.quotas import Quotas
from raftkv.server.blocking.blocked_clients import BlockedClients
from raftkv.server.client_control import (
    ClientControl,
    ClientHandle,
    ClientServices,
    ManagedConnection,
    close_after_replies,
)
from raftkv.server.clients.client_pause import ClientPause
from raftkv.server.clients.flush_queue import FlushQueue
from raftkv.server.clients.memory_budget import MemoryBudget
from raftkv.server.clients.multi import Transaction
from raftkv.server.clients.redirect_close import RedirectedClients
from raftkv.server.clients.registry import ClientRegistry
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.clients.session import ClientSession
from raftkv.server.cluster.bgsave import SaveTracker
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.server.command_table import CommandTable
from raftkv.server.commands.config_parameters import ConfigParameters, ParameterOwners
from raftkv.server.commands.context import CommandContext, NodeContext
from raftkv.server.commands.script_host import NodeScriptHost
from raftkv.server.diagnostics.activity import Activity
from raftkv.server.diagnostics.log_level import LogLevel
from raftkv.server.diagnostics.node_info import ClientGauges, NodeInfo
from raftkv.server.diagnostics.remote_clients import RemoteClients, Row
from raftkv.server.diagnostics.slowlog_sampler import SlowlogSampler
from raftkv.server.pipeline.acl_reset import PasswordResets
from raftkv.server.pipeline.acl_setuser import UserChanges
from raftkv.server.pipeline.audit import note_script
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.dispatch import RequestDispatcher
from raftkv.server.pipeline.forwarding import Forwarder
from raftkv.server.pipeline.internal_requests import InternalRequests
from raftkv.server.pipeline.leader_wait import LeaderWait
from raftkv.server.pipeline.relay import Relay
from raftkv.server.pipeline.remote_calls import RemoteCalls
from raftkv.server.pipeline.remote_execution import RemoteCaller, RemoteExecution
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.pipeline.shared_settings import SharedSettings
from raftkv.server.ports import PeerLinks, Replica, WriteTimes
from raftkv.server.push.acl_recheck import first_refusal
from raftkv.server.push.client_tracking import Tracking
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.keyspace_events import KeyspaceEvents
from raftkv.server.push.mailbox import PushSources
from raftkv.server.push.monitor import Monitors
from raftkv.server.push.pubsub import Subscriptions
from raftkv.server.push.pubsub_relay import PubSubRelay
from raftkv.server.push.remote_subscriptions import RemoteSubscriptions
from raftkv.server.push.sentinel_events import SentinelEvents
from raftkv.server.statistics import Statistics
from raftkv.types import MemberRole, NodeId

C = TypeVar("C", bound=ManagedConnection)


class Service(Generic[C]):
    """State shared by all client connections of a node; implements `ports.ReplicaListener`.

    Attributes:
        clients: Open connections.
        leader_tracker: Leadership and drain state of this node.
        flush_queue: Pipelines with replies to flush.
        holding: Requests waiting for a leader.
        redirected_clients: Clients to close because they were redirected after a leader change.
        blocked: Clients blocked on keys.
        memory_budget: Memory budget for MULTI queues, watched keys and subscriptions.
        subscriptions: Pub/Sub subscribers by channel.
        watches: KV WATCH registrations.
        senders: The components that mailboxes use.
        publications: Relays published messages between nodes.
        remote_subscriptions: The subscriber counts of the other nodes.
        remote_clients: Asks the other nodes for their named clients.
        remote_calls: Carries the commands of RAFT ON.
        forwarder: Sends requests to the leader.
        relay: Executes the requests that other nodes forward.
        accounts: Maps sessions to users and permissions.
        denials: The ACL LOG.
        logins: Checks passwords.
        resets: Resets passwords, authorized by the peer secret.
        quotas: Per-user and per-address limits.
        saves: Snapshots requested by SAVE and BGSAVE.
        slow_requests: Feeds SLOWLOG and LATENCY.
        monitors: MONITOR clients.
        activity: Measures clients and keys while somebody asks for RAFT TOP.
        tracking: CLIENT TRACKING clients.
        pauses: CLIENT PAUSE state.
        log_level: The level of the node's log.
        statistics: Counters since startup or CONFIG RESETSTAT.
        info: Identity, rates and gauges for INFO.
        client_services: The components behind `ClientHandle`.
    """

    def __init__(
        self,
        *,
        replica: Replica,
        network: PeerLinks,
        config: Config,
        clock: Clock,
        observer: Observer,
        table: CommandTable,
        run_id: str,
        write_times: WriteTimes | None = None,
    ) -> None:
        self.replica = replica
        self.config = config
        self.clock = clock
        self.observer = observer
        self.table = table
        self._ticked_ms = clock.now_ms()
        self.saves = SaveTracker(replica, clock)
        self.slow_requests = SlowlogSampler(clock)
        self.monitors = Monitors(table, clock)
        self.pauses = ClientPause(table)
        self.log_level = LogLevel(config.log.level)
        self.statistics = Statistics()
        self.info = NodeInfo(
            run_id=run_id,
            started_ms=self._ticked_ms,
            statistics=self.statistics,
            write_times=write_times,
            client_gauges=self._client_gauges,
        )
        timing, limits = config.timing, config.limits
        self.flush_queue = FlushQueue(self.turn_ended)
        self.leader_tracker = LeaderTracker(
            replica, clock, timing.election_timeout_ms[1], is_witness=config.own_member.is_witness
        )
        self.holding = LeaderWait(self.leader_tracker, timing.request_timeout_ms)
        self.redirected_clients = RedirectedClients(clock)
        self.memory_budget = MemoryBudget(limits.uncommitted_bytes_max)
        self._first_password = InitialPassword(config.security.password_file, replica, observer)
        self.accounts = Accounts(replica, self._first_password)
        self.accounts.on_change = self._recheck_clients
        self.denials = AclLog(clock, self.statistics)
        self.logins = Logins(
            accounts=self.accounts,
            replica=replica,
            clock=clock,
            flush_queue=self.flush_queue,
            leader_wait_ms=timing.leader_wait_ms,
        )
        self.quotas = Quotas(
            limits, table=table, clock=clock, statistics=self.statistics, observer=observer
        )
        self.clients: ClientRegistry[C] = ClientRegistry(
            limits,
            seconds=self.info.started_ms // 1000,
            flush_queue=self.flush_queue,
            statistics=self.statistics,
            observer=observer,
        )
        self._confirmation: LoginConfirmation[C] = LoginConfirmation(
            self.accounts, self.logins, clients=self.clients.all, reject=close_after_replies
        )
        self.activity = Activity(clock, self.clients.all)
        self._build_push()
        self._build_pipelines(network)
        self._build_commands()
        replica.writes.host_scripts(
            NodeScriptHost(self._node_context, observer, self.monitors, self.tracking)
        )
        self._warn_if_open()

    def _build_push(self) -> None:
        self.subscriptions = Subscriptions(self.clock.now_ms)
        self.watches = WatchHub(self._history, self.replica.held, self._wake_watches)
        self.tracking = Tracking(
            self.table,
            self.replica,
            self.clients.by_number,
            behind_ms=self.config.timing.election_timeout_ms[1],
            wake=self.flush_queue.flush_soon,
            used=self._route_changes,
        )
        self.watches.on_gap = self.tracking.changes_missed
        self._watches_paused = False
        self._sentinel_events = SentinelEvents(
            self.replica, self.leader_tracker.addresses, self.subscriptions
        )
        self.senders = PushSources(
            subscriptions=self.subscriptions,
            watches=self.watches,
            memory_budget=self.memory_budget,
            limits=self.config.limits,
            statistics=self.statistics,
            observer=self.observer,
        )

    def _build_pipelines(self, network: PeerLinks) -> None:
        self._context = PipelineContext(
            replica=self.replica,
            config=self.config,
            clock=self.clock,
            observer=self.observer,
            table=self.table,
            statistics=self.statistics,
            leader_tracker=self.leader_tracker,
            flush_queue=self.flush_queue,
            holding=self.holding,
            accounts=self.accounts,
            denials=self.denials,
        )
        requests = InternalRequests(self.config, self.open_pipeline, self.flush_queue.flush_soon)
        self._internal_requests = requests
        self.resets = PasswordResets(network, self.denials, requests)
        self._shared_settings = SharedSettings(self.replica, requests)
        self._keyspace_events = KeyspaceEvents(self._context, self.subscriptions)
        self.publications = PubSubRelay(self._context, self.subscriptions, network)
        self.remote_subscriptions = RemoteSubscriptions(self._context, self.subscriptions, network)
        self.subscriptions.elsewhere = self.remote_subscriptions
        self.remote_clients = RemoteClients(self._context, network, self._named_clients)
        execution = RemoteExecution(self._context, self.open_pipeline)
        self.remote_calls = RemoteCalls(self._context, network, execution)
        self.forwarder = Forwarder(self._context, network)
        self.relay = Relay(self._context, network, self.open_pipeline)
        self.blocked = BlockedClients(
            self.leader_tracker, self.config.limits, self.forwarder.cancel
        )
        self._dispatcher = RequestDispatcher(
            self._context,
            forwards=self.forwarder,
            blocked=self.blocked,
            redirected_clients=self.redirected_clients,
            publish=self.publications.publish_request,
            user_changes=UserChanges(self.accounts, self.logins, self.flush_queue),
            slow_requests=self.slow_requests,
            command_context=self._command_context,
        )

    def _build_commands(self) -> None:
        self.client_services = ClientServices(
            clients=self.clients,
            accounts=self.accounts,
            logins=self.logins,
            denials=self.denials,
            quotas=self.quotas,
            blocked=self.blocked,
            monitors=self.monitors,
            pauses=self.pauses,
            tracking=self.tracking,
            flush_queue=self.flush_queue,
            table=self.table,
        )
        owners = ParameterOwners(
            config=self.config,
            replica=self.replica,
            clients=self.clients,
            quotas=self.quotas,
            slow_requests=self.slow_requests,
            info=self.info,
            keyspace_events=self._keyspace_events,
            senders=self.senders,
            log_level=self.log_level,
        )
        self._node_context = NodeContext(
            config=self.config,
            clock=self.clock,
            table=self.table,
            replica=self.replica,
            leader_tracker=self.leader_tracker,
            clients=ClientControl(self.client_services),
            parameters=ConfigParameters(owners),
            info=self.info,
            subscriptions=self.subscriptions,
            publications=self.publications,
            slow_requests=self.slow_requests,
            saves=self.saves,
            denials=self.denials,
            resets=self.resets,
            remote_clients=self.remote_clients,
            remote_calls=self.remote_calls,
            activity=self.activity,
            shared_settings=self._shared_settings,
            internal_requests=self._internal_requests,
        )

    def _command_context(self, client: ReplySink) -> CommandContext:
        if isinstance(client, RemoteCaller):
            return CommandContext(cast(ClientHandle, client), self._node_context)
        # The router rejects local commands in forwarded requests, so this is a connection.
        handle = ClientHandle(cast(ManagedConnection, client), self.client_services)
        return CommandContext(handle, self._node_context)

    def open_pipeline(
        self, client: ReplySink, session: ClientSession, transaction: Transaction | None = None
    ) -> RequestPipeline:
        """Create the request pipeline for a local client or for one forwarded by another node."""
        return RequestPipeline(self._context, self._dispatcher, client, session, transaction)

    def connected(self, client: C) -> None:
        """Assign a new client its user, and include it in a pause, MONITOR or RAFT TOP."""
        self.client_services.assign_initial_user(client)
        own = self.replica.configuration.member(self.replica.node_id)
        if own is not None and own.role is MemberRole.OBSERVER:
            client.session.is_on_observer = client.session.proxied = True
        if self.pauses:
            self.pauses.include(client)
        if self.monitors:
            self.monitors.listen_to(client)
        if self.activity:
            self.activity.include(client)

    def disconnected(self, client: C) -> None:
        """Remove a closed connection from all that have installed a request hook."""
        self.pauses.forget(client)
        if client in self.monitors:
            self.monitors.remove(client, [*self.clients.all()])
        self.activity.forget(client)
        self.tracking.end(client)

    def _warn_if_open(self) -> None:
        """Warn if other machines can connect without a password."""
        address = open_address(self.config) if self.accounts.is_open else ""
        warning = address and (
            f"anyone who can reach {address} can read and write everything: set a password with "
            "ACL SETUSER default"
        )
        if self.replica.warnings.report("password", warning):
            self.observer.event("no_password", address=address)

    def _recheck_clients(self) -> None:
        """Apply changed permissions to every client, and disconnect those that lost access."""
        self._warn_if_open()
        for client in self.clients.all():
            if not self.accounts.admit(client.session):
                close_after_replies(client)
                continue
            self.quotas.place(client, always=True)
            tracked = self.tracking.of(client)
            refusal = first_refusal(client, monitors=client in self.monitors, tracked=tracked)
            if refusal is not None:
                close_after_replies(client)
            elif (
                run := client.stream.blocked
            ) is not None and client.session.acl_checker is not None:
                refusal = client.session.acl_checker.refusal(run.requests[run.first])
                if refusal is not None:
                    self.blocked.end(run, CommandError(refusal.message))

    # ------------------------------------------------------------ counters and settings

    def _client_gauges(self) -> ClientGauges:
        return ClientGauges(
            connected=len(self.clients),
            limit=self.clients.places,
            blocked=len(self.blocked),
            held=len(self.holding.streams),
            tracking=len(self.tracking),
            watches=self.watches.count,
            queued_bytes=self.memory_budget.used_bytes,
            buffer_bytes=self.clients.memory.held_bytes,
        )

    def _named_clients(self) -> Iterator[Row]:
        for client in self.clients.all():
            if client.session.name:
                line = self.client_services.describe(client)
                yield client.number, client.session.is_subscribed, line

    def _route_changes(self) -> None:
        """Subscribe CLIENT TRACKING to key changes while any client uses it."""
        self.watches.on_change = self.tracking.changed if self.tracking else None

    # ------------------------------------------------------------ from the replica

    def turn_ended(self) -> None:
        """Retry waiting requests, notify watches, then flush each pipeline once.

        ACL changes take effect for all clients before any reply reveals them.
        """
        # Outside the try block: a node that cannot load the current permissions must stop.
        self.accounts.follow()
        try:
            self._end_turn()
        except Exception as error:
            self._disconnect(error, lambda _client: True)

    def _disconnect(self, error: Exception, is_affected: Callable[[C], bool]) -> None:
        """Close the connections that an internal error may have left hanging or inconsistent.

        Raises:
            MemoryError: Re-raised, because it is not a bug and must stop the node.
        """
        if isinstance(error, MemoryError):
            raise error
        self.observer.event("listener_failed", traceback=format_traceback(error))
        for client in [*filter(is_affected, self.clients.all())]:
            client.stream.disconnect()

    def _end_turn(self) -> None:
        for user, refusal in self.replica.store.take_denied():
            self.denials.add_from_store(refusal, user=user, leads=self.leader_tracker.leads)
        if self.leader_tracker.is_catching_up and self.leader_tracker.catch_up():
            self.relay.take_early()
            self.holding.retry()
        if (
            self.leader_tracker.awaits_cluster_version
            and not self.replica.cluster.is_raising_cluster_version
        ):
            self.leader_tracker.awaits_cluster_version = False
            self.holding.retry()
        if self.forwarder.lost:
            self.forwarder.settle()
        if (self.watches.count or self.watches.on_change is not None) and not self._watches_paused:
            self._notify_watches()
        if self._keyspace_events.queue.events:
            self._keyspace_events.turn()
        try:
            self.blocked.serve()
        except Exception as error:
            self._disconnect(error, lambda client: client.stream.blocked is not None)
        if self.tracking.clients:
            self._send_invalidations()
        if self.slow_requests.slow_ms is not None and self.flush_queue.dirty:
            self.slow_requests.look(self.flush_queue.dirty)
        self.flush_queue.write_all()
        if self.relay.replies.unsent:
            self.relay.replies.send()
        if self.tracking.clients:
            self.tracking.make_room()

    def on_forwards_applied(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Record the results of applied requests that this node forwarded."""
        try:
            self.forwarder.lost.on_forwards_applied(marks, results)
        except Exception as error:
            # Otherwise these clients might later be told that their requests were not executed.
            self._disconnect(error, lambda client: not client.stream.is_idle)

    def publish(self, messages: Sequence[list[bytes]]) -> None:
        """Publish the messages of applied scripts, and log their audited commands."""
        for args in messages:
            try:
                if isinstance(args, AuditedScriptCommand):
                    note_script(self.observer, args)
                else:
                    self.publications.publish_request(args)
            except Exception as error:
                self._disconnect(error, lambda client: client.session.is_subscribed)

    def leader_changed(self) -> None:
        """Retry waiting requests; after stepping down, close clients that must be redirected."""
        if self.leader_tracker.leader_changed():
            self.relay.take_early()
            self.blocked.end_all(NOT_LEADER)
            for client in self.clients.all():
                client.close_if_redirected()
        self._sentinel_events.leader_changed()
        self.holding.retry()

    def accepting_changed(self) -> None:
        """Stop or resume reading from all clients."""
        for client in self.clients.all():
            client.update_reading()

    # ------------------------------------------------------------ watches

    def _history(self) -> History:
        return self.replica.history

    def _notify_watches(self) -> None:
        """Send new changes to watches. An internal error disconnects only watching clients."""
        try:
            self.watches.turn()
        except Exception as error:
            # It is unknown what was delivered, so watchers must resume from their last revision.
            self.observer.event(
                "watches_failed", error=repr(error), traceback=format_traceback(error)
            )
            self.watches.forget_all()
            self.tracking.changes_missed()
            for client in self.clients.all():
                if client.mailbox.watches:
                    client.mailbox.forget_watches()
                    client.stream.break_off(error)

    def _send_invalidations(self) -> None:
        """Send cache invalidations. An internal error disconnects only tracking clients."""
        try:
            self.tracking.turn()
        except Exception as error:
            self.observer.event(
                "tracking_failed", error=repr(error), traceback=format_traceback(error)
            )
            # Their caches may be stale; losing the connection makes them flush.
            for client in self.clients.all():
                if self.tracking.of(client) is not None:
                    self.tracking.end(client)
                    client.stream.break_off(error)

    def _wake_watches(self, pause_s: float) -> None:
        """Schedule delivery to the watches, after a delay of `pause_s` seconds."""
        if pause_s:
            self._watches_paused = True
            self.flush_queue.call_later(pause_s, self._resume_watches)
        else:
            self.flush_queue.flush_soon()

    def _resume_watches(self) -> None:
        self._watches_paused = False
        self.flush_queue.flush_soon()

    # ------------------------------------------------------------ from the listener

    def peer_up(self, node: NodeId) -> None:
        self.leader_tracker.peer_up(node)
        self._sentinel_events.peer_up(node)
        self.holding.retry()
        self.forwarder.peer_up(node)
        self.remote_subscriptions.peer_up(node)

    def peer_down(self, node: NodeId) -> None:
        self.leader_tracker.peer_down(node)
        self._sentinel_events.peer_down(node)
        self.forwarder.peer_down(node)
        self.relay.peer_down(node)
        self.turn_ended()
        self.remote_subscriptions.peer_down(node)
        self.remote_clients.peer_down(node)
        self.remote_calls.peer_down(node)

    def drain(self) -> None:
        """Accept no new requests, and close each connection after its last reply."""
        self.leader_tracker.draining = True
        self.pauses.end()
        self.holding.retry()
        self.blocked.end_all(SHUTTING_DOWN)
        shutting_down = CommandError(f"NOTAPPLIED {SHUTTING_DOWN.reason}")
        for client in self.clients.all():
            if client.stream.blocked is not None:
                self.blocked.end(client.stream.blocked, shutting_down)
            client.stream.finish()

    def tick(self) -> None:
        """Run all timeouts and periodic work; called every 50 ms."""
        now_ms = self.clock.now_ms()
        self._close_redirected(now_ms)
        self.pauses.tick(now_ms)
        self.holding.retry()
        self.holding.refuse_late(now_ms)
        self.logins.tick(now_ms)
        self._confirmation.tick()
        self._first_password.tick(leads=self.leader_tracker.leads)
        self.blocked.tick(now_ms)
        self.clients.tick()
        self.quotas.tick(now_ms, self.clients.memory.holders)
        self.forwarder.expire(now_ms)
        self.relay.tick()
        self.holding.expire(now_ms)
        self.tracking.tick()
        self.remote_subscriptions.flush()
        self.remote_clients.tick(now_ms)
        self.remote_calls.tick(now_ms)
        self.activity.tick(now_ms)
        self._keyspace_events.tick()
        self.statistics.messages_dropped += self.subscriptions.matcher.renew()
        self.watches.tick(now_ms - self._ticked_ms)
        self._ticked_ms = now_ms
        if self.flush_queue.dirty or self.relay.replies.unsent:
            self.turn_ended()
        if now_ms // 1000 != self.clients.seconds:
            self.info.rates.note(now_ms, self.table.total_calls, self.statistics)
            self.clients.second_passed(now_ms)
            self.quotas.second_passed(now_ms)

    def _close_redirected(self, now_ms: int) -> None:
        """Close recently redirected clients, unless this node has become the leader."""
        due = self.redirected_clients.take_due(now_ms)
        if due and not self.replica.is_leader:
            for client in self.clients.all():
                if client.stream in due:
                    client.close_if_redirected()
