"""Admission control: bounds the work that all clients together have in flight on this node.

Without it, a node that is offered more than it can do would parse everything that its sockets hold.
Memory, latency and the length of a pass of the event loop would grow with the number of clients.

Above the limits, a client's input waits unparsed, and its socket is not read, so TCP slows it down.
Waiting clients take turns. Nothing is rejected. A short request from a client that awaits no reply
never comes here, so that operators, probes and light clients are served during an overload. Longer
single requests have an allowance of their own, because pipelines of scripts may hold theirs long.

Work is measured in *units*: one for each request, or `SCRIPT_UNITS` for a script, and one for each
`UNIT_BYTES` of input. Input that is not parsed yet counts like the client's earlier input.

Runs only on the event loop thread. Design: docs/adr/0069-overload-and-hanging-disks.md.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, Protocol

from raftkv.server.clients.flush_queue import FlushQueue
from raftkv.server.clients.usage import ClientUsage

UNIT_BYTES: Final = 256
SCRIPT_UNITS: Final = 8
# Shorter input is executed at once, unless its client awaits replies.
THROTTLED_BYTES_MIN: Final = 512
# Limit: units admitted per pass of the event loop. One full batch, by either measure.
PASS_UNITS_MAX: Final = 4096
# Limit: units that await their replies. Enough to keep every stage of replication busy.
IN_FLIGHT_UNITS_MAX: Final = 4 * PASS_UNITS_MAX
# No client counts for more, so that a few slow ones cannot hold up the others.
CLIENT_UNITS_MAX: Final = IN_FLIGHT_UNITS_MAX // 8
# Nor does it count for longer, unless it awaits writes: it may have asked for a snapshot.
COUNTED_TICKS_MAX: Final = 100
# Limit: units of single requests in flight, up to which more of them go before the pipelines.
_SINGLE_UNITS_MAX: Final = PASS_UNITS_MAX
# A few requests, such as a short transaction, count as a single one.
SINGLE_REQUESTS_MAX: Final = 8
# The waiting clients share this many units in one round of turns, within the bounds below.
_ROUND_UNITS: Final = 65_536
_TURN_UNITS_MIN: Final = 64
_TURN_UNITS_MAX: Final = 1024


class ThrottledClient(Protocol):
    """The connection interface that the throttle needs."""

    usage: ClientUsage

    @property
    def awaits_writes(self) -> bool:
        """Whether it has requests in the log or on their way there, even if it has disconnected."""
        ...

    @property
    def requests_in_flight(self) -> int:
        """Number of its parsed requests that wait for this node's or the leader's work."""
        ...

    @property
    def has_single_request(self) -> bool:
        """Whether it awaits no reply, and its waiting input seems to be no pipeline."""
        ...

    def take_waiting_input(self, bytes_max: int) -> int:
        """Execute some of its waiting input, if it can; return the number of bytes."""
        ...


class Throttle:
    """Decides whose input is executed now, and gives the other clients their turns.

    Attributes:
        waiting: The clients whose input waits for a turn, in order.
    """

    def __init__(self, flush_queue: FlushQueue) -> None:
        self.waiting: OrderedDict[ThrottledClient, None] = OrderedDict()
        self._singles: OrderedDict[ThrottledClient, None] = OrderedDict()  # a part of `waiting`
        self._flush_queue = flush_queue
        # Clients that may have requests in flight, with the tick of their last input.
        self._active: dict[ThrottledClient, int] = {}
        self._ticks = 0
        self._room = PASS_UNITS_MAX
        self._is_scheduled = False

    def admits(self, client: ThrottledClient, size: int) -> bool:
        """Return whether `size` bytes from a client may be executed now, and count them if so."""
        if self.waiting or self._room <= 0:
            return False
        self._count(client, size)
        # A light load is far from the limits, and need not pay for a callback in each pass.
        if self._room < PASS_UNITS_MAX // 2:
            self._schedule()
        return True

    def enqueue(self, client: ThrottledClient) -> None:
        """Give a client a turn after those that already wait."""
        if client not in self.waiting and client.has_single_request:
            self._singles[client] = None
        self.waiting[client] = None
        self._schedule()

    def forget(self, client: ThrottledClient) -> None:
        """Drop a closed connection's turn. Its writes in flight still count."""
        self.waiting.pop(client, None)
        self._singles.pop(client, None)

    def _schedule(self) -> None:
        """Schedule `give_turns` for the next pass of the event loop."""
        if not self._is_scheduled:
            self._is_scheduled = self._flush_queue.call_soon(self.give_turns) is not None

    def tick(self) -> None:
        """Count a tick of the server's timer, and do what the event loop has not done."""
        self._ticks += 1
        if not self._is_scheduled:
            self.give_turns()

    def give_turns(self) -> None:
        """Begin a new pass: execute waiting input as far as the limits allow."""
        self._is_scheduled = False
        waiting = self.waiting
        total, single = self._count_in_flight()
        self._room = min(PASS_UNITS_MAX, IN_FLIGHT_UNITS_MAX - total)
        # Half of a pass is left for the pipelines. One may pass for a single request, so the total
        # is bounded here too.
        floor = self._room - min(PASS_UNITS_MAX // 2, _SINGLE_UNITS_MAX - single)
        while self._singles and self._room > floor and total < 2 * IN_FLIGHT_UNITS_MAX:
            self._give_turn(next(iter(self._singles)))
        while waiting and self._room > 0:
            self._give_turn(next(iter(waiting)))
        if waiting:
            # Replies make room.
            self._flush_queue.after_flush = self._schedule

    def _give_turn(self, client: ThrottledClient) -> None:
        units = max(_TURN_UNITS_MIN, min(_TURN_UNITS_MAX, _ROUND_UNITS // len(self.waiting)))
        self.forget(client)
        size = client.take_waiting_input(int(units / _units_per_byte(client)))
        if size:
            self._count(client, size)
            self._schedule()

    def _count(self, client: ThrottledClient, size: int) -> None:
        self._room -= 1 + int(size * _units_per_byte(client))
        self._active[client] = self._ticks

    def _count_in_flight(self) -> tuple[int, int]:
        """Return all units in flight and those of single requests; forget clients without any."""
        total = single = 0
        oldest = self._ticks - COUNTED_TICKS_MAX
        for client, tick in list(self._active.items()):
            requests = client.requests_in_flight
            if requests and (tick >= oldest or client.awaits_writes):
                units = int(requests * client.usage.request_bytes * _units_per_byte(client))
                units = min(units, CLIENT_UNITS_MAX)
                total += units
                single += units if requests <= SINGLE_REQUESTS_MAX else 0
            else:
                del self._active[client]
        return total, single


def _units_per_byte(client: ThrottledClient) -> float:
    usage = client.usage
    return (SCRIPT_UNITS if usage.runs_scripts else 1) / usage.request_bytes + 1 / UNIT_BYTES
