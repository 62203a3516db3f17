#!/usr/bin/env python3
"""Checks mutual exclusion while lock holders are paused beyond their lease and leaders are killed.

    python tests/chaos/locks.py --duration 600 --seed 1

Several processes compete for one lock of the Python client. They write to a resource in another
process, which rejects any fencing token lower than the highest it has seen. Holders are killed, or
paused (SIGSTOP) for longer than their lease. Leaders are killed, paused and restarted.

All processes log against the host's monotonic clock. Two holders must never believe that they hold
the lock at the same time, tokens must increase, and the resource must accept no write from an older
holder after one from a newer holder. With --plant belief, holders are assumed to trust the lock for
a full TTL after their last check, and the run must fail.

Exit code 0: all promises held. 1: one was broken; logs are kept.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.script import FINDS_THE_LEADER, Script
from tests.support.cluster.processes import RealCluster, node_environment
from tests.support.repo import ROOT

HELPERS = ROOT / "tests" / "support" / "chaos"
LOCK = "lock:chaos"
TTL_S = 1.5


class Period(NamedTuple):
    """An interval in which one holder believed that it held the lock."""

    from_s: float
    until_s: float
    token: int
    holder: str


class Write(NamedTuple):
    """A write that the resource received."""

    at_s: float
    token: int
    holder: str
    accepted: bool


class Holders:
    """Processes that compete for the lock.

    Attributes:
        strikes: Injected faults, by name.
    """

    def __init__(self, script: Script, cluster: RealCluster, directory: Path, count: int) -> None:
        self._script = script
        self._cluster = cluster
        self._directory = directory
        self._resource = directory / "resource.sock"
        self._logs: list[Path] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        self.strikes: Counter[str] = Counter()
        for _ in range(count):
            self._processes.append(self._start())

    def _start(self) -> subprocess.Popen[bytes]:
        log = self._directory / f"holder{len(self._logs)}.jsonl"
        log.touch()
        self._logs.append(log)
        words = [",".join(self._cluster.urls), LOCK, str(TTL_S), str(self._resource), str(log)]
        program = [sys.executable, str(HELPERS / "lock_holder.py"), *words]
        return subprocess.Popen(program, env=node_environment())

    def _of_the_lock(self) -> int:
        """Return the number of the lock's holder according to the logs, or else of any process."""
        last: list[tuple[float, int]] = []
        for number, process in enumerate(self._processes):
            log = self._logs[number]
            events = list(_events_of(log))
            if process.poll() is None and events and events[-1]["event"] != "leaves":
                last.append((events[-1]["at_s"], number))
        if last and self._script.random.random() < 0.8:
            return max(last)[1]
        return self._script.random.randrange(len(self._processes))

    def suspend(self) -> None:
        """Pause a holder for longer than its lease's TTL, then resume it."""
        process = self._processes[self._of_the_lock()]
        process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(self._script.random.uniform(1.1, 2.5) * TTL_S)
        finally:
            process.send_signal(signal.SIGCONT)
        self.strikes["suspended"] += 1

    def kill(self) -> None:
        """Kill a holder and start a replacement."""
        number = self._of_the_lock()
        self._processes[number].kill()
        self._processes[number].wait()
        log = self._logs[number]
        self._processes[number] = self._start()
        # The replacement's log takes the holder's index; the old log moves to the end.
        self._logs[number], self._logs[-1] = self._logs[-1], log
        self.strikes["holder killed"] += 1

    def kill_leader(self) -> None:
        leader = self._cluster.wait_for_leader()
        leader.kill()
        time.sleep(self._script.random.uniform(0.0, 2 * TTL_S))
        leader.spawn()
        leader.wait_until_serving()
        self.strikes["leader killed"] += 1

    def pause_leader(self) -> None:
        """Pause the leader for a short or a long time."""
        leader = self._cluster.wait_for_leader()
        leader.pause()
        try:
            time.sleep(self._script.random.choice((0.2, 1.0, 2.0)))
        finally:
            leader.resume()
        self.strikes["leader stopped"] += 1

    def stop(self) -> None:
        """Stop all holders gracefully."""
        for process in self._processes:
            process.send_signal(signal.SIGTERM)
        for process in self._processes:
            process.wait(60)

    def close(self) -> None:
        """Kill the remaining processes."""
        for process in self._processes:
            if process.poll() is None:
                process.kill()
                process.wait()

    def have_handed_over(self) -> bool:
        """Whether the lock changed hands within one TTL, which is needed to detect an overlap."""
        periods = self.periods()
        return any(after.from_s - before.until_s < TTL_S for before, after in pairwise(periods))

    def periods(self, *, believed_s: float | None = None) -> list[Period]:
        """Return the periods of all holders, in time order.

        Args:
            believed_s: Planted bug: assume that holders trust the lock this long after a check.
        """
        found = []
        for log in self._logs:
            periods: dict[int, Period] = {}
            for event in _events_of(log):
                token, at_s = event["token"], event["at_s"]
                period = periods.get(token)
                if event["event"] in ("held", "believes"):
                    until_s = event["until_s"] if believed_s is None else at_s + believed_s
                    from_s = at_s if period is None else period.from_s
                    periods[token] = Period(from_s, until_s, token, log.stem)
                elif event["event"] == "leaves" and period is not None and believed_s is None:
                    periods[token] = period._replace(until_s=min(period.until_s, at_s))
            found += periods.values()
        return sorted(found)


