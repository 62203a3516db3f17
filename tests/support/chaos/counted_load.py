"""A load generator that is far cheaper than the nodes it loads, and checks replies by counting.

Each connection repeats one pre-encoded *operation*, which increments a counter that no other
connection uses. Replies are counted, not parsed. The n-th acknowledgement must therefore carry the
number n, or an acknowledged write was lost or a refused one applied. In the end, the counter may
exceed the acknowledgements only by the operations whose outcome is unknown.
"""

from __future__ import annotations

import contextlib
import itertools
import selectors
import socket
import ssl
import struct
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from tests.support.cluster.wire import Wire, access_of, encode, split_address
from tests.support.cluster.writers import CounterHistory

_BLOCK_BYTES = 64 * 1024
_ROUND_S = 0.01
_RECONNECT_S = 0.1
_LONGEST_S = 0.25
_numbers = itertools.count()


@dataclass(frozen=True)
class Operation:
    """The requests that a connection repeats.

    Attributes:
        encode: Returns them, given the key of the connection's counter.
        replies: Reply lines that begin with `+`, `-` or `done`, per operation.
        done: First byte of the one line that acknowledges it; `:` is the counter's new value.
    """

    encode: Callable[[str], bytes]
    replies: int = 1
    done: bytes = b":"


INCR = Operation(lambda key: encode("INCR", key))


@dataclass
class Figures:
    """What happened in one phase; all counts are of operations.

    Attributes:
        offered: What was due; the part that was not `sent` was held back by full sockets.
        latencies_s: Samples of the time from the socket's accepting an operation to its reply.
        gap_s: Longest time without an acknowledgement.
    """

    seconds: float = 0.0
    offered: int = 0
    sent: int = 0
    done: int = 0
    gap_s: float = 0.0
    errors: Counter[str] = field(default_factory=Counter)
    latencies_s: list[float] = field(default_factory=list)

    @property
    def rate(self) -> float:
        return self.done / self.seconds

    def __str__(self) -> str:
        errors = ", ".join(f"{count:,} {kind}" for kind, count in self.errors.most_common())
        return f"{self.rate:,.0f}/s, {spread(self.latencies_s)}; errors: {errors or 'none'}"


def spread(times_s: Sequence[float]) -> str:
    """Describe some latencies."""
    if not times_s:
        return "no reply"
    ordered = sorted(times_s)
    return f"median {ordered[len(ordered) // 2] * 1000:,.0f} ms, max {ordered[-1] * 1000:,.0f} ms"


