#!/usr/bin/env python3
"""Checks that each INCR is applied exactly once while leaders are killed.

    python tests/chaos/exactly_once.py --duration 60 --calls 20000 --kills 15 --seed 1

Threads share one Python client and increment one counter. The leader is repeatedly killed with
calls in flight, and restarted. Each call has a deadline of 30 seconds. At the end, the script asks
for the outcome of every call that raised an indefinite error. The counter must equal the number of
applied calls, and their results must be 1, 2, 3, ... without gaps or duplicates.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv import Client, DefiniteError, IndefiniteError, RequestError
from tests.support.chaos.script import FINDS_THE_LEADER, Script
from tests.support.cluster.processes import RealCluster
from tests.support.threads import Threads

DEADLINE_S = 30.0
KEY = "counter"
# Largest share of calls that may raise.
RAISED_SHARE_MAX = 0.001
# Calls that must return before the next kill, so that every kill hits calls in flight.
FLOWING_CALLS = 100
# How long to keep asking for the outcome of a call that raised.
ASKED_S_MAX = 60.0


class Incrementers(Threads):
    """Threads that increment the counter, and the outcomes of their calls.

    Attributes:
        returned: Results of the successful calls.
        definite: Calls that raised a definite error.
        indefinite: The indefinite errors that were raised.
    """

    def __init__(self, client: Client[bytes], threads: int) -> None:
        self.returned: list[int] = []
        self.definite: list[DefiniteError] = []
        self.indefinite: list[IndefiniteError] = []
        self.slowest_s = 0.0
        self._client = client
        super().__init__([self._run] * threads, 2 * DEADLINE_S)

    @property
    def calls(self) -> int:
        return len(self.returned) + len(self.definite) + len(self.indefinite)

    def _run(self) -> None:
        while not self.ended.is_set():
            began_s = time.monotonic()
            try:
                self.returned.append(self._client.incr(KEY))
            except DefiniteError as error:
                self.definite.append(error)
            except IndefiniteError as error:
                self.indefinite.append(error)
            self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)


def kill_leader(script: Script, cluster: RealCluster, work: Incrementers) -> None:
    """Wait for calls to return, kill the leader at a random moment, and restart it."""
    goal = work.calls + FLOWING_CALLS

    def flowing() -> bool:
        work.check_alive()
        return work.calls >= goal

    cluster.wait_until(flowing, "calls return")
    time.sleep(script.random.uniform(0.0, 1.0))
    victim = cluster.wait_for_leader()
    victim.kill()
    cluster.wait_for_leader(other_than=victim)
    time.sleep(script.random.uniform(0.0, 0.5))
    victim.spawn()
    victim.wait_until_serving()


def ask(client: Client[bytes], error: IndefiniteError) -> int | None:
    """Return the result of a call that raised, or None if it was not executed."""
    end_s = time.monotonic() + ASKED_S_MAX
    while True:
        try:
            outcome = client.outcome(error)
        except RequestError as unanswered:
            assert "expired" not in str(unanswered), f"the session expired: {error!r}"
            assert time.monotonic() < end_s, f"no outcome of {error!r}: {unanswered!r}"
            continue
        return int(outcome.result) if outcome.applied else None


def check(work: Incrementers, applied: list[int], counter: int) -> None:
    """Compare the callers' results with the stored counter."""
    seen = work.returned + applied
    twice = [number for number, count in Counter(seen).items() if count > 1]
    assert not twice, f"two calls got the same number: {twice[:5]}"
    assert counter == len(seen), f"the counter is {counter}, but {len(seen)} calls were applied"
    assert sorted(seen) == list(range(1, counter + 1)), "the numbers have gaps"
    raised = len(work.definite) + len(work.indefinite)
    assert raised <= work.calls * RAISED_SHARE_MAX, f"{raised} of {work.calls} calls raised"


def run(script: Script) -> str:
    arguments = script.arguments
    settings = ("limits.snapshot_log_bytes=1048576", "limits.snapshot_keep_log_bytes=0")
    with script.cluster(*settings) as cluster:
        cluster.start()
        cluster.wait_until_settled()
        with Client(cluster.urls, deadline_s=DEADLINE_S) as client:
            work = Incrementers(client, arguments.threads)
            started_s, kills = time.monotonic(), 0
            with work:
                while not script.is_over or kills < arguments.kills or work.calls < arguments.calls:
                    if kills < arguments.kills or not script.is_over:
                        kill_leader(script, cluster, work)
                        kills += 1
                        script.say(f"kill {kills}: {work.calls} calls")
                    work.check_alive()
                    time.sleep(0.05)
            took_s = time.monotonic() - started_s
            answers = [ask(client, error) for error in work.indefinite]
            applied = [answer for answer in answers if answer is not None]
            counter = int(client.get(KEY) or 0)
            check(work, applied, counter)
        cluster.heal()
        cluster.wait_until_converged()
        return (
            f"{work.calls} calls of {arguments.threads} threads in {took_s:.0f} s, {kills} leaders "
            f"killed: {len(work.returned)} returned, {len(work.definite)} raised a definite error, "
            f"{len(work.indefinite)} an indefinite one, of which {len(applied)} were applied; the "
            f"counter is {counter}, none counted twice; slowest call {work.slowest_s:.1f} s"
        )


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0, no_via=FINDS_THE_LEADER)
    script.add_number("--calls", 20_000, "minimum number of calls")
    script.add_number("--kills", 15, "minimum number of kills")
    script.add_number("--threads", 8, "threads that share the client")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