def _events_of(log: Path) -> Iterator[dict]:  # type: ignore[type-arg]
    for line in log.read_text(encoding="utf-8").splitlines():
        try:
            yield json.loads(line)
        except ValueError:
            return  # An incomplete last line: the process was killed or is still writing.


def judge(periods: Sequence[Period], writes: Sequence[Write]) -> None:
    """Check mutual exclusion and the order of fencing tokens.

    Raises:
        AssertionError: A guarantee was violated.
    """
    tokens = Counter(period.token for period in periods)
    assert max(tokens.values(), default=1) == 1, f"two holders have one token: {tokens}"
    for before, after in pairwise(periods):
        overlap_s = before.until_s - after.from_s
        assert overlap_s <= 0, f"two holders overlap for {overlap_s:.3f} s: {before}, {after}"
        assert before.token < after.token, f"a token does not increase: {before}, {after}"
    holders = {period.token: period.holder for period in periods}
    highest = 0
    for write in writes:
        if write.accepted:
            assert write.token >= highest, f"an older holder's write was accepted: {write}"
            owner = holders.get(write.token)
            assert owner == Path(write.holder).stem, f"a token of another holder: {write}, {owner}"
        highest = max(highest, write.token)


def writes_of(log: Path) -> list[Write]:
    """Return the writes in the resource's log."""
    writes = []
    for line in log.read_text(encoding="utf-8").splitlines():
        at_s, token, holder, accepted = line.split()
        writes.append(Write(float(at_s), int(token), holder, accepted == "1"))
    return writes


@contextmanager
def fenced_resource(directory: Path) -> Iterator[Path]:
    """Run the resource process and yield its log."""
    log = directory / "resource.log"
    program = [sys.executable, str(HELPERS / "fenced_resource.py")]
    process = subprocess.Popen(
        [*program, str(directory / "resource.sock"), str(log)], stdout=subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == b"serving\n"
        yield log
    finally:
        process.kill()
        process.communicate()


def run(script: Script) -> str:
    directory = script.directory
    with script.cluster() as cluster, fenced_resource(directory) as resource_log:
        cluster.start()
        cluster.wait_for_leader()
        holders = Holders(script, cluster, directory, script.arguments.holders)
        strikes = (
            *[holders.suspend] * 5, *[holders.kill_leader] * 2, holders.kill, holders.pause_leader
        )  # fmt: skip
        try:
            cluster.wait_until(holders.periods, "the lock is held")
            bag = list(strikes)
            while not script.is_over or len(bag) == len(strikes):
                script.random.shuffle(bag)
                bag.pop()()
                bag = bag or list(strikes)
                time.sleep(script.random.uniform(0.2, 1.5))
            cluster.heal()
            cluster.wait_until(holders.have_handed_over, "the lock changes hands")
            holders.stop()
        finally:
            holders.close()
        planted = script.arguments.plant == "belief"
        periods = holders.periods(believed_s=2 * TTL_S if planted else None)
    writes = writes_of(resource_log)
    judge(periods, writes)
    refused = sum(not write.accepted for write in writes)
    assert len(periods) >= script.elapsed_s / 10, f"only {len(periods)} periods"
    done = ", ".join(f"{count} x {name}" for name, count in sorted(holders.strikes.items()))
    return (
        f"{len(periods)} periods of {script.arguments.holders} holders, none of which overlap; "
        f"{len(writes)} writes, of which {refused} of older holders were refused; {done}"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0, no_via=FINDS_THE_LEADER)
    script.add_number("--holders", 4, "competing processes")
    script.parser.add_argument(
        "--plant", choices=("belief",), default=None, help="plant this bug; the run must fail"
    )
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