class _Connection:
    def __init__(self, address: str, operation: Operation) -> None:
        self.address = address
        self.operation = operation
        self.key = f"count:{next(_numbers)}"
        one = operation.encode(self.key)
        self.size = len(one)
        self.block = memoryview(one * (1 + _BLOCK_BYTES // len(one)))
        self.socket = socket.socket()
        # Otherwise the kernel would hide megabytes of backpressure.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BLOCK_BYTES)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.setblocking(False)
        # Set until the login is confirmed.
        self._access = access = access_of(address)
        self._login = access.login if access else b""
        self._refused_bytes = 0
        if access:
            self.socket = access.context.wrap_socket(
                self.socket,
                server_hostname=split_address(address)[0],
                do_handshake_on_connect=False,
            )
        self.socket.connect_ex(split_address(address))
        self.sent_bytes = self.replies = self.done = self.unknown = 0
        self.marks: deque[tuple[int, float]] = deque()
        self._rest = b"\n"

    @property
    def sent(self) -> int:
        return self.sent_bytes // self.size

    @property
    def answered(self) -> int:
        # A node that refuses a connection replies before it is asked.
        return min(self.sent, self.replies // self.operation.replies)

    def send_until(self, goal: int, figures: Figures, now_s: float) -> None:
        """Send operations until `goal` have been sent in all, or the socket is full."""
        if self._login:
            with contextlib.suppress(OSError):
                self._login = self._login[self.socket.send(self._login) :]
        if self._access:
            return
        before = self.sent
        while (missing := max(goal * self.size - self.sent_bytes, self._refused_bytes)) > 0:
            start = self.sent_bytes % self.size
            try:
                self.sent_bytes += self.socket.send(self.block[start : start + missing])
                self._refused_bytes = 0
            except ssl.SSLWantWriteError:
                # TLS requires the same bytes again.
                self._refused_bytes = missing
                break
            except OSError:
                break  # Full, or closed, which the next read reports.
        if self.sent > before:
            figures.sent += self.sent - before
            self.marks.append((self.sent, now_s))

    def receive(self) -> bytes | None:
        """Return replies to operations: None if there are none yet, and empty at the end."""
        try:
            data = self.socket.recv(1 << 18)
            if self._access is None:
                return data
            self._access.check_login(b"OK" if data == b"+OK\r\n" else data[1:].decode())
            self._access = None
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        except OSError:
            return b""
        return None

    def take(self, data: bytes, figures: Figures, now_s: float) -> None:
        """Count the replies that are now complete."""
        data = self._rest + data
        end = data.rfind(b"\n")
        lines, self._rest = data[:end], data[end:]
        mark = b"\n" + self.operation.done
        done, errors = lines.count(mark), lines.count(b"\n-")
        self.done += done
        figures.done += done
        self.replies += done + errors + lines.count(b"\n+")
        if done and mark == b"\n:":
            value = int(lines[lines.rfind(mark) + 2 :].partition(b"\r")[0])
            assert value == self.done, f"{self.key} is {value} after {self.done} acknowledgements"
        if errors:
            for line, count in Counter(lines.split(b"\n")).items():
                if line.startswith(b"-"):
                    kind = line[1:].decode().strip()
                    figures.errors["MOVED" if kind.startswith("MOVED") else kind] += count
                    self.unknown += count * kind.startswith("UNKNOWN")
        while self.marks and self.marks[0][0] <= self.answered:
            figures.latencies_s.append(now_s - self.marks.popleft()[1])


class CountedLoad:
    """Connections that repeat an operation; each is replaced when the node closes it."""

    def __init__(self, addresses: Sequence[str], operation: Operation, connections: int) -> None:
        self._operation = operation
        self._selector = selectors.DefaultSelector()
        self._all: list[_Connection] = []
        self._open: set[_Connection] = set()
        places = itertools.islice(itertools.cycle(addresses), connections)
        self._to_open = deque((0.0, address) for address in places)
        self._connections = connections

    def closed_loop(self, seconds: float, depth: int) -> Figures:
        """Keep `depth` operations in flight on each connection."""
        return self._run(seconds, depth=depth)

    def open_loop(self, seconds: float, rate: float) -> Figures:
        """Offer `rate` operations a second, whether or not they are answered."""
        figures = self._run(seconds, rate=rate)
        figures.offered = int(rate * figures.seconds)
        return figures

    @property
    def unanswered(self) -> int:
        """Operations on open connections that await their reply."""
        return sum(one.sent - one.answered for one in self._open)

    def _run(self, seconds: float, *, depth: int = 0, rate: float = 0.0) -> Figures:
        figures = Figures()
        begun_s = done_s = now_s = offer_s = time.monotonic()
        starts = {one: one.sent for one in self._open}
        while now_s < begun_s + seconds:
            while self._to_open and self._to_open[0][0] <= now_s:
                self._connect(self._to_open.popleft()[1])
            if now_s >= offer_s:
                due = int(rate * (now_s - begun_s) / self._connections)
                for one in self._open:
                    goal = starts.setdefault(one, -due) + due if rate else one.answered + depth
                    one.send_until(goal, figures, now_s)
                # Spend at most a tenth of the time here.
                spent_s = time.monotonic() - now_s
                offer_s = now_s + min(_LONGEST_S, max(_ROUND_S, 10 * spent_s))
            done = figures.done
            events = self._selector.select(_ROUND_S)
            now_s = time.monotonic()
            for key, _ in events:
                if self._read(key.data, figures, now_s) and depth:
                    key.data.send_until(key.data.answered + depth, figures, now_s)
            figures.gap_s = max(figures.gap_s, now_s - done_s)
            if figures.done > done:
                done_s = now_s
        figures.seconds = now_s - begun_s
        return figures

    def _connect(self, address: str) -> None:
        one = _Connection(address, self._operation)
        self._all.append(one)
        self._open.add(one)
        self._selector.register(one.socket, selectors.EVENT_READ, one)

    def _read(self, one: _Connection, figures: Figures, now_s: float) -> bool:
        data = one.receive()
        if data is None:
            return True
        if data:
            one.take(data, figures, now_s)
            return True
        figures.errors["connection closed"] += 1
        if one.marks:
            figures.latencies_s.append(now_s - one.marks[0][1])
        self._close(one)
        self._to_open.append((now_s + _RECONNECT_S, one.address))
        return False

    def _close(self, one: _Connection) -> None:
        self._open.remove(one)
        self._selector.unregister(one.socket)
        one.socket.close()

    def close(self) -> None:
        """Reset all connections, as clients do that have given up."""
        for one in list(self._open):
            self._close(one)
        self._selector.close()

    def check(self, leader: str) -> int:
        """Compare the counters with the replies; return the number of acknowledged writes."""
        if self._operation.done != b":":
            return 0
        with Wire(leader) as wire:
            values = wire.call("MGET", *(one.key for one in self._all))
        if not isinstance(values, list):
            raise ConnectionError(f"{leader} replied {values}")
        for one, value in zip(self._all, values, strict=True):
            unknown = one.unknown + one.sent - one.answered
            CounterHistory(one.key, one.done, unknown).check(int(value or 0))
        return sum(one.done for one in self._all)


def check_all(leader: Callable[[], str], loads: Sequence[CountedLoad], attempts: int = 5) -> int:
    """Check several loads, even if the leader changes; return their acknowledged writes."""
    try:
        address = leader()
        return sum(load.check(address) for load in loads)
    except OSError:
        if attempts == 1:
            raise
        return check_all(leader, loads, attempts - 1)
