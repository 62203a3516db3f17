"""The node's end of a gateway's trunk, whose streams become client connections.

The connection that has sent `RAFT GATEWAY TRUNK` stays in the registry. So whatever lists, closes
or abandons connections reaches the trunk too: closing it retires the trunk, and aborting it drops
the socket.

Invariant: a stream begins with the trunk's login, and only while a new connection with the same
password and certificate would be let in.

Runs only on the event loop thread.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, cast

from raftkv.errors import format_traceback
from raftkv.server.client_control import ManagedConnection
from raftkv.server.diagnostics.client_info import Buffers
from raftkv.server.net.connection import ClientConnection, ClientService
from raftkv.server.resume.term_answers import TermAnswers
from raftkv.transport.tls_chain import peer_expiry_s
from raftkv.transport.trunk import Stream, Trunk

# Streams get the ports up to this one, because systems choose higher ones for their sockets.
_PORT_MAX: Final = 32_767


class StreamConnection(ClientConnection):
    """A client connection whose transport is a stream."""

    __slots__ = ("_end", "_port", "_stream")

    def __init__(self, end: TrunkEnd, stream: Stream) -> None:
        super().__init__(end.service)
        self._end = end
        self._stream = stream
        self.carrier = carrier = end.connection
        self.settings.is_tls = carrier.settings.is_tls
        self.mailbox.measure_unread = self._unread_output_bytes
        self._port = end.ports.take()
        host = carrier.client_address.rpartition(":")[0].strip("[]")
        stream.extra["peername"] = (host, self._port)
        stream.extra["sockname"] = end.local_name

    def connection_lost(self, error: Exception | None) -> None:
        self._end.ports.give_back(self._port)
        super().connection_lost(error)

    @property
    def lane(self) -> object:
        """A user's replies wait neither for another user, nor for messages to many subscribers."""
        return self.settings.user, self.settings.is_subscribed

    def input_kept(self, size: int) -> None:
        self.service.clients.memory.note_input(self, size)

    def input_dropped(self, data: bytes) -> None:
        if self._link is not None:
            self._link.note_last_input(bytes(self._intake.waiting) + data)

    def _unread_output_bytes(self) -> int:
        """Return the output that waits for the client. `write` limits what waits for the trunk."""
        return 0 if self._stream.is_trunk_busy else self._stream.get_write_buffer_size()

    def held_bytes(self) -> int:
        return super().held_bytes() + self._stream.get_read_buffer_size()

    def buffers(self) -> Buffers:
        own = super().buffers()
        return own._replace(
            descriptor=self._end.descriptor,
            request_bytes=own.request_bytes + self._stream.get_read_buffer_size(),
        )


class StreamPorts:
    """Gives each stream of a node a source port of its own, for a client that has none."""

    def __init__(self) -> None:
        self._taken: set[int] = set()
        self._last = 0

    def take(self) -> int:
        highest = max(_PORT_MAX, 2 * len(self._taken))
        port = self._last % highest + 1
        while port in self._taken:
            port = port % highest + 1
        self._last = port
        self._taken.add(port)
        return port

    def give_back(self, port: int) -> None:
        self._taken.discard(port)


class Trunks:
    """The trunks of one node.

    Args:
        tls: Returns the SSL context for the next client, if the node has a TLS port.
    """

    def __init__(self, service: ClientService, tls: Callable[[], ssl.SSLContext] | None) -> None:
        self.service = service
        self.tls = tls
        self.ports = StreamPorts()
        self.ends: set[TrunkEnd] = set()

    def open(self, connection: ManagedConnection) -> None:
        """Make a connection a trunk, after the reply to its current request."""
        # The gateway's frames may follow that reply at once.
        connection.set_paused(True)
        self.service.flush_queue.call_soon(partial(self._take_over, connection))

    def _take_over(self, managed: ManagedConnection) -> None:
        connection = cast(ClientConnection, managed)
        connection.pipeline.flush()
        connection.set_paused(False)
        if (transport := connection.release_transport()) is None:
            connection.abort()
        else:
            self.ends.add(TrunkEnd(self, connection, transport))

    def second_passed(self) -> None:
        """Retire trunks early, so that their gateways replace them before a client has to wait."""
        for end in list(self.ends):
            end.check_credentials()


