"""Clients that write during faults, and check what must be stored afterwards.

Each key has one writer, which numbers its writes. A writer sends pipelines of random length to the
presumed leader: half of its writes go to a few hot keys and half to new ones, some are INCRs, and
it occasionally reads one of its keys. It never retries.

During the run, and on every node at the end:

* a key holds its last acknowledged write, or a later one of unknown outcome;
* a write that failed definitely (MOVED, CLUSTERDOWN, NOTAPPLIED) is not visible;
* a counter is at least the number of acknowledged INCRs and at most that plus the unknown ones, and
  its replies only increase;
* a read that starts after an acknowledgement sees that write.

Writers wait for a reply at least as long as the server may take. So a write whose connection was
lost can only take effect before the next acknowledged one.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tests.support.cluster.wire import Endpoint, ReplyError, Wire, access_of, encode
from tests.support.threads import Threads

HOT_KEYS = 12
PIPELINE_MAX = 12
DEFINITE = ("MOVED", "CLUSTERDOWN", "NOTAPPLIED")
# No write has the number 0, so it means "never written".
_NEVER = 0


class BrokenPromiseError(AssertionError):
    """A reply or a final value that no order of the writes explains."""


@dataclass(slots=True)
class KeyHistory:
    """The known outcomes of the writes to one key, by write number."""

    acknowledged: int = _NEVER
    unknown: list[int] = field(default_factory=list)

    def acknowledge(self, number: int) -> None:
        self.acknowledged = number
        self.unknown = [one for one in self.unknown if one > number]

    @property
    def allowed(self) -> list[int]:
        return [self.acknowledged, *self.unknown]


@dataclass(slots=True)
class CounterHistory:
    """The numbers of acknowledged and unknown INCRs of one client, and its last reply."""

    key: str
    acknowledged: int = 0
    unknown: int = 0
    last: int = 0

    def acknowledge(self, value: int) -> None:
        if value <= self.last:
            raise BrokenPromiseError(f"INCR {self.key} answered {value} after {self.last}")
        self.acknowledged += 1
        self.check(value)
        self.last = value

    def check(self, value: int) -> None:
        least, most = max(self.acknowledged, self.last), self.acknowledged + self.unknown
        if not least <= value <= most:
            raise BrokenPromiseError(f"{self.key} is {value}; allowed: {least}..{most}")


@dataclass(slots=True)
class Totals:
    """Counters for all writers of one run."""

    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    reads: int = 0
    keys: int = 0
    longest_gap_s: float = 0.0
    refusals: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        kinds = ", ".join(f"{count} {kind}" for kind, count in self.refusals.most_common())
        return (
            f"{self.acknowledged} writes acknowledged, {self.unknown} unknown, "
            f"{self.refused} refused ({kinds or 'none'}), {self.reads} reads, {self.keys} keys, "
            f"longest gap {self.longest_gap_s:.2f} s"
        )


class Writer:
    """One writing client, in its own thread.

    Attributes:
        histories: Write history by key.
        in_flight: Whether it is waiting for replies.
    """

    def __init__(
        self,
        name: str,
        addresses: list[str],
        random_source: random.Random,
        *,
        think_s: float = 0.0,
    ) -> None:
        self.name = name
        self._think_s = think_s
        self.histories: dict[str, KeyHistory] = {}
        self.counted = Totals()
        self.counter = CounterHistory(f"{name}:counter")
        self.in_flight = False
        self.last_success_s = time.monotonic()
        self._addresses = addresses
        self._random = random_source
        self._target = random_source.choice(addresses)
        self._wire: Wire | None = None
        self._number = 0

    # ------------------------------------------------------------------ the loop

    def run(self, ended: threading.Event) -> None:
        self.last_success_s = time.monotonic()
        try:
            while not ended.is_set():
                if self._wire is None and not self._connect():
                    time.sleep(0.02)
                elif self._random.random() < 0.1:
                    self._read_one()
                else:
                    self._write_some()
                if self._think_s:
                    time.sleep(self._think_s)
        finally:
            self._disconnect()

    def _connect(self) -> bool:
        try:
            self._wire = Wire(self._target, connect_timeout_s=2.0)
        except OSError:
            self._target = self._random.choice(self._addresses)
            return False
        return True

    def _disconnect(self) -> None:
        if self._wire is not None:
            self._wire.close()
        self._wire = None

    def _write_some(self) -> None:
        commands: list[tuple[str | bytes | int, ...]] = []
        writes: list[tuple[str, int]] = []
        for _ in range(self._random.randint(1, PIPELINE_MAX)):
            self._number += 1
            key = self._choose_key()
            writes.append((key, self._number))
            if key == self.counter.key:
                commands.append(("INCR", key))
            else:
                padding = "x" * self._random.randint(0, 200)
                commands.append(("SET", key, f"{self._number}:{padding}"))
        replies = self._exchange(commands)
        for position, (key, number) in enumerate(writes):
            self._note(key, number, replies[position] if position < len(replies) else None)
        if any(isinstance(reply, ReplyError) for reply in replies) or len(replies) < len(writes):
            self._change_target(replies)

    def _choose_key(self) -> str:
        chance = self._random.random()
        if chance < 0.05:
            return self.counter.key
        if chance < 0.5:
            return f"{self.name}:hot:{self._random.randrange(HOT_KEYS)}"
        return f"{self.name}:new:{self._number}"

    def _exchange(self, commands: list[tuple[str | bytes | int, ...]]) -> list[Any]:
        """Send the requests; return the replies that arrive before the connection ends."""
        assert self._wire is not None
        replies: list[Any] = []
        self.in_flight = True
        try:
            self._wire.send(b"".join(encode(*command) for command in commands))
            for _ in commands:
                replies.append(self._wire.read())
        except TimeoutError:
            raise BrokenPromiseError(f"{self._target} left {commands[0]!r} without reply") from None
        except OSError:
            pass
        finally:
            self.in_flight = False
        return replies

    def _note(self, key: str, number: int, reply: Any) -> None:
        """Record the outcome of one write; None means no reply."""
        history = self.histories.setdefault(key, KeyHistory())
        if reply is None or (isinstance(reply, ReplyError) and str(reply).startswith("UNKNOWN")):
            self.counted.unknown += 1
            if key == self.counter.key:
                self.counter.unknown += 1
            else:
                history.unknown.append(number)
        elif isinstance(reply, ReplyError):
            word = str(reply).split(" ", 1)[0]
            if word not in DEFINITE:
                raise BrokenPromiseError(f"{self._target} answered a plain write with {reply}")
            self.counted.refused += 1
            self.counted.refusals[word] += 1
        else:
            self._note_success(key, number, reply, history)

    def _note_success(self, key: str, number: int, reply: Any, history: KeyHistory) -> None:
        self.counted.acknowledged += 1
        now_s = time.monotonic()
        self.counted.longest_gap_s = max(self.counted.longest_gap_s, now_s - self.last_success_s)
        self.last_success_s = now_s
        if key == self.counter.key:
            self.counter.acknowledge(reply)
        elif reply == b"OK":
            history.acknowledge(number)
        else:
            raise BrokenPromiseError(f"SET {key} answered {reply!r}")

    def _change_target(self, replies: list[Any]) -> None:
        """Follow a redirect, or else try any node."""
        self._disconnect()
        self._target = self._random.choice(self._addresses)
        for reply in replies:
            if isinstance(reply, ReplyError) and str(reply).startswith("MOVED"):
                self._target = Endpoint(str(reply).split()[2], access_of(self._target))

    def _read_one(self) -> None:
        """Read a previously written key while nothing else is in flight."""
        hot = [key for key in self.histories if ":hot:" in key]
        if not hot:
            self._write_some()
            return
        key = self._random.choice(hot)
        replies = self._exchange([("GET", key)])
        if not replies or isinstance(replies[0], ReplyError):
            self._change_target(replies)
            return
        number = self.check_value(key, replies[0], self._target)
        if number:
            self.histories[key].acknowledge(number)
        self.counted.reads += 1

    # ------------------------------------------------------------------- checks

    def check_value(self, key: str, value: bytes | None, where: str) -> int:
        """Return the number of the write that stored a value.

        Raises:
            BrokenPromiseError: The key must not hold this value.
        """
        number = _NEVER if value is None else int(value.split(b":", 1)[0])
        allowed = self.histories[key].allowed
        if number not in allowed:
            raise BrokenPromiseError(
                f"{key} on {where} shows write {number}; allowed: {allowed} (0: none)"
            )
        return number

    def check_node(self, address: str) -> None:
        """Compare every key with what one node has applied."""
        keys = list(self.histories)
        with Wire(address) as wire:
            assert wire.call("RAFT", "READS", "stale") == b"OK"
            assert wire.call("READONLY") == b"OK"
            for first in range(0, len(keys), 500):
                part = keys[first : first + 500]
                for key, value in zip(part, wire.call("MGET", *part), strict=True):
                    if key == self.counter.key:
                        self.counter.check(int(value or 0))
                    else:
                        self.check_value(key, value, address)


class Load(Threads):
    """Several concurrent writers.

    Args:
        addresses: Client addresses of all nodes.
        writers: Number of writers.
        random_source: Chooses the writes, but not their timing.
        prefix: Prefix of every key, so that several loads can share a cluster.
        think_s: Pause of a writer between two pipelines, in seconds.
    """

    def __init__(
        self,
        addresses: list[str],
        *,
        writers: int,
        random_source: random.Random,
        prefix: str = "w",
        think_s: float = 0.0,
    ) -> None:
        super().__init__()
        self.writers = [
            Writer(
                f"{prefix}{number}",
                addresses,
                random.Random(random_source.getrandbits(64)),
                think_s=think_s,
            )
            for number in range(writers)
        ]

    def __enter__(self) -> Load:
        self.works = [partial(writer.run, self.ended) for writer in self.writers]
        return super().__enter__()

    @property
    def acknowledged(self) -> int:
        return sum(writer.counted.acknowledged for writer in self.writers)

    @property
    def in_flight(self) -> int:
        """Number of writers that are waiting for replies."""
        return sum(writer.in_flight for writer in self.writers)

    def check(self, addresses: list[str]) -> None:
        """Compare every key of every writer on every node."""
        for writer in self.writers:
            for address in addresses:
                writer.check_node(address)

    def totals(self) -> Totals:
        total = Totals()
        for writer in self.writers:
            counted = writer.counted
            total.acknowledged += counted.acknowledged
            total.refused += counted.refused
            total.unknown += counted.unknown
            total.reads += counted.reads
            total.keys += len(writer.histories)
            total.longest_gap_s = max(total.longest_gap_s, counted.longest_gap_s)
            total.refusals += counted.refusals
        return total


def fill(address: str, *, prefix: str, count: int, value_bytes: int) -> dict[str, bytes]:
    """Write `count` keys through the leader, and return them."""
    written = {
        f"{prefix}:{number}": b"%d:" % number + b"v" * value_bytes for number in range(count)
    }
    items = list(written.items())
    with Wire(address) as wire:
        for first in range(0, count, 100):
            part = items[first : first + 100]
            replies = wire.pipeline([("SET", key, value) for key, value in part])
            assert replies == [b"OK"] * len(part), replies
    return written


def read_all(address: str, keys: list[str]) -> dict[str, bytes | None]:
    """Read from one node's local state, without contacting other nodes."""
    found: dict[str, bytes | None] = {}
    with Wire(address) as wire:
        assert wire.call("RAFT", "READS", "stale") == b"OK"
        for first in range(0, len(keys), 500):
            part = keys[first : first + 500]
            found.update(zip(part, wire.call("MGET", *part), strict=True))
    return found


@contextlib.contextmanager
def repeating(
    address: str, name: str, requests: list[tuple[str | bytes | int, ...]], pause_s: float = 0.01
) -> Iterator[None]:
    """Let a named client send the same pipeline until the block ends or its node goes away."""

    def repeat() -> None:
        with contextlib.suppress(OSError), Wire(address) as wire:
            wire.call("CLIENT", "SETNAME", name)
            while not threads.ended.wait(pause_s):
                wire.pipeline(requests)

    threads = Threads([repeat])
    with threads:
        yield
