"""Uses a blocking client while a signal interrupts it every few milliseconds.

    python -m tests.support.client.interrupted ADDRESS calls|raises SECONDS

The handler either uses the same client or raises. Exits with 0 if the client still works and no
reply was matched to the wrong request. The caller must kill it if it hangs.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable
from typing import Any

from raftkv import Client
from raftkv.errors import RaftKvError

EVERY_S = 0.003


class Interrupted(Exception):
    """Raised by the signal handler."""


def interrupting(handler: Callable[[], None], step: Callable[[], None], until_s: float) -> None:
    """Run a step at least once and until a deadline, while a signal keeps calling the handler."""
    is_armed = True
    signal.signal(signal.SIGALRM, lambda *_: is_armed and handler())
    try:
        signal.setitimer(signal.ITIMER_REAL, EVERY_S, EVERY_S)
        step()
        while time.monotonic() < until_s:
            step()
    finally:
        # Disarm before any call, so that a late signal cannot raise outside the step.
        is_armed = False
        signal.setitimer(signal.ITIMER_REAL, 0)


class Work:
    """The main thread's steps, each of which may be interrupted."""

    def __init__(self, client: Client[bytes]) -> None:
        self.client = client
        self.turn = 0
        self.sent = 0
        self.counted = 0
        self.lease = client.lease(20)
        self.watch = client.watch("n")
        self.seen = 0
        self.value = 0

    def echo(self) -> None:
        self.turn += 1
        word = b"turn %d" % self.turn
        assert self.client.echo(word) == word

    def count(self) -> None:
        self.sent += 1
        self.client.incr("n")
        self.counted += 1

    def pipeline(self) -> None:
        words = [b"%d of %d" % (number, self.turn) for number in range(20)]
        pipeline = self.client.pipeline()
        for word in words:
            pipeline.set("p", word).get("p")
        assert pipeline.execute()[1::2] == words

    def lock(self) -> None:
        # One lock per turn: the handler may raise before `__exit__` starts.
        with self.client.lock(f"l{self.turn}", wait_s=5):
            pass

    def shared(self) -> None:
        with self.client.semaphore(f"s{self.turn}", 2, lease=self.lease, wait_s=5):
            pass

    def follow(self) -> None:
        # An event counts as seen even if the handler raised before the caller received it.
        is_whole = self.watch.revision <= self.seen
        change = self.watch.next_change(timeout_s=0.01)
        if change is not None:
            assert change.revision > self.seen
            value = int(change.events[0].value or 0)
            assert value == self.value + 1 or not is_whole
            self.seen, self.value = change.revision, value

    def session(self) -> None:
        session = self.client.session()
        session.set("own", "1")
        assert session.get("own") == b"1"

    def steps(self) -> list[Callable[[], None]]:
        return [
            self.echo, self.count, self.pipeline, self.lock, self.shared, self.follow, self.session
        ]  # fmt: skip


def main(address: str, kind: str, seconds: float) -> None:
    with Client(address, connections_max=2, deadline_s=20) as client:
        client.flushall()
        work = Work(client)
        inner: list[int] = []
        depth = 0

        def call() -> None:
            nonlocal depth
            if depth < 3:  # The handler itself may be interrupted.
                depth += 1
                inner.append(client.incr("inner"))
                depth -= 1

        def fail() -> None:
            raise Interrupted

        interruptions = errors = 0
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            for step in work.steps():
                try:
                    if kind == "calls":
                        interrupting(call, step, until_s=0.0)
                    else:
                        interrupting(fail, step, until_s=end_s)
                except Interrupted:
                    interruptions += 1
                except RaftKvError as error:
                    # Another turn's lock may still be held; no other error is allowed.
                    errors += 1
                    if type(error).__name__ not in ("LockTimeoutError", "LeaseLostError"):
                        raise
        after(client, work)
        assert len(set(inner)) == len(inner) == int(client.get("inner") or 0)
        print(f"{work.turn} turns, {len(inner)} calls, {interruptions} interruptions, {errors}")


def after(client: Client[bytes], work: Work) -> None:
    """Check that nothing was lost."""
    permits: Any = client._pool._permits
    assert not permits.callers
    began_s = time.monotonic()
    for step in work.steps():
        step()
    assert work.counted <= int(client.get("n") or 0) <= work.sent
    session = client._sessions.current if client._sessions else None
    assert session is not None
    while session._unfinished:
        assert time.monotonic() - began_s < 20, session._unfinished
        time.sleep(0.01)
    assert work.lease.remaining() > 0


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], float(sys.argv[3]))
