"""One client's socket: bytes in, requests to the stream, replies out.

`ClientConnection` is an asyncio protocol, and the only part that knows a socket. It lets
its parser make requests of everything a read brought, hands them to its stream, and writes
the replies of a turn with one call. Reading stops while requests wait, while the client does
not take its replies, and while the replica has enough to do. Large replies are handed to
the socket in pieces, as the client takes them; one that takes nothing while more
than the limit waits is cut off.

It is also what the handlers of the server's own commands get, because it holds the other
parts of one client: `session` what it has set, `transaction` what it has queued, `mailbox`
what it listens to, `stream` its requests and replies.

A half-closed connection (`printf ... | nc`) is answered before it is closed,
but requests held for a leader are dropped with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Sequence
from typing import TypeAlias, cast

from raftkv.kv.catalog.databases import MARK
from raftkv.resp.encoder import encode_error
from raftkv.resp.parser import TLS_PROBLEM, Request, RequestParser
from raftkv.server.auth.rate_limiter import Quota
from raftkv.server.clients.multi import Transaction
from raftkv.server.clients.request_hooks import Place, Stage, StagedParser, with_stage
from raftkv.server.clients.select_db import SEAM_BYTES, SelectedDatabase, may_hold_prefix
from raftkv.server.clients.session import Session
from raftkv.server.diagnostics.client_info import Buffers
from raftkv.server.diagnostics.traces import Trace
from raftkv.server.pipeline.dispatch import SHUTTING_DOWN_REPLY
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.service import Service

CLIENTS_MAX_REPLY = encode_error("ERR max number of clients reached")
_EVICTED = "ERR client evicted: client buffers exceed {}; the incomplete request was not executed"

# While requests are held or wait for a key, reading goes on so that a closed connection is
# noticed, but only for this much more input.
_HELD_BYTES_MAX = 256 * 1024
# Of the first word of a request, for CLIENT LIST.
_SHOWN_BYTES = 64
# From here on a read counts for what a pass of the loop takes in.
LARGE_READ_BYTES = 16 * 1024
# From here on the replica is told that a large request is coming.
_LARGE_REQUEST_BYTES = 512 * 1024
# What a client may leave unread before its requests are no longer read.
_HIGH_WATER_BYTES = 64 * 1024
# How long a client may take nothing while more than the limit waits for it.
STALLED_MS = 5000
_CHECK_INTERVAL_MS = 1000
# Above this, parts are handed over one by one instead of being joined.
_JOINED_BYTES_MAX = 128 * 1024
# More parts than this are joined in groups: uvloop drops a connection that is given millions.
_PARTS_MAX = 4096
# Input without either byte starts no reserved name; single bytes are the fastest to search for.
_MARK_START = MARK[0]
_BACKSLASH = ord("\\")


def _keep_alive(opened: socket.socket, idle_seconds: int) -> None:
    """Have the operating system look for clients whose machine is gone, as Redis does.

    It probes after so many silent seconds, and gives up after three further thirds of them.
    0: never. Without the options it probes when it likes, on Linux after two hours.
    """
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(idle_seconds))
    values = {
        "TCP_KEEPIDLE": idle_seconds,
        "TCP_KEEPALIVE": idle_seconds,  # its name on macOS
        "TCP_KEEPINTVL": max(1, idle_seconds // 3),
        "TCP_KEEPCNT": 3,
    }
    for name, value in values.items():
        if idle_seconds and (option := getattr(socket, name, None)) is not None:
            # A client that is gone already makes some systems refuse the options.
            with contextlib.suppress(OSError):
                opened.setsockopt(socket.IPPROTO_TCP, option, value)


class ClientConnection(asyncio.Protocol):
    """The protocol object of one accepted socket; implements `client.Client`.

    Attributes:
        service: What the clients of this node share.
        session: What this one has set.
        transaction: What it has queued and watches.
        stream: Its requests and their replies.
        mailbox: What it listens to.
        number: CLIENT ID.
        client_address: `host:port` of the client.
        local_address: `host:port` of this side.
        opened_second: Clock second of the connection's start.
        active_second: Clock second of the last input.
        last_word: First word of the newest request.
        bytes_received: Since it connected, as are `bytes_sent` and `request_count`.
        writable: The client takes its replies.
        resting: It is read again in the next pass of the loop only.
        is_paused: It is read again when a pause is over.
        quotas: What it counts for; none where its user and address have no limits.
        trace: Of the request that it has asked to follow, if any.
        certificate_name: Common name in the certificate that the client has shown, if any.
    """

    certificate_name = ""

    __slots__ = (
        "_held_bytes",
        "_is_delayed",
        "_output_max",
        "_parser",
        "_reading",
        "_seam",
        "_stalled_bytes",
        "_stalled_checks",
        "_transport",
        "_unchecked_max",
        "active_second",
        "bytes_received",
        "bytes_sent",
        "client_address",
        "is_paused",
        "last_word",
        "local_address",
        "mailbox",
        "number",
        "opened_second",
        "quotas",
        "request_count",
        "resting",
        "service",
        "session",
        "stream",
        "trace",
        "transaction",
        "writable",
    )

    def __init__(self, service: ClientService) -> None:
        """Wait for `connection_made`."""
        self.service = service
        config = service.config
        limits = config.limits
        self.session = Session(config)
        self.transaction = Transaction(limits, service.allowance)
        self.stream = service.open_stream(self, self.session, self.transaction)
        self.mailbox = Mailbox(service.senders, self.stream)
        self._parser: RequestParser | StagedParser = RequestParser(
            request_bytes_max=limits.request_bytes_max,
            request_arguments_max=limits.request_arguments_max,
        )
        self._output_max = limits.output_buffer_bytes_max
        # While the transport has not paused us, it holds less than its high water
        # mark; so much more needs no look at its buffer.
        self._unchecked_max = self._output_max - _HIGH_WATER_BYTES
        self._transport: asyncio.Transport | None = None
        self._seam = b""  # the end of the last input that was searched
        self._reading = True
        self.writable = True
        self.resting = self.is_paused = self._is_delayed = False
        self.quotas: tuple[Quota, ...] = ()
        self._stalled_checks = 0
        self._stalled_bytes = 0
        self._held_bytes = 0
        self.trace: Trace | None = None
        self.bytes_received = self.bytes_sent = self.request_count = 0
        self.number = 0
        self.client_address = self.local_address = ""
        self.opened_second = self.active_second = service.clients.seconds
        self.last_word = b"NULL"

    # ------------------------------------------------------------ socket events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register, or turn the client away."""
        clients = self.service.clients
        draining = self.service.situation.draining
        self._transport = cast(asyncio.Transport, transport)
        if clients.is_full or draining:
            clients.refuse(draining=draining)
            self._transport.write(SHUTTING_DOWN_REPLY if draining else CLIENTS_MAX_REPLY)
            self._transport.close()
            self._transport = None
            return
        clients.add(self)
        self.client_address = _address(transport.get_extra_info("peername"))
        self.local_address = _address(transport.get_extra_info("sockname"))
        if (opened := transport.get_extra_info("socket")) is not None:
            _keep_alive(opened, clients.keepalive_seconds)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        self.service.connected(self)
        # Later: uvloop begins to read when this returns, whether it was told to pause or not.
        is_welcome = self.service.replica.accepting
        if not is_welcome and self.service.agenda.call_soon(self.update_reading) is None:
            self.update_reading()

    def connection_lost(self, error: Exception | None) -> None:
        """Drop what was not carried out; answers that still come go nowhere."""
        self._transport = None
        self._let_go()
        if self.quotas:
            self.service.quotas.forget(self)
        self.mailbox.clear()
        self.transaction.discard()
        if isinstance(self._parser, StagedParser):
            self.service.disconnected(self)
            for place in Place:
                self.set_stage(place, None)
        self.service.clients.forget(self)
        self.stream.part()

    def data_received(self, data: bytes) -> None:
        """Carry out every request that is now whole."""
        clients = self.service.clients
        stream = self.stream
        trace = self.trace
        if trace is not None:
            trace.received()
        size = len(data)
        self.service.statistics.bytes_received += size
        self.bytes_received += size
        if size >= LARGE_READ_BYTES:
            clients.note_large_read(self, size)
            if self._parser.held_bytes >= _LARGE_REQUEST_BYTES:
                self.service.replica.expect_large()
        self.active_second = clients.seconds
        if stream.is_stopped and stream.waits_long:
            self._held_bytes += size
        try:
            if _MARK_START in data or _BACKSLASH in data or self._parser.carried:
                self._look_for_prefix(data)
            requests = self._parser.parse(data)
            if self.quotas:
                requests = self.service.quotas.admit(self, requests, size)
            if requests:
                # What is no command may be long.
                self.last_word = requests[-1][0][:_SHOWN_BYTES]
                self.request_count += len(requests)
                (trace or stream).take(requests)
            if stream.replies.ready or stream.dirty:
                stream.flush()
        except Exception as error:
            stream.break_off(error)
            return
        if stream.is_stopped and stream.waits_long:
            clients.memory.holders.add(self)
            self.update_reading()
        if self._parser.carried:
            self._keep_rest()

    def _look_for_prefix(self, data: bytes) -> None:
        """Begin to check key names once the input could hold a reserved one."""
        if self.session.selected is not None:
            return
        seam = self._seam if self._parser.carried else b""
        if may_hold_prefix(data) or (seam and may_hold_prefix(seam + data[:SEAM_BYTES])):
            backlog = self.stream.backlog
            # A SELECT may be waiting there.
            backlog[:] = self.translate_keys().rename(backlog)
        self._seam = (seam + data[-SEAM_BYTES:])[-SEAM_BYTES:]

    def take(self, requests: list[Request]) -> None:
        """Carry out requests that were read earlier, and held back."""
        stream = self.stream
        try:
            if isinstance(self._parser, StagedParser):
                requests = self._parser.pass_on(requests)
            if self.quotas:
                requests = self.service.quotas.admit(self, requests, 0)
            self.request_count += len(requests)
            (self.trace or stream).take(requests)
            stream.flush()
        except Exception as error:
            stream.break_off(error)

    def _keep_rest(self) -> None:
        """A request did not end with what was read, or nothing more will."""
        if self._parser.error is None:
            self.service.clients.memory.holders.add(self)
        elif not self.stream.ending:
            self.service.statistics.protocol_errors += 1
            if self._parser.error.endswith(TLS_PROBLEM):
                self.service.observer.event("tls_on_plain_port", client=self.client_address)
            self.stream.farewell = encode_error(f"ERR {self._parser.error}")
            self.stream.finish()

    def eof_received(self) -> bool:
        """Answer what was read, then close; what is held or waits for a key is dropped."""
        stream = self.stream
        stream.ending = True
        if stream.waits_long:
            stream.quit()
            stream.release()
        if stream.is_idle:
            if self.quotas:
                # Its place is free for whoever comes next.
                self.service.quotas.forget(self)
            # In its turn: when a thousand leave at once, all others wait for each of them.
            self.service.clients.close_soon(self)
        else:
            stream.flush()
        return True

    def pause_writing(self) -> None:
        """The client does not take its replies: read no more of its requests."""
        self.writable = False
        self._stalled_checks = 0
        self._stalled_bytes = 0
        self.service.clients.stalled.add(self)
        self.service.clients.memory.holders.add(self)
        self.update_reading()

    def resume_writing(self) -> None:
        """The client took its replies."""
        stream = self.stream
        self.writable = True
        self.service.clients.stalled.discard(self)
        self.update_reading()
        if not stream.replies.holds_messages:
            self.mailbox.taken()
        self.mailbox.resume()
        if stream.replies.queue or (stream.is_stopped and not stream.is_held):
            stream.flush()

    def check_taking(self) -> None:
        """Cut off a client that takes nothing while more than the limit waits for it."""
        transport = self._transport
        if transport is None:
            return
        buffered = transport.get_write_buffer_size()
        # Checks are counted, not time: during a long command nothing is sent to any client.
        self._stalled_checks = 1 if buffered < self._stalled_bytes else self._stalled_checks + 1
        self._stalled_bytes = buffered
        if self._stalled_checks * _CHECK_INTERVAL_MS > STALLED_MS:
            waiting = self.stream.replies.finished_bytes()
            if self.mailbox.is_too_slow or buffered + waiting > self._output_max:
                self._cut_off()

    # ------------------------------------------------------------ flow

    def update_reading(self) -> None:
        """Read from the socket exactly while more input is welcome."""
        stream = self.stream
        waits_long = stream.waits_long
        wanted = (
            self.writable
            and not self.resting
            and not self.is_paused
            and not self._is_delayed
            and not stream.ending
            and self.service.replica.accepting
            and (not stream.is_stopped or (waits_long and self._held_bytes <= _HELD_BYTES_MAX))
        )
        if not waits_long:
            self._held_bytes = 0
        transport = self._transport
        if wanted != self._reading and transport is not None and not transport.is_closing():
            self._reading = wanted
            if wanted:
                transport.resume_reading()
            else:
                transport.pause_reading()

    def intake_changed(self) -> None:
        """Look whether the stream takes more; one that waits for a key holds memory."""
        if self.stream.blocked is not None:
            self.service.clients.memory.holders.add(self)
        self.update_reading()

    def set_stage(self, place: Place, stage: Stage | None) -> None:
        """Let something see requests before they are carried out, or no longer."""
        self._parser = with_stage(self._parser, place, stage)

    def set_paused(self, paused: bool) -> None:
        """Read no more requests, or go on."""
        self.is_paused = paused
        self.update_reading()

    def set_delayed(self, delayed: bool) -> None:
        """Do the same for the sake of a rate."""
        self._is_delayed = delayed
        self.update_reading()

    @property
    def _is_told(self) -> bool:
        """Whether messages may come."""
        return self.session.is_subscribed or self in self.service.monitors

    @property
    def is_unused(self) -> bool:
        """Whether nothing waits for an answer, and no message may come."""
        return self.stream.is_idle and not self._is_told

    def send_away(self) -> None:
        """This node does not lead: close a redirected client once it is answered.

        Messages reach a subscriber through any node, and would be lost while it connects.
        """
        session = self.session
        if not session.proxied and not session.readonly and not self._is_told:
            self.stream.finish()

    # ------------------------------------------------------------ output

    @property
    def origin(self) -> str:
        """Address of the client, for the log."""
        return self.client_address

    def describe(self) -> bytes:
        """Return the line of CLIENT LIST, without its end."""
        return self.service.client_services.describe(self).rstrip()

    def send(self, parts: Sequence[bytes]) -> None:
        """Write replies, unless the client has left too many unread."""
        transport = self._transport
        if transport is None:
            return
        if len(parts) == 1:
            data = parts[0]
            size = len(data)
        else:
            size = sum(map(len, parts))
            data = b"".join(parts) if size <= _JOINED_BYTES_MAX else b""
        self.service.statistics.bytes_sent += size
        self.bytes_sent += size
        if self.quotas:
            self.service.quotas.sent(self, size)
        if (
            size > self._unchecked_max or not self.writable
        ) and transport.get_write_buffer_size() + size > self._output_max:
            self._cut_off()
        elif data:
            transport.write(data)
        elif len(parts) <= _PARTS_MAX:
            transport.writelines(parts)
        else:
            starts = range(0, len(parts), _PARTS_MAX)
            transport.writelines([b"".join(parts[at : at + _PARTS_MAX]) for at in starts])
        if self.trace is not None:
            self.trace.sent()

    def messages_taken(self) -> None:
        """Let the mailbox begin to count anew."""
        self.mailbox.taken()

    def select(self, database: int) -> None:
        """Let the keys of the requests from now on be those of a database."""
        session = self.session
        session.database = database
        if database:
            self.translate_keys()

    def translate_keys(self) -> SelectedDatabase:
        """Translate the key names of all requests that are read from now on."""
        session = self.session
        if session.selected is None:
            session.selected = SelectedDatabase(session.database)
            self.set_stage(Place.DATABASE, session.selected.rename)
        return session.selected

    def rename(self, name: bytes) -> None:
        """Take a name, which may be as long as a request."""
        self.session.name = name
        self.service.clients.memory.holders.add(self)

    def buffers(self) -> Buffers:
        """Say what CLIENT LIST shows of the socket."""
        transport = self._transport
        opened = None if transport is None else transport.get_extra_info("socket")
        unsent = 0 if transport is None else transport.get_write_buffer_size()
        return Buffers(
            -1 if opened is None else opened.fileno(),
            self._parser.held_bytes,
            self.stream.replies.waiting_bytes,
            unsent,
            is_read=self._reading,
        )

    @property
    def is_busy(self) -> bool:
        """Whether it takes its replies, and has sent something in the last second."""
        return self.writable and self.active_second + 1 >= self.service.clients.seconds

    def held_bytes(self) -> int:
        """What this client holds: a request that is not complete, others, and replies."""
        transport = self._transport
        if transport is None:
            return 0
        session, stream = self.session, self.stream
        held = self._parser.held_bytes + self._held_bytes + stream.replies.waiting_bytes
        held += len(session.name) + len(session.library_name) + len(session.library_version)
        if stream.blocked is not None:
            held += stream.blocked.size
        return held + transport.get_write_buffer_size()

    # ------------------------------------------------------------ the end

    def evict(self) -> None:
        """Disconnect because clients hold too much together."""
        self.evict_for("limits.maxmemory_clients")

    def evict_for(self, limit: str) -> None:
        """Disconnect because more than a limit is held, with a word if it can be heard."""
        transport = self._transport
        if transport is not None and self.writable and self.stream.is_idle:
            transport.write(encode_error(_EVICTED.format(limit)))
            self.stream.ending = True
            self.update_reading()
            self._parser.forget()
            transport.close()
        else:
            self.abort()

    def _cut_off(self) -> None:
        self.service.statistics.connections_closed_slow += 1
        self.service.observer.event("client_too_slow", client=self.client_address)
        self.abort()

    def all_answered(self) -> None:
        """Close after the last reply."""
        self.close()

    def fail(self) -> None:
        """Cut the client off because of a defect."""
        self.abort()

    def close(self) -> None:
        """Close the socket once everything is written."""
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        """Close the socket at once."""
        self.writable = False
        self._let_go()
        if self._transport is not None:
            self._transport.abort()

    def _let_go(self) -> None:
        """Keep nothing that only a client needs which is still there."""
        self._parser.forget()
        if self.trace is not None:
            self.trace.end()
        self.service.clients.let_go(self)
        self.service.parting.forget(self.stream)
        self.stream.quit()
        self.stream.release()


# The front-end of a node, whose clients are such connections.
ClientService: TypeAlias = Service[ClientConnection]


def _address(name: object) -> str:
    """Show a socket's name as `host:port`, IPv6 in brackets."""
    if not isinstance(name, tuple) or len(name) < 2:
        return "?:0"
    host, port = name[0], name[1]
    return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
