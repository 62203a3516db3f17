"""Long-running tasks of a node, with their setup; `tail` measures their effect on latency."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import NamedTuple

from tests.support.cluster.processes import ClusterNode
from tests.support.cluster.wire import ReplyError, Wire, encode, split_address
from tests.tools.bench.harness.contenders import RaftKv
from tests.tools.bench.harness.loads import KEY_PREFIX, VALUE_BYTES, bench_command, run_program

LIMIT_S = 300.0
# Pipeline depth for bulk writes.
WINDOW_REQUESTS = 500
# Time between writing the keys and their expiry.
EXPIRY_LEAD_MS = 8_000
EXPIRY_HEAD_S = 0.5
BUSY_RATE = 5_000.0
RATE_OF_ONE_MAX = 20.0
SCAN_COUNT = 1000
GUESSERS = 8
# How long to keep measuring after a task, to catch its after-effects.
AFTERWARDS_S = 1.0


@dataclass(frozen=True, kw_only=True)
class Sizes:
    """Size parameters of the tasks."""

    keys: int
    mortal: int
    away: int
    clients: int
    control_s: float
    busy_s: float
    guesses_s: float


class Work(NamedTuple):
    """One long-running task.

    Attributes:
        title: Display name.
        prepare: Setup, which is not measured.
        run: Runs the task to completion.
    """

    title: str
    prepare: Callable[[], None]
    run: Callable[[], None]


class Works:
    """All tasks, on one cluster."""

    def __init__(self, ours: RaftKv, sizes: Sizes) -> None:
        self._ours = ours
        self._cluster = ours.cluster
        self._sizes = sizes
        self._node: ClusterNode = self._cluster.nodes[0]
        self._expire_ms = 0

    def by_name(self) -> dict[str, Work]:
        """Return the tasks in an order that minimizes interference."""
        keys = f"{self._sizes.keys:,} keys"
        clients, mortal, away = (
            f"{count:,}" for count in (self._sizes.clients, self._sizes.mortal, self._sizes.away)
        )
        return {
            "snapshot": Work(f"snapshot of {keys}, log cut", self._write_log, self._snapshot),
            "transfer": Work(f"snapshot of {keys} to a wiped node", self._wipe, self._come_back),
            "catch-up": Work(f"node back behind {away} writes", self._leave, self._come_back),
            "expiry": Work(f"{mortal} keys expire at once", self._write_mortal, self._expire),
            "scan": Work(f"SCAN and KEYS over {keys}", _nothing, self._scan),
            "idle": Work(f"{clients} idle connections", _nothing, self._idle),
            "busy": Work(f"{clients} busy connections, {self._busy_rate:,.0f}/s", _nothing,
                         self._busy),
            "guesses": Work(f"{GUESSERS} clients guess passwords", self._add_user, self._guess),
            "large": Work("a value of 32 MiB is written", _nothing, self._write_large),
            "flush": Work(f"FLUSHALL of {keys}", _nothing, self._flush),
        }  # fmt: skip

    def refill(self) -> None:
        """Rewrite the keys if a FLUSHALL removed them."""
        with Wire(self._ours.address) as wire:
            held = wire.call("DBSIZE")
        if held < self._sizes.keys:
            self._ours.fill(self._sizes.keys)
            self._cluster.wait_until_converged(LIMIT_S)
            # Finish the snapshots and segment deletions that the writes triggered.
            self._snapshot()

    def wait_until_quiet(self) -> None:
        """Wait for snapshots that an earlier task triggered; they would distort the control run."""
        nodes = self._cluster.nodes
        self._cluster.wait_until(
            lambda: all(one.info("persistence")["rdb_bgsave_in_progress"] == "0" for one in nodes),
            "no snapshot is under way",
            LIMIT_S,
        )

    @property
    def _busy_rate(self) -> float:
        return min(BUSY_RATE, RATE_OF_ONE_MAX * self._sizes.clients)

    def _write_log(self) -> None:
        """Write log entries for a snapshot to compact."""
        self._ours.fill(self._sizes.away)

    def _snapshot(self) -> None:
        """Take a snapshot on every node at once."""
        with contextlib.ExitStack() as stack:
            addresses = self._cluster.addresses
            wires = [stack.enter_context(Wire(one, timeout_s=LIMIT_S)) for one in addresses]
            for wire in wires:
                wire.send(encode("RAFT", "SNAPSHOT"))
            for wire in wires:
                if not isinstance(reply := wire.read(), int):
                    print(f"no snapshot at {wire.address}: {reply}", file=sys.stderr)

    def _wipe(self) -> None:
        """Stop a follower and delete its data."""
        self._node = self._cluster.followers()[0]
        self._node.kill()
        shutil.rmtree(self._node.data_dir)

    def _leave(self) -> None:
        """Stop a follower and write while it is down."""
        self._node = self._cluster.followers()[0]
        self._node.kill()
        self._ours.fill(self._sizes.away)

    def _come_back(self) -> None:
        """Start the stopped node and wait until it has caught up."""
        self._node.start()
        self._cluster.wait_until_caught_up(self._node)

    def _write_mortal(self) -> None:
        """Write keys that all expire at the same time."""
        self._expire_ms = _wall_ms() + EXPIRY_LEAD_MS
        value = "x" * VALUE_BYTES
        with Wire(self._ours.address) as wire:
            for first in range(0, self._sizes.mortal, WINDOW_REQUESTS):
                last = min(first + WINDOW_REQUESTS, self._sizes.mortal)
                wire.send(b"".join(
                    encode("SET", f"mortal:{number}", value, "PXAT", self._expire_ms)
                    for number in range(first, last)
                ))  # fmt: skip
                for _ in range(first, last):
                    wire.read()
        time.sleep(max(0.0, (self._expire_ms - _wall_ms()) / 1000 - EXPIRY_HEAD_S))

    def _expire(self) -> None:
        """Wait until the keys have expired and their memory is freed."""
        number = self._sizes.mortal - 1
        with Wire(self._ours.address) as wire:
            self._cluster.wait_until(
                lambda: wire.call("EXISTS", f"mortal:{number}") == 0, "expiry", LIMIT_S
            )
        time.sleep(AFTERWARDS_S)

    def _scan(self) -> None:
        """Iterate over all keys with SCAN, and run KEYS."""
        with Wire(self._ours.address, timeout_s=LIMIT_S) as wire:
            cursor = b"0"
            while True:
                cursor, _ = wire.call("SCAN", cursor, "COUNT", SCAN_COUNT)
                if cursor == b"0":
                    break
            wire.call("KEYS", f"{KEY_PREFIX}*77*")
            wire.call("KEYS", "*")

    def _idle(self) -> None:
        """Open many idle connections."""
        with contextlib.ExitStack() as stack:
            for _ in range(self._sizes.clients):
                stack.enter_context(socket.create_connection(split_address(self._ours.address)))
            time.sleep(self._sizes.busy_s)

    def _busy(self) -> None:
        """Send a fixed-rate load over many connections, with nine reads per write."""
        sizes = self._sizes
        options = f"--clients {sizes.clients} --rate {self._busy_rate} --duration {sizes.busy_s}"
        run_program(bench_command("mixed", self._ours.address, sizes.keys, options))

    def _add_user(self) -> None:
        """Create a user for the failed logins."""
        with Wire(self._ours.address) as wire:
            assert wire.call("ACL", "SETUSER", "guessed", "on", ">a-long-password") == b"OK"

    def _guess(self) -> None:
        """Make clients try wrong passwords as fast as the node replies."""
        end_s = time.monotonic() + self._sizes.guesses_s

        def guess(number: int) -> None:
            tried = 0
            while time.monotonic() < end_s:
                with contextlib.suppress(OSError), Wire(self._ours.address) as wire:
                    while time.monotonic() < end_s:
                        tried += 1
                        reply = wire.call("AUTH", "guessed", f"{number} {tried}")
                        assert isinstance(reply, ReplyError)

        with ThreadPoolExecutor(GUESSERS) as guessers:
            list(guessers.map(guess, range(GUESSERS)))

    def _write_large(self) -> None:
        """Write a value of the maximum size, in chunks so that this process is not blocked."""
        piece, count = os.urandom(1 << 16), 512
        with Wire(self._ours.address) as wire:
            wire.send(b"*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$%d\r\n" % (len(piece) * count))
            for _ in range(count):
                wire.send(piece)
            wire.send(b"\r\n")
            reply = wire.read()
            assert reply == b"OK", reply
        time.sleep(AFTERWARDS_S)

    def _flush(self) -> None:
        """Remove every key, and let the memory be freed."""
        with Wire(self._ours.address) as wire:
            wire.call("FLUSHALL")
        time.sleep(2 * AFTERWARDS_S)


def _nothing() -> None:
    """For tasks that need no setup."""


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
