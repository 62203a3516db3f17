"""All clients that are connected to one node: how many there may be, and who has to go.

Takes turns where many want something at once: those who leave are closed a few at a time,
and those who send megabytes rest until others were read. What they hold of memory together
is bounded by `client_memory`.

Knows a connection by the narrow `OpenClient` only. Called only on the thread that owns the
state.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Generic, Protocol, TypeVar

from raftkv.config.schema import Limits
from raftkv.seams import Observer
from raftkv.server.clients.client_eviction import ClientMemory, Holder
from raftkv.server.clients.flush_queue import Agenda
from raftkv.server.statistics import Statistics

# Until CONFIG SET tcp-keepalive says otherwise; the default of Redis.
_KEEPALIVE_SECONDS = 300
_CLIENTS_POSSIBLE = 1 << 30
_TELL_FULL_SECONDS = 60
# Limit: what large reads bring in one pass of the loop, apart from one for each client.
# The loop would read megabytes from each of them before anything is carried out.
READ_BYTES_A_PASS = 1024 * 1024
# Limit: connections closed in one pass of the loop, which is a millisecond.
CLOSES_A_PASS = 32
# Limit: of those who have left and are still open, so many make room for others.
LEFT_MAX = 1024


class OpenClient(Holder, Protocol):
    """A connection, as far as its neighbours are concerned.

    Attributes:
        number: CLIENT ID.
        active_second: Clock second of the last input.
        resting: It is read again in the next pass of the loop only.
    """

    number: int
    active_second: int
    resting: bool

    @property
    def is_unused(self) -> bool:
        """Whether nothing waits for an answer, and no message may come."""
        ...

    def update_reading(self) -> None:
        """Read exactly while more input is welcome."""
        ...

    def check_taking(self) -> None:
        """Cut off one that takes nothing while more than the limit waits; called each second."""
        ...

    def close(self) -> None:
        """Close the socket once everything is written."""
        ...


C = TypeVar("C", bound=OpenClient)


class Clients(Generic[C]):
    """The connections of one node.

    Attributes:
        by_number: Open ones by CLIENT ID.
        stalled: Those that do not take their replies at present.
        memory: What they hold of unfinished requests and unread replies.
        clients_max: How many there may be; CONFIG SET changes it, and the next two.
        idle_seconds_max: After which one without requests is closed; 0 for never.
        keepalive_seconds: After which the system looks for one that is silent.
        clients_possible: By the descriptors of the process; the node knows them.
        seconds: Whole seconds of the clock, refreshed by a timer, for ages and idle times.
        emptied: Set when the last connection is gone, once somebody waits for it.
    """

    def __init__(
        self,
        limits: Limits,
        *,
        seconds: int,
        agenda: Agenda,
        statistics: Statistics,
        observer: Observer,
    ) -> None:
        """Start without connections."""
        self.by_number: dict[int, C] = {}
        self.stalled: set[C] = set()
        self.memory = ClientMemory(limits.maxmemory_clients, self._evicted)
        self.clients_max = limits.clients_max
        self.idle_seconds_max = limits.idle_seconds_max
        self.keepalive_seconds = _KEEPALIVE_SECONDS
        self.clients_possible = _CLIENTS_POSSIBLE
        self.seconds = seconds
        self.emptied: asyncio.Event | None = None
        self._agenda = agenda
        self._statistics = statistics
        self._observer = observer
        self._last_number = 0
        self._told_full_second: int | None = None
        self._told_evicted_second: int | None = None
        # Those whose clients have left, of which some wait to be closed.
        self._left: set[int] = set()
        self._leaving: deque[C] = deque()
        self._close_scheduled = False
        self._pass_bytes = 0
        self._resting: list[C] = []

    # ------------------------------------------------------------ come and go

    def __len__(self) -> int:
        """How many are connected, not counting those who have left."""
        return len(self.by_number) - len(self._left)

    def all(self) -> list[C]:
        """Return every open connection; there may be other ones meanwhile."""
        return list(self.by_number.values())

    @property
    def places(self) -> int:
        """How many there may be."""
        return min(self.clients_max, self.clients_possible)

    @property
    def is_full(self) -> bool:
        """Whether there are as many as may be, not counting those who have left."""
        count = len(self.by_number)
        left = min(len(self._left), LEFT_MAX)
        return count - left >= self.clients_max or count >= self.clients_possible

    def add(self, client: C) -> None:
        """Let one in, under a number that none had before."""
        self._statistics.connections_accepted += 1
        self._last_number += 1
        client.number = self._last_number
        self.by_number[client.number] = client

    def refuse(self, *, draining: bool) -> None:
        """Count one that is turned away; say once a minute that there is no place."""
        self._statistics.connections_refused += 1
        told = self._told_full_second
        if not draining and (told is None or self.seconds - told >= _TELL_FULL_SECONDS):
            self._told_full_second = self.seconds
            self._observer.event("clients_refused", places=self.places)

    def forget(self, client: C) -> None:
        """A connection is gone."""
        self.let_go(client)
        self.by_number.pop(client.number, None)
        self._left.discard(client.number)
        if self.emptied is not None and not self.by_number:
            self.emptied.set()

    def let_go(self, client: C) -> None:
        """Look at what a client holds or takes no longer."""
        self.memory.holders.discard(client)
        self.stalled.discard(client)

    def close_soon(self, client: C) -> None:
        """Close one that its client has left, a few of them in each pass of the loop."""
        self._left.add(client.number)
        self._leaving.append(client)
        if not self._close_scheduled:
            self._close_scheduled = self._agenda.call_soon(self._close_some) is not None

    def _close_some(self) -> None:
        self._close_scheduled = False
        for _ in range(min(len(self._leaving), CLOSES_A_PASS)):
            self._leaving.popleft().close()
        if self._leaving:
            self._close_scheduled = self._agenda.call_soon(self._close_some) is not None

    # ------------------------------------------------------------ what they send and hold

    def note_large_read(self, client: C, size: int) -> None:
        """Let a client rest until the next pass of the loop if this one has brought enough."""
        if not self._pass_bytes:
            self._agenda.call_soon(self._end_pass)
        self._pass_bytes += size
        if self._pass_bytes > READ_BYTES_A_PASS and not client.resting:
            client.resting = True
            self._resting.append(client)
            client.update_reading()

    def _end_pass(self) -> None:
        self._pass_bytes = 0
        resting, self._resting = self._resting, []
        for client in resting:
            client.resting = False
            client.update_reading()

    @property
    def clients_memory_max(self) -> int:
        """What clients may hold together, in bytes, as CONFIG SET maxmemory-clients says."""
        return self.memory.bytes_max

    @clients_memory_max.setter
    def clients_memory_max(self, size: int) -> None:
        self.memory.bytes_max = size

    def _evicted(self, count: int) -> None:
        """Count clients that held too much; say once a minute that there were some."""
        self._statistics.connections_evicted += count
        told = self._told_evicted_second
        if told is None or self.seconds - told >= _TELL_FULL_SECONDS:
            self._told_evicted_second = self.seconds
            self._observer.event("clients_evicted", held_bytes_max=self.memory.bytes_max)

    # ------------------------------------------------------------ time

    def tick(self) -> None:
        """Do what the event loop has not been asked for, or did not do."""
        self.memory.tick()
        if self._resting:
            self._end_pass()
        if self._leaving and not self._close_scheduled:
            self._close_some()

    def second_passed(self, now_ms: int) -> None:
        """Close those that take nothing or ask nothing; called about once a second."""
        self.seconds = now_ms // 1000
        for client in list(self.stalled):
            client.check_taking()
        if self.idle_seconds_max:
            for client in self.all():
                idle_seconds = self.seconds - client.active_second
                if idle_seconds > self.idle_seconds_max and client.is_unused:
                    self._statistics.connections_closed_idle += 1
                    client.close()
