"""A guard that fires at random, since simulated commands take neither time nor memory.

It stops a command before or after any of its handlers, has small transactions and numbered writes
tried too, and makes reads yield. Uses its own random generator.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Iterator

from raftkv.kv.apply.small_commands import UNKNOWN, cost_of
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.guard import GUARD, CommandStopped
from raftkv.kv.lua import dry_run
from raftkv.replica.reads.read_turns import ReadTurns
from raftkv.replica.writes import proposals
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.builds import replace_method, restore_method

KINDS = WRITE, READ, YIELD = ("guard_stops_write", "guard_stops_read", "reads_yield")
STOPPED = ErrorReply("ERR not executed: simulated limit")
SHARE = 0.03


class RandomGuard:
    """Fires inside `installed`, until `stop`."""

    is_client_read = False
    # Whether to make patches that the compiled build ignores; it calls `cost_of` directly.
    patches_compiled_code = True

    def __init__(self, seed: int) -> None:
        self.fired: Counter[str] = Counter()
        self._random = random.Random(f"guard of seed {seed}")
        self._share = SHARE

    def stop(self) -> None:
        self._share = 0.0

    def _fires(self, kind: str) -> bool:
        fires = self._random.random() < self._share
        self.fired[kind] += fires
        return fires

    def _tick(self, keyspace, command) -> None:
        if not GUARD.is_active or type(command) is not tuple:
            return
        if self.is_client_read:
            # The workload compares SCAN with the DBSIZE after it.
            GUARD.must_yield |= command[0] != Opcode.SCAN and self._fires(YIELD)
            stops = command[0] != Opcode.GET and self._fires(READ)
        else:
            stops = keyspace.batch.run_script is not None and self._fires(WRITE)
        if stops:
            GUARD.verdict = STOPPED.message
            raise CommandStopped

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        def ticking(handler, first, second):
            self._tick(first, second)
            result = run(handler, first, second)
            self._tick(first, second)
            return result

        def doubting(commands):
            is_wrapped = commands and commands[0][0] in (Opcode.EXEC, Opcode.ONCE)
            return UNKNOWN if is_wrapped and len(commands[0]) % 3 == 0 else cost_of(commands)

        run = replace_method(GUARD, "run", ticking)
        if self.patches_compiled_code:
            dry_run.cost_of = proposals.cost_of = doubting
        try:
            yield
        finally:
            restore_method(GUARD, "run")
            GUARD.must_yield = False
            dry_run.cost_of = proposals.cost_of = cost_of


def watch_reads(turns: ReadTurns) -> None:
    """Tell the guard which of a node's reads are those of clients."""

    def reading(store, read, progress):
        RandomGuard.is_client_read = not isinstance(store, WitnessStore)
        try:
            return execute(store, read, progress)
        finally:
            RandomGuard.is_client_read = False

    execute = replace_method(turns, "_execute", reading)
