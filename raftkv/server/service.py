"""Builds the components of a node's server and receives the replica's callbacks.

Only `Service` knows all components. Each gets just what it needs: request pipelines a `Context`,
command handlers a `CommandContext`. The replica reports here (`ports.ReplicaListener`) once per
turn, not once per command. This module does no I/O; `listener` owns the sockets and the timer.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Generic, TypeVar, cast

from raftkv.config.schema import Config
from raftkv.errors import CommandError, format_traceback
from raftkv.kv.acl.audited_commands import ScriptAct
from raftkv.kv.state.history import Change, History
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN, Clock, Observer
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.acl_log import Denials
from raftkv.server.auth.initial_password import FirstPassword, open_address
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
from raftkv.server.clients.client_pause import Pauses
from raftkv.server.clients.flush_queue import Agenda
from raftkv.server.clients.memory_budget import Allowance
from raftkv.server.clients.multi import Transaction
from raftkv.server.clients.redirect_close import Parting
from raftkv.server.clients.registry import Clients
from raftkv.server.clients.reply_sink import Client
from raftkv.server.clients.session import Session
from raftkv.server.cluster.bgsave import SaveTracker
from raftkv.server.cluster.leader_tracker import Situation
from raftkv.server.command_table import CommandTable
from raftkv.server.commands.config_parameters import ConfigParameters, ParameterOwners
from raftkv.server.commands.context import CommandContext, NodeContext
from raftkv.server.diagnostics.node_info import ClientGauges, NodeInfo
from raftkv.server.diagnostics.slowlog_sampler import SlowlogSampler
from raftkv.server.pipeline.acl_reset import Resets
from raftkv.server.pipeline.acl_setuser import ChangesOfUsers
from raftkv.server.pipeline.audit import note_script
from raftkv.server.pipeline.context import Context
from raftkv.server.pipeline.dispatch import RequestDispatcher
from raftkv.server.pipeline.forwarding import Forwarder
from raftkv.server.pipeline.leader_wait import Holding
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.server.ports import PeerLinks, Replica, WriteTimes
from raftkv.server.push.acl_recheck import first_refusal
from raftkv.server.push.client_tracking import Tracking
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.keyspace_events import KeyspaceEvents
from raftkv.server.push.mailbox import Senders
from raftkv.server.push.monitor import Monitors
from raftkv.server.push.pubsub import Subscriptions
from raftkv.server.push.pubsub_relay import Publications
from raftkv.server.push.sentinel_events import SentinelEvents
from raftkv.server.statistics import Statistics
from raftkv.types import NodeId

C = TypeVar("C", bound=ManagedConnection)


class Service(Generic[C]):
    """State shared by all client connections of a node; implements `ports.ReplicaListener`.

    Attributes:
        clients: Open connections.
        situation: Leadership and drain state of this node.
        agenda: Pipelines with replies to flush.
        holding: Requests waiting for a leader.
        parting: Clients to close because they were redirected after a leader change.
        blocked: Clients blocked on keys.
        allowance: Memory budget for MULTI queues, watched keys and subscriptions.
        subscriptions: Pub/Sub subscribers by channel.
        watches: KV WATCH registrations.
        senders: The components that mailboxes use.
        publications: Relays published messages between nodes.
        forwarder: Sends requests to the leader, and executes those of other nodes.
        accounts: Maps sessions to users and permissions.
        denials: The ACL LOG.
        logins: Checks passwords.
        resets: Resets passwords, authorized by the peer secret.
        quotas: Per-user and per-address limits.
        saves: Snapshots requested by SAVE and BGSAVE.
        slow_runs: Feeds SLOWLOG and LATENCY.
        monitors: MONITOR clients.
        tracking: CLIENT TRACKING clients.
        pauses: CLIENT PAUSE state.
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
        self.slow_runs = SlowlogSampler(clock)
        self.monitors = Monitors(table, clock)
        self.pauses = Pauses(table)
        self.statistics = Statistics()
        self.info = NodeInfo(
            run_id=run_id,
            started_ms=self._ticked_ms,
            statistics=self.statistics,
            write_times=write_times,
            client_gauges=self._client_gauges,
        )
        timing, limits = config.timing, config.limits
        self.agenda = Agenda(self.turn_ended)
        self.situation = Situation(replica, clock, timing.election_timeout_ms[1])
        self.holding = Holding(self.situation, timing.request_timeout_ms)
        self.parting = Parting(clock)
        self.allowance = Allowance(limits.uncommitted_bytes_max)
        self._first_password = FirstPassword(config.security.password_file, replica, observer)
        self.accounts = Accounts(replica, self._first_password)
        self.accounts.on_change = self._recheck_clients
        self.denials = Denials(clock, self.statistics)
        self.logins = Logins(
            accounts=self.accounts,
            replica=replica,
            clock=clock,
            agenda=self.agenda,
            leader_wait_ms=timing.leader_wait_ms,
        )
        self.quotas = Quotas(
            limits, table=table, clock=clock, statistics=self.statistics, observer=observer
        )
        self.clients: Clients[C] = Clients(
            limits,
            seconds=self.info.started_ms // 1000,
            agenda=self.agenda,
            statistics=self.statistics,
            observer=observer,
        )
        self._build_push()
        self._build_pipelines(network)
        self._build_commands()
        self._warn_if_open()

    def _build_push(self) -> None:
        self.subscriptions = Subscriptions()
        self.watches = WatchHub(self._history, self._wake_watches)
        self.tracking = Tracking(
            self.table,
            self.replica,
            self.clients.by_number,
            behind_ms=self.config.timing.election_timeout_ms[1],
            wake=self.agenda.flush_soon,
            used=self._route_changes,
        )
        self.watches.on_gap = self.tracking.changes_missed
        self._watches_paused = False
        self._keyspace_events = KeyspaceEvents(self.subscriptions)
        self._sentinel_events = SentinelEvents(
            self.replica, self.situation.addresses, self.subscriptions
        )
        self.senders = Senders(
            subscriptions=self.subscriptions,
            watches=self.watches,
            allowance=self.allowance,
            limits=self.config.limits,
            statistics=self.statistics,
            observer=self.observer,
        )

    def _build_pipelines(self, network: PeerLinks) -> None:
        self._context = Context(
            replica=self.replica,
            config=self.config,
            clock=self.clock,
            observer=self.observer,
            table=self.table,
            statistics=self.statistics,
            situation=self.situation,
            agenda=self.agenda,
            holding=self.holding,
            accounts=self.accounts,
            denials=self.denials,
        )
        self.resets = Resets(
            self.config, network, self.denials, self.open_stream, self.agenda.flush_soon
        )
        self.publications = Publications(self._context, self.subscriptions, network)
        self.forwarder = Forwarder(self._context, network, self.open_stream)
        self.blocked = BlockedClients(self.situation, self.config.limits, self.forwarder.cancel)
        self._dispatcher = RequestDispatcher(
            self._context,
            forwards=self.forwarder,
            blocked=self.blocked,
            parting=self.parting,
            publish=self.publications.publish_words,
            changes_of_users=ChangesOfUsers(self.accounts, self.logins, self.agenda),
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
            agenda=self.agenda,
            table=self.table,
        )
        owners = ParameterOwners(
            config=self.config,
            replica=self.replica,
            clients=self.clients,
            quotas=self.quotas,
            slow_runs=self.slow_runs,
            info=self.info,
            keyspace_events=self._keyspace_events,
            set_notify_flags=self._set_notify_flags,
        )
        self._node_context = NodeContext(
            config=self.config,
            clock=self.clock,
            table=self.table,
            replica=self.replica,
            situation=self.situation,
            clients=ClientControl(self.client_services),
            parameters=ConfigParameters(owners),
            info=self.info,
            subscriptions=self.subscriptions,
            publications=self.publications,
            slow_runs=self.slow_runs,
            saves=self.saves,
            denials=self.denials,
            resets=self.resets,
        )

    def _command_context(self, client: Client) -> CommandContext:
        # The router rejects local commands in forwarded requests, so this is a connection.
        handle = ClientHandle(cast(ManagedConnection, client), self.client_services)
        return CommandContext(handle, self._node_context)

    def open_stream(
        self, client: Client, session: Session, transaction: Transaction | None = None
    ) -> RequestStream:
        """Create the request pipeline for a local client or for one forwarded by another node."""
        return RequestStream(self._context, self._dispatcher, client, session, transaction)

    def connected(self, client: C) -> None:
        """Assign a new client its user, and include it in an active pause or MONITOR."""
        self.client_services.assign_initial_user(client)
        if self.pauses:
            self.pauses.include(client)
        if self.monitors:
            self.monitors.listen_to(client)

    def disconnected(self, client: C) -> None:
        """Remove a closed connection from pauses, monitors and tracking."""
        self.pauses.forget(client)
        self.monitors.remove(client, [*self.clients.all()])
        self.tracking.end(client)

    def _warn_if_open(self) -> None:
        """Warn if other machines can connect without a password."""
        address = open_address(self.config) if self.accounts.is_open else ""
        if address and not self.replica.password_warning:
            self.observer.event("no_password", address=address)
        self.replica.password_warning = address and (
            f"anyone who can reach {address} can read and write everything: set a password with "
            "ACL SETUSER default"
        )

    def _recheck_clients(self) -> None:
        """Apply changed permissions to every client, and close those that lost access."""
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
            elif (run := client.stream.blocked) is not None and client.session.judge is not None:
                refusal = client.session.judge.refusal(run.requests[run.first])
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
            queued_bytes=self.allowance.used_bytes,
            buffer_bytes=self.clients.memory.held_bytes,
        )

    def _set_notify_flags(self, flags: frozenset[str]) -> None:
        self._keyspace_events.flags = flags
        self._route_changes()

    def _route_changes(self) -> None:
        """Route key changes to tracking and keyspace events, whichever are in use."""
        events, tracking = self._keyspace_events, self.tracking

        def both(change: Change) -> None:
            tracking.changed(change)
            events.changed(change)

        if tracking:
            self.watches.on_change = both if events.is_on else tracking.changed
        else:
            self.watches.on_change = events.changed if events.is_on else None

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
        """Close the connections that an internal error may have left waiting or misinformed.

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
            self.denials.add_from_store(refusal, user=user, leads=self.situation.leads)
        if self.situation.is_catching_up and self.situation.catch_up():
            self.forwarder.take_early()
            self.holding.retry()
        if self.situation.awaits_level and not self.replica.is_raising_level:
            self.situation.awaits_level = False
            self.holding.retry()
        if self.forwarder.lost:
            self.forwarder.settle()
        if (self.watches.count or self.watches.on_change is not None) and not self._watches_paused:
            self._notify_watches()
        try:
            self.blocked.serve()
        except Exception as error:
            self._disconnect(error, lambda client: client.stream.blocked is not None)
        if self.tracking.clients:
            self._send_invalidations()
        if self.slow_runs.slow_ms is not None and self.agenda.dirty:
            self.slow_runs.look(self.agenda.dirty)
        self.agenda.write_all()
        if self.tracking.clients:
            self.tracking.make_room()

    def carried_out(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Record the results of applied requests that this node forwarded."""
        try:
            self.forwarder.lost.carried_out(marks, results)
        except Exception as error:
            # Otherwise these clients might later be told that their requests were not executed.
            self._disconnect(error, lambda client: not client.stream.is_idle)

    def publish(self, messages: Sequence[list[bytes]]) -> None:
        """Publish the messages of applied scripts, and log their audited commands."""
        for args in messages:
            try:
                if isinstance(args, ScriptAct):
                    note_script(self.observer, args)
                else:
                    self.publications.publish_words(args)
            except Exception as error:
                self._disconnect(error, lambda client: client.session.is_subscribed)

    def leader_changed(self) -> None:
        """Retry held requests; after stepping down, close clients that must be redirected."""
        if self.situation.leader_changed():
            self.forwarder.take_early()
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
        """Send new changes to watches. An internal error closes only the watchers."""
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
        """Send invalidations. An internal error closes only the tracking clients."""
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
        """Schedule a turn for the watches, after a delay of `pause_s` seconds."""
        if pause_s:
            self._watches_paused = True
            self.agenda.call_later(pause_s, self._resume_watches)
        else:
            self.agenda.flush_soon()

    def _resume_watches(self) -> None:
        self._watches_paused = False
        self.agenda.flush_soon()

    # ------------------------------------------------------------ from the listener

    def peer_up(self, node: NodeId) -> None:
        self.situation.peer_up(node)
        self._sentinel_events.peer_up(node)
        self.holding.retry()
        self.forwarder.peer_up(node)

    def peer_down(self, node: NodeId) -> None:
        self.situation.peer_down(node)
        self._sentinel_events.peer_down(node)
        self.forwarder.peer_down(node)

    def drain(self) -> None:
        """Accept no new requests, and close each connection after its last reply."""
        self.situation.draining = True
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
        self._first_password.tick(leads=self.situation.leads)
        self.blocked.tick(now_ms)
        self.clients.tick()
        self.quotas.tick(now_ms, self.clients.memory.holders)
        self.forwarder.expire(now_ms)
        self.holding.expire(now_ms)
        self.tracking.tick()
        self.watches.tick(now_ms - self._ticked_ms)
        self._ticked_ms = now_ms
        if self.agenda.dirty:
            self.turn_ended()
        if now_ms // 1000 != self.clients.seconds:
            commands = sum(spec.total_calls for spec in self.table.all())
            self.info.rates.note(now_ms, commands, self.statistics)
            self.clients.second_passed(now_ms)
            self.quotas.second_passed(now_ms)

    def _close_redirected(self, now_ms: int) -> None:
        """Close recently redirected clients, unless this node has become the leader."""
        due = self.parting.take_due(now_ms)
        if due and not self.replica.is_leader:
            for client in self.clients.all():
                if client.stream in due:
                    client.close_if_redirected()
