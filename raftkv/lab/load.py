"""Workload of `raftkv lab`: clients that write, read and record every outcome.

Each client is a task that uses the regular client library. It picks one of four operations at
random:

* Write a new key. At the end, the key must be on every node if the write was acknowledged, and on
  none if it was refused.
* Write the next number to its own register; after an unknown outcome, move to a new register.
* Read any client's register.
* Increment a shared counter.

`lab.checker` can check these histories exactly. Times are microseconds on the monotonic clock. Use
it from one event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from raftkv import AsyncClient
from raftkv.errors import DefiniteError, RequestError
from raftkv.lab.checker import (
    Check,
    Increment,
    RegisterRead,
    Write,
    WriteOutcome,
    counter_problems,
    key_problems,
    register_problems,
)

# Request deadlines, assigned to the clients in turn. The short ones give up on a silent node before
# the election ends, so a new leader is tried soon; the longest receives every refusal.
_DEADLINES_S = (0.5, 0.8, 1.2, 3.0)
_SETTLE_DEADLINE_S = 15.0
_KEYS_AT_ONCE = 500
_COUNTER = "lab:counter"
# Overwritten repeatedly to use up the space that the logs have preallocated.
_FILLER = "lab:filler"
_FILLER_BYTES = 60_000
_FILLER_TIMES = 40
_PROBLEMS_SHOWN = 3
# Factor by which the think time grows while `is_resting` is set.
_IDLE_FACTOR = 10


def now_us() -> int:
    """Return the monotonic time used for the history, in microseconds."""
    return time.monotonic_ns() // 1000


@dataclass(slots=True)
class _Register:
    key: str
    writes: list[Write] = field(default_factory=list)
    reads: list[RegisterRead] = field(default_factory=list)


class LabLoad:
    """All clients of a lab.

    Args:
        addresses: Client addresses of the nodes.
        clients: Number of clients.
        source: Random generator that picks the operations.
        think_s: Mean pause of a client after each reply.

    Attributes:
        counts: Number of writes by outcome.
        read_count: Number of completed reads.
        is_resting: Whether the clients are throttled because no page is open.
    """

    def __init__(
        self, addresses: Sequence[str], *, clients: int, source: random.Random, think_s: float
    ) -> None:
        self.counts: Counter[WriteOutcome] = Counter()
        self.read_count = 0
        self.is_resting = False
        self._client = AsyncClient(
            addresses,
            deadline_s=max(_DEADLINES_S),
            connections_max=2 * clients,
            # Do not hide unknown outcomes: the lab counts and checks them.
            exactly_once=False,
        )
        self._source = source
        self._think_s = think_s
        self._acknowledged_us: list[int] = []
        self._keys: list[Write] = []
        self._increments: list[Increment] = []
        self._register_numbers = itertools.count(1)
        self._key_numbers = itertools.count(1)
        self._registers: list[_Register] = []
        self._current = [self._new_register() for _ in range(clients)]
        self._is_stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def _new_register(self) -> _Register:
        register = _Register(f"lab:register:{next(self._register_numbers)}")
        self._registers.append(register)
        return register

    def start(self) -> None:
        """Start the clients, or restart them after `stop`."""
        self._is_stopping.clear()
        self._tasks = [
            asyncio.create_task(self._run_client(number)) for number in range(len(self._current))
        ]

    async def stop(self) -> None:
        """Stop the clients once their current requests complete."""
        self._is_stopping.set()
        await asyncio.gather(*self._tasks)

    async def close(self) -> None:
        """Cancel all clients immediately."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._client.close()

    def fill_logs(self) -> None:
        """Write enough data to use up the preallocated space of every node's Raft log."""
        self._tasks.append(asyncio.create_task(self._fill_logs()))

    async def _fill_logs(self) -> None:
        # The writes eventually fail if the leader or a majority is out of space.
        with contextlib.suppress(RequestError):
            for _ in range(_FILLER_TIMES):
                await self._client.set(_FILLER, "x" * _FILLER_BYTES)

    async def _run_client(self, number: int) -> None:
        client = self._client.within(_DEADLINES_S[number % len(_DEADLINES_S)])
        while not self._is_stopping.is_set():
            draw = self._source.random()
            if draw < 0.4:
                await self._write_key(client)
            elif draw < 0.6:
                await self._write_register(client, number)
            elif draw < 0.8:
                await self._read_register(client, self._source.choice(self._current))
            else:
                await self._increment(client)
            think_s = self._think_s * (_IDLE_FACTOR if self.is_resting else 1)
            await asyncio.sleep(think_s * self._source.uniform(0.5, 1.5))

    async def _record_write(self, work: Awaitable[Any]) -> tuple[WriteOutcome, int, int, Any]:
        """Await a write; return its outcome, call time, return time and result."""
        called_us = now_us()
        result = None
        try:
            result = await work
            outcome = WriteOutcome.ACKNOWLEDGED
        except DefiniteError:
            outcome = WriteOutcome.REFUSED
        except RequestError:
            outcome = WriteOutcome.UNKNOWN
        returned_us = now_us()
        self.counts[outcome] += 1
        if outcome is WriteOutcome.ACKNOWLEDGED:
            self._acknowledged_us.append(returned_us)
        return outcome, called_us, returned_us, result

    async def _write_key(self, client: AsyncClient[bytes]) -> None:
        value = next(self._key_numbers)
        outcome, called_us, returned_us, _ = await self._record_write(
            client.set(f"lab:key:{value}", str(value))
        )
        self._keys.append(Write(value, called_us, returned_us, outcome))

    async def _write_register(self, client: AsyncClient[bytes], number: int) -> None:
        register = self._current[number]
        value = len(register.writes) + 1
        outcome, called_us, returned_us, _ = await self._record_write(
            client.set(register.key, str(value))
        )
        register.writes.append(Write(value, called_us, returned_us, outcome))
        if outcome is WriteOutcome.UNKNOWN:
            self._current[number] = self._new_register()

    async def _read_register(self, client: AsyncClient[bytes], register: _Register) -> None:
        called_us = now_us()
        try:
            value = await client.get(register.key)
        except RequestError:
            return  # a failed read has no effect and proves nothing
        register.reads.append(RegisterRead(int(value or 0), called_us, now_us()))
        self.read_count += 1

    async def _increment(self, client: AsyncClient[bytes]) -> None:
        outcome, called_us, returned_us, result = await self._record_write(client.incr(_COUNTER))
        self._increments.append(Increment(result or 0, called_us, returned_us, outcome))

    # -------------------------------------------------------------------- queries

    @property
    def acknowledged(self) -> int:
        """Number of writes acknowledged so far."""
        return len(self._acknowledged_us)

    @property
    def last_acknowledged_us(self) -> int:
        """Time of the last acknowledged write; 0 if there was none."""
        return self._acknowledged_us[-1] if self._acknowledged_us else 0

    def rates(self, slices: int, slice_us: int, end_us: int) -> list[int]:
        """Return the number of acknowledged writes in each recent complete interval."""
        end_us = end_us // slice_us * slice_us
        edges = [
            bisect_left(self._acknowledged_us, end_us - number * slice_us)
            for number in range(slices, -1, -1)
        ]
        return [after - before for before, after in pairwise(edges)]

    def longest_gap(self, begin_us: int, end_us: int) -> float:
        """Return the longest interval without an acknowledged write, in seconds.

        Considers intervals that end between `begin_us` and `end_us`, or are still open at `end_us`.
        """
        first = max(0, bisect_left(self._acknowledged_us, begin_us) - 1)
        last = bisect_left(self._acknowledged_us, end_us)
        moments = [*self._acknowledged_us[first:last], end_us]
        return max((after - before for before, after in pairwise(moments)), default=0) / 1e6

    # --------------------------------------------------------------------- checks

    async def run_checks(self, nodes: dict[str, str]) -> list[Check]:
        """Read all data back and check it against the recorded history.

        The clients must have stopped, and every node must have applied the whole log.

        Args:
            nodes: Client address by node id.

        Raises:
            RequestError: A node did not reply.
        """
        client = self._client.within(_SETTLE_DEADLINE_S)
        for register in self._registers:
            called_us = now_us()
            value = int(await client.get(register.key) or 0)
            register.reads.append(RegisterRead(value, called_us, now_us()))
        called_us = now_us()
        final = RegisterRead(int(await client.get(_COUNTER) or 0), called_us, now_us())
        on_nodes: list[str] = []
        for name, address in nodes.items():
            on_nodes += key_problems(self._keys, await self._keys_on(client, address), name)
        return [self._check_keys(nodes, on_nodes), *self._check_history(final)]

    async def _keys_on(self, client: AsyncClient[bytes], address: str) -> set[int]:
        """Return the workload's keys that a node stores locally with the correct value."""
        present: set[int] = set()
        for first in range(0, len(self._keys), _KEYS_AT_ONCE):
            values = [one.value for one in self._keys[first : first + _KEYS_AT_ONCE]]
            pipeline = client.node(address).pipeline()
            # Read the node's local state, even on a follower.
            pipeline.command("RAFT", "READS", "stale")
            pipeline.mget(*[f"lab:key:{value}" for value in values])
            _, found = await pipeline.execute()
            present.update(
                value for value, got in zip(values, found, strict=True) if got == b"%d" % value
            )
        return present

    def _check_keys(self, nodes: dict[str, str], problems: list[str]) -> Check:
        outcomes = Counter(one.outcome for one in self._keys)
        refused = outcomes[WriteOutcome.REFUSED]
        return Check(
            f"{outcomes[WriteOutcome.ACKNOWLEDGED]} new keys were acknowledged: all of them are on "
            f"all {len(nodes)} nodes"
            + (f"; none of the {refused} refused keys exists" if refused else ""),
            tuple(problems),
        )

    def _check_history(self, final: RegisterRead) -> list[Check]:
        writes = sum(len(one.writes) for one in self._registers)
        reads = sum(len(one.reads) for one in self._registers)
        stale = [
            f"{register.key}: {problem}"
            for register in self._registers
            for problem in register_problems(register.writes, register.reads)
        ]
        outcomes = Counter(one.outcome for one in self._increments)
        return [
            Check(
                f"{reads} reads of {len(self._registers)} registers, written {writes} times: "
                "no read was stale or went backwards",
                tuple(stale[:_PROBLEMS_SHOWN]),
            ),
            Check(
                f"{outcomes[WriteOutcome.ACKNOWLEDGED]} increments were acknowledged and "
                f"{outcomes[WriteOutcome.UNKNOWN]} are unknown: the counter is {final.value}, "
                "and each value was returned once and in order",
                tuple(counter_problems(self._increments, final)[:_PROBLEMS_SHOWN]),
            ),
        ]
