"""TCP connections between simulated processes, with the interface of asyncio's transports.

A process has `is_alive`, `frozen_for_ms`, and `run(callback)`. A frozen process gets its input once
it thaws. What a process has sent is lost if that process dies first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from tests.support.sim.world import World

_END, _RESET = "end", "reset"
# A process outside the simulation, such as a client.
OUTSIDE = SimpleNamespace(is_alive=True, frozen_for_ms=0.0, run=lambda callback: callback())


class SimSocket:
    """One end of a connection.

    Attributes:
        on_write: Called with all bytes that it takes.
        knows_of_end: Its protocol has been told that the peer sends no more.
        is_shared: Another process may take it over, so closing it tells the peer nothing yet.
        extra: The values of `get_extra_info`.
    """

    peer: SimSocket

    def __init__(self, world: World, process: Any, delay_ms: Callable[[], float]) -> None:
        self._world, self.process, self._delay_ms = world, process, delay_ms
        self.protocol: Any = None
        self.on_write: Callable[[bytes], None] = lambda _data: None
        self.extra: dict[str, object] = dict.fromkeys(("peername", "sockname"), ("127.0.0.1", 7001))
        self.closed = self.knows_of_end = self.is_shared = False
        self._is_reading = True
        self._input: deque[bytes | str] = deque()
        self._arrives_ms = 0.0

    @classmethod
    def pair(
        cls, world: World, one: Any, other: Any, delay_ms: Callable[[], float]
    ) -> tuple[SimSocket, SimSocket]:
        """Connect two processes, and return their ends."""
        near, far = cls(world, one, delay_ms), cls(world, other, delay_ms)
        near.peer, far.peer = far, near
        return near, far

    def attach(self, protocol: Any) -> None:
        """Give it to a protocol; call it in its process."""
        self.protocol, self._is_reading = protocol, True
        protocol.connection_made(self)
        if self._input:
            self._world.after(0, self._read)

    def pass_to(self, process: Any, protocol: Any) -> None:
        """Open a shared socket in another process, with the input that has arrived."""
        self.process, self.closed, self.is_shared = process, False, False
        self.attach(protocol)

    def drop(self) -> None:
        """End a shared socket that no process takes over."""
        self.is_shared, self.closed = False, True
        self._send(_END)

    def _send(self, what: bytes | str) -> None:
        now_ms, process, peer = self._world.now_ms, self.process, self.peer
        self._arrives_ms = max(now_ms + self._delay_ms(), self._arrives_ms + 0.001)

        def arrive() -> None:
            if process.is_alive or what is _RESET:
                peer._receive(what)

        self._world.after(self._arrives_ms - now_ms, arrive)

    def _receive(self, what: bytes | str) -> None:
        if self.closed and not self.is_shared:
            if isinstance(what, bytes) and self.process.is_alive:
                self._send(_RESET)
            return
        if what is _RESET:
            self._input.clear()
        self._input.append(what)
        self._read()

    def _read(self) -> None:
        process = self.process
        if process.frozen_for_ms:
            # In steps, because it may be thawed early.
            self._world.after(min(process.frozen_for_ms + 0.01, 200), self._read)
            return
        while self._input and process.is_alive and self.protocol and not self.closed:
            if not self._is_reading and self._input[0] is not _RESET:
                return
            process.run(self._read_once)

    def _read_once(self) -> None:
        what = self._input.popleft()
        if isinstance(what, bytes):
            while self._input and isinstance(self._input[0], bytes):
                what += self._input.popleft()
            self.protocol.data_received(what)
            return
        self.knows_of_end = True
        if what is _RESET:
            self.closed = True
            self.protocol.connection_lost(ConnectionResetError())
        elif not self.protocol.eof_received():
            self.close()

    def write(self, data: bytes) -> None:
        if data and not self.closed and self.process.is_alive:
            self.on_write(bytes(data))
            self._send(bytes(data))

    def writelines(self, parts: list[bytes]) -> None:
        self.write(b"".join(parts))

    def write_eof(self) -> None:
        self._send(_END)

    def close(self) -> None:
        self._close(_END)

    # Without unread input, the kernel ends the connection in order.
    abort = close

    def reset(self) -> None:
        """End it as a dying process or a firewall does."""
        self._close(_RESET)

    def _close(self, how: str) -> None:
        if not self.closed:
            self.closed = True
            if not self.is_shared:
                self._send(how)
            self._world.after(0, self._report_loss)

    def _report_loss(self) -> None:
        if self.process.frozen_for_ms:
            self._world.after(self.process.frozen_for_ms + 0.01, self._report_loss)
        elif self.process.is_alive and self.protocol:
            self.process.run(lambda: self.protocol.connection_lost(None))

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._world.after(0, self._read)

    def is_closing(self) -> bool:
        return self.closed

    def can_write_eof(self) -> bool:
        return True

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self.extra.get(name, default)

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int) -> None:
        """Do nothing, because the peer takes everything at once."""


class SortedSet(set):
    """Stands in for a set of objects, whose order would otherwise depend on their addresses."""

    def __init__(self, key: Callable[[Any], Any]) -> None:
        super().__init__()
        self._key = key

    def __iter__(self):
        return iter(sorted(super().__iter__(), key=self._key))
