"""Makes writes wait for eviction, before they could use up the headroom above `maxmemory`.

The wait always ends: the leader evicts until the dataset is within `maxmemory`, or withdraws the
headroom. Writes to a search index that is behind wait here too, for a bounded time. The requests of
one client keep their order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import chain
from operator import length_hint
from typing import Final

from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.catalog.opcodes import GROWING_OPCODES, Command, Opcode
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, headroom_above
from raftkv.kv.state.system.caches import HEADROOM_BYTES, CacheRules
from raftkv.kv.store import KvStore
from raftkv.replica.writes.chunked_proposals import WriteRun
from raftkv.replica.writes.proposals import Batches
from raftkv.replica.writes.write_turns import client_of
from raftkv.seams import READ_TIMEOUT

# Writes may use half of the headroom. A quarter is for requests that name no cache key, so that
# jobs and locks pass a flood; any small request may use half of that. The rest is for those that
# store more than they send.
_SHARED_BYTES: Final = HEADROOM_BYTES // 2
_RESERVED_BYTES: Final = HEADROOM_BYTES // 4
_SMALL_BYTES: Final = 16 * 1024
# About the most that the store accounts for an operand, besides its length.
_OPERAND_BYTES: Final = 150
_ONCE: Final = int(Opcode.ONCE)
_WHOLE: Final = int(Opcode.WHOLE)
_MAY_GROW: Final = GROWING_OPCODES | {Opcode.EXEC, Opcode.TXN, Opcode.EVAL}


def growth_of(commands: list[Command]) -> int:
    """Estimate how much commands add to the dataset; 0 if `maxmemory` refuses none of them."""
    for command in commands:
        if command[ONCE_HEAD if command[0] == _ONCE else 0] in _MAY_GROW:
            operands = [*chain.from_iterable(commands)]
            return sum(map(length_hint, operands)) + _OPERAND_BYTES * len(operands)
    return 0


class HeadroomQueue:
    """Passes requests to `Batches` while their growth fits.

    Attributes:
        is_enabled: This node leads, and has a reason to make requests wait.
        is_paused: All requests wait, so that the next victims are up to date; set before `turn`.
        is_full: So much is waiting that the server should stop reading.
        proposed_capacity: A capacity that is not yet applied, but already holds here; or 0.
    """

    def __init__(
        self, config: Config, core: RaftCore, batches: Batches, wake: Callable[[], None]
    ) -> None:
        self.is_enabled = self.is_paused = self.is_full = False
        self._slowed_prefixes: tuple[bytes, ...] = ()
        self.proposed_capacity = 0
        self._reserved_bytes = _RESERVED_BYTES
        self._core = core
        self._batches = batches
        self._wake = wake
        self._rules = CacheRules()
        # The other half is left for replication.
        self._wait_ms_max = config.timing.request_timeout_ms // 2
        self._bytes_max = config.limits.uncommitted_bytes_max // 2
        # Each request with its growth and its arrival time.
        self._waiting: list[tuple[WriteRun, int, int]] = []
        self._clients: set[int] = set()
        self._waiting_bytes = self._room = self._now_ms = 0
        # The growth of what was passed on: not yet in the log, and in it up to each index.
        self._unlogged_bytes = 0
        self._unapplied: deque[tuple[int, int]] = deque()

    def add(self, run: WriteRun) -> None:
        """Pass a request on, or make it wait."""
        self._offer(run, growth_of(run[1]), self._now_ms)

    def _offer(self, run: WriteRun, growth: int, arrived_ms: int) -> bool:
        if (
            (self._waiting and client_of(run) in self._clients)
            or not self._fits(run[1], growth)
            or (self._slowed_prefixes and self._is_slowed(run[1], arrived_ms))
        ):
            self._push(run, growth, arrived_ms)
            return False
        self._pass_on(run, growth)
        return True

    def _is_slowed(self, commands: list[Command], arrived_ms: int) -> bool:
        return self._now_ms - arrived_ms < self._wait_ms_max // 2 and any(
            type(operand) is bytes and operand.startswith(self._slowed_prefixes)
            for operand in chain.from_iterable(commands)
        )

    def _fits(self, commands: list[Command], growth: int) -> bool:
        if self.is_paused:
            return False
        if not growth or (self._room > 0 and not self._waiting):
            return True
        if growth <= _SMALL_BYTES and self._room > -self._reserved_bytes // 2:
            return True
        # A value may look like a cache key, which only costs its request this preference.
        return self._room > -self._reserved_bytes and all(
            type(operand) is not bytes or self._rules.cache_of(operand) is None
            for operand in chain.from_iterable(commands)
        )

    def slow_down(self, prefixes: tuple[bytes, ...], store: KvStore, now_ms: int) -> None:
        """Delay the requests that name a key with one of these prefixes; call it in every turn."""
        if prefixes or self._slowed_prefixes:
            self._slowed_prefixes = prefixes
            self.turn(store, now_ms)

    def turn(self, store: KvStore, now_ms: int) -> None:
        """Pass on what fits now."""
        batches, unapplied, waiting = self._batches, self._unapplied, self._waiting
        has_headroom = (
            store.dataset.limit or self.proposed_capacity
        ) and store.caches.headroom_bytes
        if not (self._core.serves and (has_headroom or self.is_paused or self._slowed_prefixes)):
            if self.is_enabled:
                self.disable()
            return
        self.is_enabled, self._now_ms, self._rules = True, now_ms, store.caches.rules
        if self._unlogged_bytes and not batches.chunked and (waiting or not batches.queued):
            self._note_logged()
        while unapplied and unapplied[0][0] <= store.applied_index:
            unapplied.popleft()
        capacity = self.proposed_capacity or store.dataset.capacity or UNLIMITED
        headroom = headroom_above(capacity)
        self._reserved_bytes = min(_RESERVED_BYTES, headroom // 4)
        limit = min(store.dataset.maxmemory or UNLIMITED, capacity) if has_headroom else UNLIMITED
        self._room = limit + min(_SHARED_BYTES, headroom // 2) - store.dataset.used
        self._room -= self._unlogged_bytes + sum(growth for _, growth in unapplied)
        if waiting and not self.is_paused:
            for run, growth, arrived_ms in self._take_waiting():
                if self._unlogged_bytes + batches.in_flight.uncommitted_bytes >= self._bytes_max:
                    self._push(run, growth, arrived_ms)
                elif self._offer(run, growth, arrived_ms):
                    batches.hold_back(arrived_ms)
                    self._wake()

    def _note_logged(self) -> None:
        """Assign the growth of the requests that have left `Batches` to the end of the log."""
        queued = [commands for _, commands in self._batches.queued]
        # A chunked command's arguments are no longer in the queue.
        if any(command[0] == _WHOLE for command in chain.from_iterable(queued)):
            return
        logged_bytes = self._unlogged_bytes - sum(map(growth_of, queued))
        if logged_bytes > 0:
            self._unapplied.append((self._core.log.last_index, logged_bytes))
            self._unlogged_bytes -= logged_bytes

    def expire(self, now_ms: int) -> None:
        """Fail all waiting requests of the clients that have waited too long."""
        waiting, overdue_ms = self._waiting, now_ms - self._wait_ms_max
        if not waiting or waiting[0][2] > overdue_ms:
            return
        overdue = {client_of(run) for run, _, arrived_ms in waiting if arrived_ms <= overdue_ms}
        failed = []
        for run, growth, arrived_ms in self._take_waiting():
            if client_of(run) in overdue:
                failed.append(run[0])
            else:
                self._push(run, growth, arrived_ms)
        for completion in failed:
            completion.fail(READ_TIMEOUT)

    def disable(self) -> None:
        """Pass everything on; `Batches` fails it if this node takes no more writes."""
        for run, growth, _ in self._take_waiting():
            self._pass_on(run, growth)
            self._wake()
        self.is_enabled, self._unlogged_bytes = False, 0
        self._unapplied.clear()

    def _push(self, run: WriteRun, growth: int, arrived_ms: int) -> None:
        self._waiting.append((run, growth, arrived_ms))
        self._clients.add(client_of(run))
        self._waiting_bytes += growth
        self.is_full = self._waiting_bytes >= self._bytes_max

    def _take_waiting(self) -> list[tuple[WriteRun, int, int]]:
        waiting, self._waiting = self._waiting, []
        self._clients.clear()
        self._waiting_bytes, self.is_full = 0, False
        return waiting

    def _pass_on(self, run: WriteRun, growth: int) -> None:
        self._room -= growth
        self._unlogged_bytes += growth
        self._batches.add(run[1], run[0])
