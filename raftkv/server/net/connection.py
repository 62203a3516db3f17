"""One client's socket: parses requests for the pipeline and writes its replies.

`ClientConnection` is an asyncio protocol, and the only part of a connection that touches the
socket. It parses everything that a read returns, and writes the replies of one replica turn
with one call; `intake` decides when the socket is read. Large replies are written incrementally as
the client reads them; a client that reads nothing while its output exceeds the limit is
disconnected. So, in the end, is one that still has more to send, because it would wait for ever.

A half-closed connection (`printf ... | nc`) gets its replies before it is closed, but requests
waiting for a leader are dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, cast

from raftkv.kv.catalog.databases import MARK
from raftkv.resp.encoder import encode_error
from raftkv.resp.parser import TLS_PROBLEM, Request, RequestParser
from raftkv.server.auth.rate_limiter import Quota
from raftkv.server.client_control import ManagedConnection
from raftkv.server.clients.multi import MultiState
from raftkv.server.clients.request_hooks import HookOrder, Hooks, RequestHook, with_hook
from raftkv.server.clients.select_db import SEAM_BYTES, SelectedDatabase, may_hold_prefix
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.clients.throttle import SINGLE_REQUESTS_MAX
from raftkv.server.clients.usage import ClientUsage
from raftkv.server.diagnostics.client_info import Buffers
from raftkv.server.diagnostics.traces import Trace
from raftkv.server.dispatch import SHUTTING_DOWN_REPLY
from raftkv.server.net.intake import THROTTLED, Intake
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.paced_output import PacedOutput
from raftkv.server.resume.gateway_link import GatewayLink
from raftkv.server.resume.setup_link import SetupLink
from raftkv.server.service import Service
from raftkv.system.fair_share import Holding
from raftkv.transport.fd_limit import Port, is_reserved
from raftkv.transport.keepalive import keep_alive
from raftkv.transport.output_stall import DEADLOCKED_MS, STALLED_MS, OutputStall, close_or_reset
from raftkv.transport.shared_parts import SharedOutput
from raftkv.transport.unread_input import has_hung_up, has_unread_input
from raftkv.types.protected_mode import is_from_other_machine

CLIENTS_MAX_REPLY: Final = encode_error("ERR max number of clients reached")
_EVICTED: Final = (
    "ERR client evicted: client buffers exceed {}; the incomplete request was not executed"
)

# Bytes of the last command name kept for CLIENT LIST.
_SHOWN_BYTES: Final = 64
# Once an incomplete request reaches this size, the replica is warned of it.
_LARGE_REQUEST_BYTES: Final = 512 * 1024
# Reading pauses when a client has this many unread reply bytes.
_HIGH_WATER_BYTES: Final = 64 * 1024
# Larger output is written as separate parts instead of being joined.
_JOINED_BYTES_MAX: Final = 128 * 1024
# More parts than this are joined in groups: uvloop drops a connection given millions.
_PARTS_MAX: Final = 4096
# Input with neither byte cannot start a reserved key name, and single bytes are fastest to find.
_MARK_START: Final = MARK[0]
_BACKSLASH: Final = ord("\\")


class ClientConnection(asyncio.Protocol):
    """The asyncio protocol of one accepted socket; implements `reply_sink.ReplySink`.

    Attributes:
        service: State shared by this node's clients.
        settings: The client's settings.
        transaction: Its MULTI queue and watched keys.
        pipeline: Its request pipeline.
        mailbox: Its subscriptions and watches.
        number: CLIENT ID.
        client_address: The client's `host:port`.
        local_address: The server's `host:port`.
        usage: Its totals of bytes and requests.
        writable: The client is reading its replies.
        quotas: The user and address quotas that it is charged to, if any.
        trace: The RAFT TRACE in progress or last completed, if any.
        certificate_name: Common name in the client's certificate, if any.
        carrier: The connection of the trunk in which this one is a stream, if it is one.
    """

    certificate_name = ""

    __slots__ = (
        "_hooks",
        "_intake",
        "_link",
        "_output_max",
        "_paced",
        "_parser",
        "_previous_tail",
        "_shared",
        "_transport",
        "_unchecked_max",
        "carrier",
        "client_address",
        "local_address",
        "mailbox",
        "number",
        "pipeline",
        "quotas",
        "service",
        "settings",
        "trace",
        "transaction",
        "usage",
        "writable",
    )

    def __init__(self, service: ClientService) -> None:
        self.service = service
        config = service.config
        limits = config.limits
        self.settings = ConnectionSettings(config)
        self.transaction = MultiState(limits, self.settings, Holding(service.memory_budget))
        self.pipeline = service.open_pipeline(self, self.settings, self.transaction)
        self.mailbox = Mailbox(service.push.senders, self.pipeline)
        self._link: GatewayLink | None = None
        self._hooks: Hooks | None = None
        self._parser: RequestParser | GatewayLink = RequestParser(
            request_bytes_max=limits.request_bytes_max,
            request_arguments_max=limits.request_arguments_max,
        )
        self._output_max = limits.output_buffer_bytes_max
        # Until the transport pauses writing, it buffers less than the high water mark, so a write
        # of up to this size cannot exceed the limit and needs no check.
        self._unchecked_max = self._output_max - _HIGH_WATER_BYTES
        self._transport: asyncio.Transport | None = None
        self._paced: PacedOutput | None = None  # while it is the transport
        self._shared: SharedOutput | None = None
        self._previous_tail = b""  # end of the previous input, for a prefix split across reads
        self.writable = True
        self._intake = Intake(service, self.pipeline)
        self.quotas: tuple[Quota, ...] = ()
        self.trace: Trace | None = None
        self.carrier: ManagedConnection | None = None
        self.number = 0
        self.client_address = self.local_address = ""
        self.usage = ClientUsage(service.clients.seconds)

    # ------------------------------------------------------------ socket events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the client, or reject it if the node is full or draining."""
        clients = self.service.clients
        draining = self.service.leader_tracker.draining
        self._transport = cast(asyncio.Transport, transport)
        opened = transport.get_extra_info("socket")
        is_short = opened is not None and is_reserved(opened.fileno(), Port.CLIENT)
        is_stream = self.carrier is not None
        if clients.is_full(for_stream=is_stream) or is_short or draining:
            clients.refuse(draining=draining)
            self._transport.write(SHUTTING_DOWN_REPLY if draining else CLIENTS_MAX_REPLY)
            self._transport.close()
            self._transport = None
            return
        clients.add(self, is_stream=is_stream)
        peer, own = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        self.client_address, self.local_address = _address(peer), _address(own)
        settings = self.settings
        settings.is_outside = is_from_other_machine(peer, own) and not settings.needs_certificate
        if opened is not None:
            keep_alive(opened, clients.keepalive_seconds)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        self.service.client_services.connected(self)
        # Deferred: uvloop starts reading when this method returns, even if told to pause.
        is_accepting = self.service.replica.accepting
        if not is_accepting and self.service.flush_queue.call_soon(self.update_reading) is None:
            self.update_reading()

    def connection_lost(self, error: Exception | None) -> None:
        """Drop requests that have not started, and discard results that arrive later."""
        self._transport = self._paced = self.mailbox.measure_unread = None
        if self._shared is not None:
            self._shared.clear()
        self._release()
        self.service.client_services.quotas.forget(self)
        if self._link is None or not self._link.keeps_subscriptions():
            self.mailbox.clear()
        self.transaction.discard()
        if self._hooks is not None or self._link is not None:
            self.service.client_services.disconnected(self)
            self._hooks = None
        if (link := self._link) is not None:
            # Break the reference cycles through the link.
            link.detach()
            self._parser, self._link = link.plain_parser, None
        self.service.clients.forget(self)
        self.pipeline.detach()

    def data_received(self, data: bytes, is_admitted: bool = False) -> None:
        """Execute every request that is now complete, unless the throttle makes the input wait."""
        service = self.service
        pipeline, usage = self.pipeline, self.usage
        size = len(data)
        if size >= self._intake.throttled_from or pipeline.replies.queue:
            if pipeline.ending or (not is_admitted and not self._intake.admit(self, data)):
                return
            if self._parser.carried and self._parser.held_bytes >= _LARGE_REQUEST_BYTES:
                service.replica.writes.expect_large()
        trace = self.trace
        if trace is not None:
            trace.received()
        service.statistics.bytes_received += size
        usage.bytes_received += size
        usage.active_second = service.clients.seconds
        if pipeline.backlog.is_stopped and pipeline.backlog.waits_long:
            self._intake.held_bytes += size
        try:
            if _MARK_START in data or _BACKSLASH in data or self._parser.carried:
                self._look_for_prefix(data)
            requests = self._parser.parse(data)
            if self._hooks is not None or pipeline.proposer.numbering is not None:
                requests = self._pass_hooks(requests)
            if self.quotas and not (self._link and self._link.is_resuming):
                used = max(size - self._link.returned_bytes, 0) if self._link else size
                requests = self.service.client_services.quotas.admit(self, requests, used)
            if requests:
                # Truncated, because an unknown command name can be very long.
                usage.last_command = requests[-1][0][:_SHOWN_BYTES]
                usage.request_count += len(requests)
                (trace or pipeline).take(requests)
            if pipeline.dirty:
                service.slow_requests.look_at(pipeline)
                pipeline.flush()
            elif pipeline.replies.ready and not pipeline.replies.is_ready_deferred:
                pipeline.flush()
        except Exception as error:
            pipeline.break_off(error)
            return
        if pipeline.backlog.is_stopped and pipeline.backlog.waits_long:
            self._intake.update(self, self._transport)
            service.clients.memory.note_input(self, size)
        if self._parser.carried:
            self._handle_incomplete(size)

    def _pass_hooks(self, requests: list[Request]) -> list[Request]:
        """Return the requests that pass all hooks, and number those of a gateway."""
        if self._hooks is not None:
            for hook in self._hooks.values():
                if requests:
                    requests = hook(requests)
        if (numbering := self.pipeline.proposer.numbering) is not None:
            numbering.admit(requests)
        return requests

    def take_waiting_input(self, bytes_max: int) -> int:
        """Execute some of the input that the throttle delayed; return the number of bytes."""
        if self._intake.state(self) != THROTTLED:
            return 0  # `update_reading` asks for another turn when that changes.
        size = self._execute_waiting_input(bytes_max)
        self.update_reading()
        return size

    def _execute_waiting_input(self, bytes_max: int) -> int:
        data = self._intake.take(bytes_max)
        self.data_received(data, is_admitted=True)
        self._intake.note_executed()
        return len(data)

    @property
    def has_single_request(self) -> bool:
        return self.pipeline.is_idle and self._intake.waiting.count(b"\r\n*") < SINGLE_REQUESTS_MAX

    @property
    def awaits_writes(self) -> bool:
        return self.pipeline.awaits_writes

    @property
    def requests_in_flight(self) -> int:
        """Number of unanswered requests, unless they wait for a leader, a key or the client."""
        pipeline = self.pipeline
        if pipeline.backlog.waits_long:
            return 0
        if not self.writable or self._transport is None:
            return pipeline.replies.unanswered if pipeline.awaits_writes else 0
        return pipeline.replies.unanswered + len(pipeline.backlog.requests)

    def _look_for_prefix(self, data: bytes) -> None:
        """Start checking key names once the input may contain the reserved database prefix."""
        if self.settings.selected is not None:
            return
        tail = self._previous_tail if self._parser.carried else b""
        if may_hold_prefix(data) or (tail and may_hold_prefix(tail + data[:SEAM_BYTES])):
            backlog = self.pipeline.backlog.requests
            # The backlog may contain a SELECT.
            backlog[:] = self.translate_keys().rename(backlog)
        self._previous_tail = (tail + data[-SEAM_BYTES:])[-SEAM_BYTES:]

    def take(self, requests: list[Request]) -> None:
        """Execute requests that were read earlier but delayed."""
        pipeline = self.pipeline
        try:
            requests = self._pass_hooks(requests)
            if self.quotas and not (self._link and self._link.is_resuming):
                requests = self.service.client_services.quotas.admit(self, requests, 0)
            self.usage.request_count += len(requests)
            (self.trace or pipeline).take(requests)
            pipeline.flush()
        except Exception as error:
            pipeline.break_off(error)

    def _handle_incomplete(self, size: int) -> None:
        """Account for an incomplete request, or close the connection after a protocol error."""
        if self._parser.error is None:
            self.service.clients.memory.note_input(self, size)
        elif not self.pipeline.ending:
            self.service.statistics.protocol_errors += 1
            if self._parser.error.endswith(TLS_PROBLEM):
                self.service.context.observer.event("tls_on_plain_port", client=self.client_address)
            self.pipeline.farewell = encode_error(f"ERR {self._parser.error}")
            self.pipeline.finish()

    def eof_received(self) -> bool:
        """Send the pending replies, then close.

        Requests waiting for a leader or key are dropped.
        """
        pipeline = self.pipeline
        if self._link is not None and pipeline.proposer.numbering is not None:
            self._link.given_up()
            return False
        is_early = not (self.writable or pipeline.ending or pipeline.backlog.waits_long)
        if is_early and (self.carrier is not None or not self.settings.is_tls):
            # It was read ahead. The transport reports it again when reading resumes.
            self._intake.has_ended = True
            self.update_reading()
            return True
        if self._intake.waiting and not pipeline.ending:
            # TLS may report the end although reading is paused.
            self._execute_waiting_input(len(self._intake.waiting))
        pipeline.ending = True
        if pipeline.backlog.waits_long:
            pipeline.quit()
            pipeline.release()
        if pipeline.is_idle:
            # Free its place at once for the next connection.
            self.service.client_services.quotas.forget(self)
            # Queued: closing a thousand connections at once would stall all other clients.
            self.service.clients.close_soon(self)
        else:
            pipeline.flush()
        return True

    def pause_writing(self) -> None:
        """Stop reading requests, because the client is not reading its replies."""
        if self._paced is not None:
            self._paced.is_full = True
        self._stop_writing()

    def _stop_writing(self) -> None:
        self.writable = False
        if self._transport is not None:
            self.service.clients.stalled[self] = OutputStall(self._transport)
        self.service.clients.memory.holders.add(self)
        self.update_reading()

    def resume_writing(self) -> None:
        """Resume reading and sending, because the client has read its replies."""
        if self._paced is not None:
            self._paced.resume_writing()
            return
        pipeline = self.pipeline
        self.writable = True
        self._forget_sent_parts()
        self.service.clients.stalled.pop(self, None)
        self.update_reading()
        if not pipeline.replies.holds_messages:
            self.mailbox.taken()
        self.mailbox.resume()
        if pipeline.replies.queue or (pipeline.backlog.is_stopped and not pipeline.backlog.is_held):
            pipeline.flush()

    def check_output_stall(self, stall: OutputStall) -> None:
        """Disconnect a client that does not read, if it cannot send or has too much output."""
        transport, pipeline = self._transport, self.pipeline
        if transport is None:
            return
        idle_ms = stall.count_idle(1000)
        self.update_reading()
        if idle_ms <= STALLED_MS:
            return
        if self.mailbox.is_too_slow:
            self._disconnect_slow()
        elif self._intake.is_reading or not stall.may_wait_to_send:
            unsent = transport.get_write_buffer_size() + pipeline.replies.finished_bytes()
            if unsent > self._output_max:
                self._disconnect_slow()
        elif pipeline.ending:
            self.abort()
        elif idle_ms > DEADLOCKED_MS:
            self._disconnect_stuck()

    # ---------------------------------------------------- flow control

    def update_reading(self) -> None:
        """Pause or resume reading from the socket, depending on whether more input is wanted."""
        self._intake.update(self, self._transport)

    def intake_changed(self) -> None:
        """Pause or resume reading as the pipeline requires; track a blocked client's memory."""
        if self.pipeline.backlog.blocked is not None:
            self.service.clients.memory.holders.add(self)
        self._intake.update(self, self._transport)

    def set_hook(self, place: HookOrder, stage: RequestHook | None) -> None:
        """Install a hook that sees requests before they are executed; None removes it."""
        self._hooks = with_hook(self._hooks, place, stage)

    def has_unread_input(self) -> bool:
        """Whether input has arrived that the pipeline has not got yet."""
        transport = self._transport
        if transport is None or self.pipeline.ending:
            return False
        is_kept = bool(self._intake.waiting) or self._parser.carried or self._intake.is_paused
        return is_kept or has_unread_input(transport)

    def takes_pop(self, origin: object) -> bool:
        """Ask the kernel, because the client may have left while this node was busy."""
        return not has_hung_up(self.opened_socket())

    def opened_socket(self) -> Any:
        """Return the transport's stand-in for its socket; None if there is none."""
        transport = self._transport
        return None if transport is None else transport.get_extra_info("socket")

    def unsubmitted(self) -> list[Request]:
        """Return the requests that wait in the MULTI queue or the backlog."""
        return [*(self.transaction.queue or ()), *self.pipeline.backlog.requests]

    def set_paused(self, paused: bool) -> None:
        """Pause or resume reading for CLIENT PAUSE."""
        self._intake.is_paused = paused
        self.update_reading()

    def set_delayed(self, delayed: bool) -> None:
        """Pause or resume reading for a rate limit."""
        self._intake.is_delayed = delayed
        self.update_reading()

    @property
    def _receives_pushes(self) -> bool:
        """Whether the client is a subscriber, watcher or monitor."""
        return self.settings.is_subscribed or self in self.service.client_services.monitors

    @property
    def is_unused(self) -> bool:
        """Whether the client has no pending requests and expects no push messages."""
        return self.pipeline.is_idle and not self._intake.waiting and not self._receives_pushes

    def close_if_redirected(self) -> None:
        """Close the connection after its last reply if its requests would get MOVED here.

        Subscribers stay: any node serves them, and they would miss messages while reconnecting.
        """
        settings = self.settings
        if not settings.proxied and not settings.readonly and not self._receives_pushes:
            self.pipeline.finish()

    # ------------------------------------------------------------ output

    @property
    def origin(self) -> str:
        """Address of the client, for the log."""
        return self.client_address

    def describe(self) -> bytes:
        """Return the CLIENT LIST line, without the newline."""
        return self.service.client_services.describe(self).rstrip()

    def send(self, parts: Sequence[bytes]) -> None:
        """Write replies; a gateway's link frames them first."""
        if self._link is not None and self._link.frames_replies:
            self._link.collect(parts)
        else:
            self.write(parts)

    def write(self, parts: Sequence[bytes]) -> None:
        """Write to the socket, or disconnect the client if that would exceed its output limit."""
        transport = self._transport
        if transport is None:
            return
        if len(parts) == 1:
            data = parts[0]
            size = len(data)
            if size > _JOINED_BYTES_MAX:
                data = b""
        else:
            size = sum(map(len, parts))
            data = b"".join(parts) if size <= _JOINED_BYTES_MAX else b""
        self.service.statistics.bytes_sent += size
        self.usage.bytes_sent += size
        if self.quotas:
            self.service.client_services.quotas.sent(self, size)
        if (
            size > self._unchecked_max or not self.writable
        ) and transport.get_write_buffer_size() + size > self._output_max:
            self._disconnect_slow()
        elif data:
            transport.write(data)
        elif size and self.settings.is_subscribed:
            self._write_messages(transport, parts, size)
        elif len(parts) <= _PARTS_MAX:
            transport.writelines(parts)
        else:
            starts = range(0, len(parts), _PARTS_MAX)
            transport.writelines([b"".join(parts[at : at + _PARTS_MAX]) for at in starts])
        if self.trace is not None:
            self.trace.sent()

    def _write_messages(
        self, transport: asyncio.Transport, parts: Sequence[bytes], size: int
    ) -> None:
        """Write long output that other subscribers may get too, without copying it."""
        shared = self._shared = self._shared or SharedOutput(self.service.push.shared_parts)
        shared.add(parts, self.usage.bytes_sent - size)
        if self.carrier is None and self._paced is None:
            pacer, is_full = self.service.push.pacer, not self.writable
            paced = PacedOutput(transport, pacer, self._pacing_ended, is_full=is_full)
            self._paced, self.mailbox.measure_unread = paced, paced.unread_bytes
            self._transport = transport = cast(asyncio.Transport, paced)
            self._stop_writing()
        transport.writelines(parts)
        self._forget_sent_parts()

    def _pacing_ended(self, paced: PacedOutput) -> None:
        self._transport, self._paced, self.mailbox.measure_unread = paced.transport, None, None
        self._forget_sent_parts()
        if not paced.is_full:
            self.resume_writing()

    def _uncopied_position(self) -> int:
        """Return how many bytes of output have been copied or sent, and so are shared no more."""
        paced, transport, written = self._paced, self._transport, self.usage.bytes_sent
        if paced is not None:
            return written - paced.waiting_bytes
        if transport is None or self.carrier is None:
            return written
        return written - transport.get_write_buffer_size()

    def _forget_sent_parts(self) -> None:
        if self._shared is not None:
            self._shared.forget_sent(self._uncopied_position())

    def messages_taken(self) -> None:
        """Reset the mailbox's count of unread messages."""
        self.mailbox.taken()

    def select(self, database: int) -> None:
        """Select the database for subsequent requests."""
        self.settings.database = database
        if database:
            self.translate_keys()

    def restore_database(self, database: int) -> None:
        """Select a database without a SELECT, which the key translator would have seen."""
        self.settings.selected = None
        self.set_hook(HookOrder.DATABASE, None)
        self.select(database)

    def translate_keys(self) -> SelectedDatabase:
        """Add the database prefix to the keys of all requests that are read from now on."""
        settings = self.settings
        if settings.selected is None:
            settings.selected = SelectedDatabase(settings.database)
            self.set_hook(HookOrder.DATABASE, settings.selected.rename)
        return settings.selected

    def rename(self, name: bytes) -> None:
        """Set the client name, and track its memory: it can be as long as a request."""
        self.settings.name = name
        self.service.clients.memory.holders.add(self)

    def buffers(self) -> Buffers:
        """Return the buffer sizes that CLIENT LIST shows."""
        transport = self._transport
        opened = self.opened_socket()
        unsent = 0 if transport is None else transport.get_write_buffer_size()
        return Buffers(
            -1 if opened is None else opened.fileno(),
            self._parser.held_bytes + self._intake.kept_bytes,
            self.pipeline.replies.waiting_bytes,
            unsent,
            is_read=self._intake.is_reading,
        )

    @property
    def is_busy(self) -> bool:
        """Whether the client is reading its replies and sent input within the last second."""
        return self.writable and self.usage.active_second + 1 >= self.service.clients.seconds

    def held_bytes(self) -> int:
        """Return the memory used by this client's requests, replies and names."""
        transport = self._transport
        if transport is None:
            return 0
        settings, pipeline = self.settings, self.pipeline
        held = self._parser.held_bytes + pipeline.replies.waiting_bytes
        held += self._intake.kept_bytes + self._intake.held_bytes
        if not self.writable:
            held += pipeline.replies.results_bytes()
        held += len(settings.name) + len(settings.library_name) + len(settings.library_version)
        if pipeline.backlog.blocked is not None:
            held += pipeline.backlog.blocked.size
        if self._shared is not None:
            held -= self._shared.saved_bytes(self._uncopied_position())
        return held + transport.get_write_buffer_size()

    # ------------------------------------------------------------ behind a gateway

    def serve_gateway(self, client_address: str, gateway: ConnectionSettings) -> None:
        """Read the frames of a resuming gateway from now on, and stand for its client."""
        self.client_address = client_address
        self.restore_database(0)
        link_type = SetupLink if self.settings.is_setting_up else GatewayLink
        self._parser = self._link = link_type(self, self.service.client_services, gateway)

    def release_transport(self) -> asyncio.Transport | None:
        """Give the transport away, ready to be read; None if the connection still needs it."""
        transport = self._transport
        is_free = self.is_unused and self.writable and not self.pipeline.ending
        if transport is None or transport.is_closing() or self._parser.carried or not is_free:
            return None
        if not self._intake.is_reading:
            transport.resume_reading()
        return transport

    def use_transport(self, transport: asyncio.Transport) -> None:
        """Take a stand-in for the transport that was released."""
        self._transport = transport

    def recheck_gateway(self) -> None:
        if self._link is not None:
            self._link.recheck()

    def _dismiss(self, transport: asyncio.Transport) -> bool:
        """Tell a gateway to close its client instead of resuming it; False if there is none."""
        farewell = b"" if self._link is None else self._link.farewell()
        if farewell and not transport.is_closing():
            transport.write(farewell)
        return bool(farewell)

    # ------------------------------------------------------------ closing

    def evict(self) -> None:
        """Disconnect because all clients together use too much memory."""
        self.evict_for("limits.maxmemory_clients")

    def evict_for(self, limit: str) -> None:
        """Disconnect for exceeding `limit`, with an error reply if one can be delivered."""
        transport = self._transport
        if transport is not None and self.writable and self.pipeline.is_idle and not self._link:
            transport.write(encode_error(_EVICTED.format(limit)))
            self.pipeline.ending = True
            self.update_reading()
            self._forget_input()
            close_or_reset(transport, self.service.flush_queue.call_later)
        else:
            if self._link is not None and self.settings.is_subscribed:
                self.service.push.absent.note_evicted(self.number)
            self.abort()

    def _disconnect_slow(self) -> None:
        self.service.statistics.connections_closed_slow += 1
        self.service.context.observer.event("client_too_slow", client=self.client_address)
        self.abort()

    def _disconnect_stuck(self) -> None:
        service = self.service
        service.statistics.connections_closed_slow += 1
        service.context.observer.event(
            "client_stuck", client=self.client_address, limit=self._intake.read_ahead_obstacle(self)
        )
        self.abort()
        # Others may be stuck only for lack of the memory that this has freed.
        service.clients.memory.measure()

    def all_answered(self) -> None:
        """Close after the last reply."""
        self.close()

    def fail(self) -> None:
        """Disconnect after an internal error."""
        self.abort()

    def close(self) -> None:
        """Close the socket once everything is written."""
        if self._transport is not None:
            self._dismiss(self._transport)
            close_or_reset(self._transport, self.service.flush_queue.call_later)

    def abort(self) -> None:
        """Close the socket at once."""
        was_writable, self.writable = self.writable, False
        self._release()
        transport = self._transport
        if transport is None:
            return
        if self._dismiss(transport) and was_writable:
            transport.close()
        else:
            transport.abort()

    def abandon(self) -> int:
        """Start no further request, and return the socket's descriptor, or -1 if there is none.

        Called by the disk watchdog's thread, which shuts the socket down. The client will retry
        elsewhere, so what it has sent here should not be executed when the disk returns.
        """
        self.pipeline.quitting = True
        opened = self.opened_socket()
        return -1 if opened is None else int(opened.fileno())

    def _forget_input(self) -> None:
        self._parser.forget()
        self._intake.ahead.clear()

    def _release(self) -> None:
        """Release everything that only a connected client needs."""
        self._forget_input()
        if self.trace is not None:
            self.trace.end()
        self.service.clients.let_go(self)
        self.service.redirected_clients.forget(self.pipeline)
        self.pipeline.quit()
        self.pipeline.release()


# The service of a node whose clients are `ClientConnection` objects.
type ClientService = Service[ClientConnection]


def _address(name: object) -> str:
    """Format a socket address as `host:port`, with brackets for IPv6."""
    if not isinstance(name, tuple) or len(name) < 2:
        return "?:0"
    host, port = name[0], name[1]
    return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
