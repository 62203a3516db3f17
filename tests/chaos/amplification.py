"""Sends every command against every kind of large state to three nodes with little memory.

    python -m tests.chaos.amplification [--only PATTERN] [--every N] [--worst 20]

Each command goes alone, and thousands of times in a transaction, a script and a pipeline of reads
or writes. A snapshot and a restart follow each state. The guard's limits are small, to keep this
quick; the cases that took the most memory and time then run again at the defaults. Exits with 1 if
a node stops, hangs, loses its term or reports an internal error, or if state hashes differ.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import select
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.production import add_profile_options, asks_for_profile
from tests.support.cluster.wire import Wire, encode, split_address
from tests.support.sweep.cases import Words
from tests.support.sweep.large_states import REPEATS, RESET, STATES, requests_for

SMALL_LIMITS = (
    "timing.command_timeout_ms=100",
    "limits.command_memory_bytes_max=32000000",
    "limits.history_bytes_max=4000000",
)
WAYS = ("alone", "multi", "script", "pipeline", "pipeline after a write")
PATIENCE_S = 400
# Only each command of a pipeline has a time limit, so a pipeline of slow ones is shortened.
PIPELINE_S = 0.15
ARGUMENTS_MAX = 40_000
_END = b"end of the case"


class Case(NamedTuple):
    state: str
    words: Words
    way: str
    times: int

    def __str__(self) -> str:
        shown = b" ".join(self.words[:9])[:60].decode("ascii", "replace")
        return f"{self.state}: {shown!r} ({len(self.words)} words), {self.times} x {self.way}"

    def encoded(self) -> bytes:
        if self.way == "script":
            script = f"for _ = 1, {self.times} do redis.pcall(unpack(ARGV)) end"
            return encode("EVAL", script, 0, *self.words)
        data = encode(*self.words) * self.times
        if self.way in ("multi", "pipeline after a write"):
            data = encode("DEL", "none") + data
        return encode("MULTI") + data + encode("EXEC") if self.way == "multi" else data


class Outcome(NamedTuple):
    case: Case
    seconds: float
    grown_mb: int
    was_refused: bool
    failure: str

    def __str__(self) -> str:
        note = self.failure or "refused" * self.was_refused
        return f"{self.seconds:6.2f} s {self.grown_mb:4} MB  {self.case}  {note}"


def exchange(address: str, data: bytes) -> set[bytes]:
    """Send requests and discard the replies; return the notable errors among them."""
    unsent = memoryview(data + encode("RESET") + encode("ECHO", _END))
    seen, tail = set(), b""
    # A node may disconnect a client whose reply is too large.
    with socket.create_connection(split_address(address)) as link, contextlib.suppress(OSError):
        link.setblocking(False)
        while b"\n%b\r\n" % _END not in tail:
            readable, writable, _ = select.select([link], [link] * bool(unsent), [], PATIENCE_S)
            if writable:
                unsent = unsent[link.send(unsent) :]
            elif not readable:
                return {b"no reply"}
            if readable:
                if not (more := link.recv(1 << 20)):
                    break
                tail = tail[-64:] + more
                seen.update(text for text in (b"internal error", b"not executed") if text in tail)
    return seen


class Target:
    """A running cluster, and the state that it holds."""

    def __init__(self, cluster: RealCluster) -> None:
        self.cluster, self.state = cluster, ""
        self._connect()

    def _connect(self) -> None:
        self.leader = self.cluster.wait_for_leader()
        self.term = self.cluster.wait_until_converged(PATIENCE_S)["term"]

    def _send(self, requests: list[Words]) -> list:
        with Wire(self.leader.client, timeout_s=PATIENCE_S) as wire:
            starts = range(0, len(requests), 500)
            return [one for at in starts for one in wire.pipeline(requests[at : at + 500])]

    def _prepare(self, state: str) -> None:
        # On a busy machine, the small time limit may refuse even these.
        for _ in range(5):
            if self.state == state and self._send(RESET)[1:] == [1, 1]:
                return
            replies = self._send([(b"FLUSHALL",), *STATES[state].requests()])
            errors = [one for one in replies if isinstance(one, Exception)]
            self.state = "" if errors else state
        raise AssertionError(f"cannot build {state}: {errors[:1]}")

    def run(self, case: Case) -> Outcome:
        self._prepare(case.state)
        leader, data = self.leader, case.encoded()
        leader.forget_memory_peak()
        before, began = leader.memory_bytes(), time.monotonic()
        seen = exchange(leader.client, data)
        seconds = time.monotonic() - began
        failure = b", ".join(seen - {b"not executed"}).decode()
        if seconds > 2:
            self.cluster.wait_until_converged(PATIENCE_S)
        status = leader.status(PATIENCE_S)
        if status is None or len(self.cluster.running) < 3 or status["term"] != self.term:
            print(self.cluster.log_tails())
            self.cluster.heal()
            self._connect()
            return Outcome(case, seconds, 0, False, "FAILED: a node stopped, or the term changed")
        grown_mb = (leader.memory_peak_bytes() - before) >> 20
        return Outcome(case, seconds, grown_mb, bool(seen), failure and f"FAILED: {failure}")

    def snapshot_and_restart(self) -> None:
        """Restart one node from a new snapshot, and the others from their logs."""
        self.cluster.wait_until_converged(PATIENCE_S)
        assert self._send([(b"SAVE",)]) == [b"OK"]
        assert len(self.cluster.running) == 3, self.cluster.log_tails()
        for node in self.cluster.nodes:
            node.kill()
            node.spawn()
        self.cluster.wait_until_converged(PATIENCE_S)
        self._connect()
        self.cluster.check_hashes()
        for node in self.cluster.nodes:
            node.call("BGSAVE")


@contextlib.contextmanager
def started(*limits: str) -> Iterator[Target]:
    overrides = (*PATIENT, "limits.maxmemory=100000000", *limits)
    with (
        tempfile.TemporaryDirectory() as path,
        RealCluster(Path(path), overrides=overrides) as cluster,
    ):
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_limits"
            node.environment = {"ADDRESS_BYTES": str(1 << 30)}
        cluster.start_upgraded()
        yield Target(cluster)


def sweep(target: Target, state: str, requests: list[Words]) -> Iterator[Outcome]:
    """Send every form of a command alone; repeat the slowest of its short and of its long ones."""
    outcomes = [target.run(Case(state, words, "alone", 1)) for words in requests]
    yield from outcomes
    slowest = {
        len(one.case.words) > REPEATS: one for one in sorted(outcomes, key=lambda one: one.seconds)
    }
    for is_long, alone in slowest.items():
        words = alone.case.words
        for way in WAYS[1 : 3 if is_long else None]:
            times = REPEATS if way == "script" else min(REPEATS, ARGUMENTS_MAX // len(words))
            if way.startswith("pipeline"):
                probe = target.run(Case(state, words, way, 2 if alone.seconds > 0.02 else 20))
                times = min(times, int(probe.case.times * PIPELINE_S / probe.seconds))
                if probe.failure or times <= probe.case.times:
                    yield probe
                    continue
            yield target.run(Case(state, words, way, times))


def worst_of(outcomes: list[Outcome], count: int) -> list[Case]:
    """Return the largest and the slowest cases in turns, refused ones first, one per command."""
    by_memory = sorted(outcomes, key=lambda one: (not one.was_refused, -one.grown_mb))
    by_time = sorted(outcomes, key=lambda one: (not one.was_refused, -one.seconds))
    worst: dict[bytes, Case] = {}
    for pair in zip(by_memory, by_time, strict=True):
        for one in pair:
            worst.setdefault(one.case.words[0], one.case)
    return list(worst.values())[:count]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default="", help="regular expression for 'state: COMMAND'")
    parser.add_argument("--every", type=int, default=1, help="take only each Nth command")
    parser.add_argument("--worst", type=int, default=20, help="cases to repeat at the defaults")
    add_profile_options(parser)
    options = parser.parse_args()
    if asks_for_profile(options):
        parser.error(
            "the production profile does not apply: it measures only the cost of execution"
        )
    outcomes: list[Outcome] = []
    with started(*SMALL_LIMITS) as target:
        for name, state in STATES.items():
            commands = list(requests_for(state).items())[:: options.every]
            wanted = [forms for one, forms in commands if re.search(options.only, f"{name}: {one}")]
            for outcome in (one for forms in wanted for one in sweep(target, name, forms)):
                outcomes.append(outcome)
                print(outcome, flush=True)
            if wanted:
                target.snapshot_and_restart()
    print("At the default limits:")
    with started() as target:
        for case in worst_of(outcomes, options.worst):
            outcomes.append(target.run(case))
            print(outcomes[-1], flush=True)
        target.snapshot_and_restart()
    failed, refused = (sum(bool(one[field]) for one in outcomes) for field in (4, 3))
    print(f"{len(outcomes)} cases, {refused} refused, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