class TrunkEnd:
    """One trunk; implements `TrunkOwner`."""

    def __init__(
        self, trunks: Trunks, connection: ClientConnection, transport: asyncio.Transport
    ) -> None:
        self.service = trunks.service
        self.ports = trunks.ports
        self.connection = connection
        self.local_name = transport.get_extra_info("sockname")
        opened = transport.get_extra_info("socket")
        self.descriptor: int = -1 if opened is None else opened.fileno()
        self._trunks = trunks
        self._flush_queue = self.service.flush_queue
        self._verified_by = transport.get_extra_info("sslcontext")
        self._expiry_s = peer_expiry_s(transport)
        trunk = Trunk(transport, self, is_gateway=False)
        self._trunk: Trunk | None = trunk
        self._answers: TermAnswers | None = TermAnswers(
            self.service.replica.reads, trunk.send_message
        )
        connection.use_transport(cast(asyncio.Transport, _TrunkTransport(trunk)))

    def check_credentials(self) -> bool:
        """Return whether the trunk may open streams; retire it if its credentials are invalid."""
        trunk = self._trunk
        if trunk is None or trunk.is_retired:
            return False
        if reason := self._why_refused():
            self._log("trunk_retired", reason=reason)
            trunk.retire()
        return not reason

    def _why_refused(self) -> str:
        service, tls, expiry_s = self.service, self._trunks.tls, self._expiry_s
        if not service.accounts.would_admit_again(self.connection.settings):
            return "its login is no longer valid"
        if expiry_s is not None and service.context.clock.wall_ms() > 1000 * expiry_s:
            return "its certificate has expired"
        if self._verified_by is not None and tls is not None and tls() is not self._verified_by:
            return "this node's certificates have changed"
        return ""

    def accept(self, stream: Stream) -> None:
        if self.check_credentials():
            stream.attach(StreamConnection(self, stream))
        else:
            stream.abort()

    def call_soon(self, callback: Callable[[], None]) -> object:
        return self._flush_queue.call_soon(callback)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> object:
        return self._flush_queue.call_later(delay_s, callback)

    def flush_soon(self, flush: Callable[[], None]) -> None:
        self._flush_queue.after_replies(flush)

    def trunk_was_read(self) -> None:
        usage = self.connection.usage
        usage.active_second = self.service.clients.seconds
        usage.trunk_reads += 1

    def message_received(self, body: bytes) -> None:
        if self._answers is not None:
            self._answers.question_received(body)

    def trunk_failed(self, problem: str) -> None:
        self.service.statistics.protocol_errors += 1
        self._log("trunk_failed", reason=problem)

    def stream_failed(self, error: Exception) -> None:
        client, traceback = self.connection.client_address, format_traceback(error)
        observer = self.service.context.observer
        observer.event("connection_failed", client=client, error=repr(error), traceback=traceback)

    def trunk_lost(self) -> None:
        self._trunk = self._answers = None  # They refer to this object.
        self._trunks.ends.discard(self)
        self.connection.connection_lost(None)

    def _log(self, event: str, *, reason: str) -> None:
        gateway = self.connection.client_address
        self.service.context.observer.event(event, gateway=gateway, reason=reason)


class _TrunkTransport:
    """What the connection of a trunk has for a transport: it can only end the trunk."""

    def __init__(self, trunk: Trunk) -> None:
        self._trunk = trunk

    def get_extra_info(self, name: str) -> Any:
        return self._trunk.transport.get_extra_info(name)

    def is_closing(self) -> bool:
        return self._trunk.is_retired

    def close(self) -> None:
        self._trunk.retire()

    def abort(self) -> None:
        self._trunk.abort()

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, _data: bytes) -> None:
        """Drop a reply, which would break the trunk's frames."""

    def writelines(self, _parts: Iterable[bytes]) -> None:
        """Drop replies, as `write` does."""

    def pause_reading(self) -> None:
        """Do nothing, because a trunk is always read."""

    def resume_reading(self) -> None:
        """Do nothing, as `pause_reading` does."""
