"""Copies bytes between a client and its node. Only the switch of a move looks at them.

Invariants: a client is joined to at most one node, so no byte is sent twice. One side is read only
while the other accepts data, so a connection buffers at most one read in each direction beyond the
transport's high-water mark.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final, cast

from raftkv.gateway.parting import part
from raftkv.transport.keepalive import keep_alive
from raftkv.transport.output_stall import close_or_reset
from raftkv.types.move_routes import POPS
from raftkv.types.protected_mode import is_from_other_machine

_LAST_REPLIES_S: Final = 0.5
_POP_BYTES: Final = 4096
_NOTHING_POPPED: Final = (b"*-1\r\n", b"_\r\n")


class _End(asyncio.Protocol):
    """One of the two sockets of a relayed connection."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._other: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        with contextlib.suppress(OSError):
            keep_alive(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        other = self._other
        if other is not None and not other.is_closing():
            other.write(data)

    def pause_writing(self) -> None:
        if self._other is not None and not self._other.is_closing():
            self._other.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None and not self._other.is_closing():
            self._other.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        if self._other is not None:
            close_or_reset(self._other, asyncio.get_running_loop().call_later)


class NodeEnd(_End):
    """The node side of a relayed connection; with `joins`, paired with the client at once."""

    def __init__(self, client: ClientEnd, *, joins: bool = True) -> None:
        super().__init__()
        self._client = client
        self._joins = joins

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._joins:
            self.join()

    def data_received(self, data: bytes) -> None:
        client = self._client
        if client.ends_at_pop and data in _NOTHING_POPPED and _is_one_pop(client.last_request):
            # The mover has ended the wait, which a client without a timeout does not expect.
            client.part_from_node()
        else:
            super().data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        if self._other is not None and self._client.is_moving and not self._client.has_ended:
            part(self._other)
        else:
            super().connection_lost(error)

    def join(self) -> None:
        if not self.transport.is_closing():
            self._other = self._client.transport
            self._client.join(self.transport)

    def close_unless_joined(self) -> None:
        if self._other is None:
            self.transport.abort()


class ClientEnd(_End):
    """The client side of a relayed connection; it waits until `join` assigns a node.

    Args:
        on_open: Called when the client has connected.
        on_close: Called when its connection has closed.

    Attributes:
        is_outside: The client is on another machine.
        ends_at_pop: It is closed when it waits for a job; see `move_routes.DRAIN_S`.
        is_moving: A move may close its connection.
        has_ended: It has ended its input.
        last_request: The bytes that it has sent last, if they were few.
    """

    def __init__(
        self, on_open: Callable[[ClientEnd], None], on_close: Callable[[ClientEnd], None]
    ) -> None:
        super().__init__()
        self._on_open = on_open
        self._on_close = on_close
        self._held = self.last_request = b""
        self.is_outside = self.ends_at_pop = self._is_parting = False
        self.is_moving = self.has_ended = False

    @property
    def is_waiting(self) -> bool:
        """Whether the client is still connected and has not been assigned a node."""
        return self._other is None and not self.transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.is_outside = is_from_other_machine(
            transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        )
        self._on_open(self)

    def data_received(self, data: bytes) -> None:
        other = self._other
        self.last_request = data if len(data) < _POP_BYTES else b""
        if other is None:
            self._held += data
            self.transport.pause_reading()
        elif self.ends_at_pop and _is_one_pop(data):
            self.part_from_node()
        elif not (other.is_closing() or self._is_parting):
            other.write(data)

    def eof_received(self) -> bool:
        """Forward the client's EOF to the node, and stay open for the outstanding replies."""
        self.has_ended = True
        if self._other is None:
            return False  # It has sent nothing: reading pauses after the first bytes.
        if not self._other.can_write_eof():
            return False
        if not self._other.is_closing():
            self._other.write_eof()
        return self.transport.can_write_eof()

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._on_close(self)

    def join(self, node: asyncio.Transport) -> None:
        """Start relaying to `node`."""
        if not self.is_waiting:
            node.abort()
            return
        self._other = node
        held, self._held = self._held, b""
        if held:
            self.transport.resume_reading()
            node.write(held)

    def pass_to(self, protocol: asyncio.Protocol) -> None:
        """Let another protocol serve the client, which has not been joined to a node."""
        self.transport.set_protocol(protocol)
        self.transport.resume_reading()
        protocol.connection_made(self.transport)
        if self._held and not self.transport.is_closing():
            protocol.data_received(self._held)

    def part_from_node(self) -> None:
        """Forward no more requests, and close after the replies that are on their way."""
        if not self._is_parting and (node := self._other) is not None:
            self._is_parting = self.is_moving = True
            asyncio.get_running_loop().call_later(_LAST_REPLIES_S, node.abort)

    def refuse(self, error: bytes) -> None:
        """Send an error, which may be empty, and close."""
        if self.is_waiting:
            self.transport.write(error)
            self.transport.close()

    def abort(self) -> None:
        """Close both sockets and discard their unsent data."""
        self.transport.abort()
        if self._other is not None:
            self._other.abort()


def _is_one_pop(data: bytes) -> bool:
    lines = data.split(b"\r\n")
    return (
        len(lines) > 2 and lines[0] == b"*%d" % (len(lines) // 2 - 1) and lines[2].upper() in POPS
    )
