"""Clients that record every request, its times and its reply.

Each client sends one command at a time over a raw socket and never retries. Clients share a few
keys; a key is retired after 200 operations or 8 unknown outcomes
(`tests.support.linearizability.retirement`). Some keys come in pairs that are accessed only in
transactions. Some clients follow MOVED, others use `RAFT ROUTING proxy`; some of each use lease
reads.

A reply is recorded as `ok`, and a definite error as `refused`. An UNKNOWN reply, a client timeout
or a connection lost after sending is `unknown`. Any other error fails the run.

The clients run on an event loop in their own thread. With `--plant` they record wrong results on
purpose, to test the checker.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import threading
import time
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

import hiredis
import uvloop

from tests.support.cluster.wire import AsyncWire, Endpoint, access_of
from tests.support.linearizability.history import Operation, Outcome, Value, value_of
from tests.support.linearizability.retirement import KeyRetirement

# The operation whose results each of these plants replaces with older ones.
_STALE = {"stale-read": "get", "stale-transaction": "pairget"}
PLANTS = (*_STALE, "lost-write", "double-apply")
# With `--plant`, one in this many eligible results is falsified.
_PLANT_EVERY = 25
CONNECT_TIMEOUT_S = 0.5
LOGIN_TIMEOUT_S = 2.0
BACK_OFF_S = 0.01
# Client timeouts, from the shortest failover to longer than any server deadline.
PATIENCE_S = (0.4, 0.8, 1.5, 5.0)
_DEFINITE = ("MOVED", "CLUSTERDOWN", "NOTAPPLIED", "TRYAGAIN", "LOADING")
_FULL = "ERR max number of clients reached"

# Operations and their weights, for each kind of key.
_REGISTER = (
    ("get", 40), ("set", 26), ("getset", 8), ("setnx", 8), ("setxx", 8), ("getdel", 4),
    ("del", 4), ("exists", 2),
)  # fmt: skip
_COUNTER = (("incrby", 60), ("get", 36), ("del", 4))
_APPENDED = (("append", 55), ("get", 40), ("strlen", 5))
_PAIRED = (("pairset", 36), ("pairmove", 14), ("pairget", 40), ("get", 10))
_SLOTS = (_REGISTER, _COUNTER, _APPENDED, _PAIRED)
READS = frozenset({"get", "exists", "strlen", "pairget"})
_COMMANDS = {
    "get": ("GET",), "set": ("SET",), "getset": ("GETSET",), "setnx": ("SETNX",),
    "setxx": ("SET",), "getdel": ("GETDEL",), "del": ("DEL",), "exists": ("EXISTS",),
    "incrby": ("INCRBY",), "append": ("APPEND",), "strlen": ("STRLEN",),
}  # fmt: skip


# Transactions on a key and its partner. Each step is (kind, uses the partner, writes the value).
_TRANSACTIONS = {
    "pairset": (("set", False, True), ("set", True, True)),
    "pairmove": (("getdel", False, False), ("set", True, True)),
    "pairget": (("get", False, False), ("get", True, False)),
}


def now_us() -> int:
    """Return the current time on the history's clock."""
    return time.monotonic_ns() // 1000


def steps_of(kind: str, key: str, arguments: Sequence[Value]) -> tuple[tuple[Value, ...], ...]:
    """Return the steps of a transaction in the format of the checker's models."""
    return tuple(
        (inner, partner_of(key) if is_partner else key, *(arguments if has_value else ()))
        for inner, is_partner, has_value in _TRANSACTIONS[kind]
    )


def is_read(operation: Operation) -> bool:
    """Whether an operation is read-only."""
    if operation.kind == "transaction":
        return all(isinstance(step, tuple) and step[0] in READS for step in operation.arguments)
    return operation.kind in READS


def partner_of(key: str) -> str:
    """Return the key that is only used together with this one."""
    return f"{key}'"


def request(kind: str, key: str, arguments: Sequence[Value]) -> bytes:
    """Return the bytes of one operation."""
    if kind in _TRANSACTIONS:
        steps = steps_of(kind, key, arguments)
        inside = [[*_COMMANDS[str(step[0])], *map(str, step[1:])] for step in steps]
        counted = [str(word) for one in inside for word in (len(one), *one)]
        return bytes(hiredis.pack_command(("KV", "EXEC", "0", str(len(inside)), *counted)))
    words = [*_COMMANDS[kind], key, *(str(one) for one in arguments)]
    if kind == "setxx":
        words.append("XX")
    return bytes(hiredis.pack_command(tuple(words)))


def result_of(kind: str, reply: Any) -> Value:
    """Convert a reply to the format of the checker's models."""
    if kind == "setxx":
        return int(reply is not None)
    return value_of(reply)


def judge(reply: Any) -> Outcome | None:
    """Classify a reply; return None for an unexpected error."""
    if not isinstance(reply, hiredis.ReplyError):
        return Outcome.OK
    text = str(reply)
    word = text.split(" ", 1)[0]
    if word in _DEFINITE or text.startswith(_FULL):
        return Outcome.REFUSED
    return Outcome.UNKNOWN if word == "UNKNOWN" else None


async def _connect(address: str) -> AsyncWire:
    async with asyncio.timeout(LOGIN_TIMEOUT_S if access_of(address) else CONNECT_TIMEOUT_S):
        return await AsyncWire.open(address)


class Recorder:
    """The history and the operations in flight."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        # Time of each write acknowledgement, for measuring gaps and progress.
        self.acknowledged_us: list[int] = []
        self.in_flight = 0
        self.problems: list[str] = []
        self.refusals: Counter[str] = Counter()

    def add(
        self,
        client: str,
        kind: str,
        key: str,
        arguments: tuple[Value, ...],
        called_us: int,
        outcome: Outcome,
        result: Value = None,
        returned_us: int = 0,
    ) -> None:
        """Record an operation; by default, it ends now."""
        returned_us = returned_us or now_us()
        if outcome is Outcome.OK and kind not in READS:
            self.acknowledged_us.append(returned_us)
        keys: tuple[str, ...] = (key,)
        if kind in _TRANSACTIONS:
            kind, keys, arguments = (
                "transaction", (key, partner_of(key)), steps_of(kind, key, arguments)
            )  # fmt: skip
        self.operations.append(
            Operation(
                client=client, kind=kind, keys=keys, arguments=arguments, called_us=called_us,
                returned_us=returned_us, outcome=outcome, result=result,
            )
        )  # fmt: skip


class Client:
    """A sequential client; one lane of the history."""

    def __init__(
        self, load: Load, name: str, dice: random.Random,
        *, proxied: bool, leased: bool, patience_s: float,
    ) -> None:  # fmt: skip
        self.name = name
        self._load = load
        self._dice = dice
        self._settings = [("RAFT", "ROUTING", "proxy")] if proxied else []
        if leased:
            self._settings.append(("RAFT", "READS", "lease"))
        self._patience_s = patience_s
        self._address = dice.choice(load.addresses)
        self._connection: AsyncWire | None = None
        self._numbers = itertools.count(1)

    async def run(self) -> None:
        load = self._load
        while not load.stopping:
            connection = await self._connected()
            if connection is None:
                self._address = self._dice.choice(load.addresses)
                await asyncio.sleep(BACK_OFF_S)
                continue
            slot = self._dice.randrange(load.slots)
            choices = _SLOTS[slot % len(_SLOTS)]
            (kind,) = self._dice.choices(
                [kind for kind, _ in choices], [weight for _, weight in choices]
            )
            key = load.keys.begin(slot)
            outcome = await self.perform(connection, kind, key, self._arguments(kind))
            if kind not in READS:
                load.keys.end(key, outcome)
            if outcome is Outcome.REFUSED:
                await asyncio.sleep(BACK_OFF_S)
            elif load.think_s:
                await asyncio.sleep(load.think_s * self._dice.uniform(0.5, 1.5))
        self._drop()

    def _arguments(self, kind: str) -> tuple[Value, ...]:
        if kind in ("set", "getset", "setnx", "setxx", "pairset", "pairmove"):
            return (f"{self.name}.{next(self._numbers)}",)
        if kind == "incrby":
            return (self._dice.randint(1, 9),)
        return (f"{self.name}.{next(self._numbers)};",) if kind == "append" else ()

    async def _connected(self) -> AsyncWire | None:
        if self._connection is None:
            connection = None
            try:
                connection = await _connect(self._address)
                for words in self._settings:
                    connection.send(hiredis.pack_command(words))
                    async with asyncio.timeout(CONNECT_TIMEOUT_S):
                        if await connection.read() != b"OK":
                            connection.close()
                            return None
            except OSError, TimeoutError:
                if connection is not None:
                    connection.close()
                return None
            self._connection = connection
        return self._connection

    def _drop(self, address: str | None = None) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._address = address or self._dice.choice(self._load.addresses)

    async def perform(
        self, connection: AsyncWire, kind: str, key: str, arguments: tuple[Value, ...]
    ) -> Outcome:
        """Send one operation, record it, and return its outcome."""
        recorder = self._load.recorder
        plant = self._load.plant_for(kind, self._dice)
        data = request(kind, key, arguments)
        called_us = now_us()
        if plant == "lost-write":
            result = await self._load.lie_about(kind, connection, key, arguments)
            if result is None:
                self._drop()
                return Outcome.REFUSED
            recorder.add(self.name, kind, key, arguments, called_us, Outcome.OK, result)
            return Outcome.OK
        recorder.in_flight += 1
        try:
            connection.send(data * 2 if plant == "double-apply" else data)
            async with asyncio.timeout(self._patience_s):
                reply = await connection.read()
                if plant == "double-apply":
                    await connection.read()
        except OSError, TimeoutError:
            self._drop()
            recorder.add(self.name, kind, key, arguments, called_us, Outcome.UNKNOWN)
            return Outcome.UNKNOWN
        finally:
            recorder.in_flight -= 1
        outcome = judge(reply)
        if outcome is None:
            recorder.problems.append(f"{self.name}: {kind} {key}: {reply}")
            outcome = Outcome.UNKNOWN
        if outcome is not Outcome.OK:
            words = str(reply).split(" ")
            recorder.refusals[words[0] if words[0] == "MOVED" else " ".join(words[:3])] += 1
            recorder.add(self.name, kind, key, arguments, called_us, outcome)
            self._follow(reply)
            return outcome
        result = result_of(kind, reply)
        if plant in _STALE:
            result = self._load.stale(key, result)
        else:
            self._load.remember(kind, key, result)
        recorder.add(self.name, kind, key, arguments, called_us, outcome, result)
        return outcome

    def _follow(self, reply: hiredis.ReplyError) -> None:
        words = str(reply).split(" ")
        is_moved = words[0] == "MOVED" and len(words) == 3
        self._drop(Endpoint(words[2], access_of(self._address)) if is_moved else None)


class Load:
    """Concurrent recording clients, as a context manager.

    Args:
        addresses: Client addresses of all nodes.
        clients: Number of clients.
        dice: Chooses the requests, but not their timing.
        slots: Keys in use at once: registers, counters, append keys and pairs.
        think_s: Pause of a client after each operation.
        plant: One of `PLANTS`.

    Attributes:
        recorder: Holds the history.
        keys: Allocates the keys.
        planted: The falsified results.
    """

    def __init__(
        self,
        addresses: list[str],
        *,
        clients: int,
        dice: random.Random,
        slots: int = 8,
        think_s: float = 0.0,
        plant: str | None = None,
        proxied_share: float = 0.3,
    ) -> None:
        self.addresses = addresses
        self.slots = slots
        self.think_s = think_s
        self.recorder = Recorder()
        self.keys = KeyRetirement("k")
        self.planted = 0
        self.stopping = False
        self._plant = plant
        self._older: dict[str, deque[Value]] = {}
        proxied = round(clients * proxied_share)
        self.clients = [
            Client(
                self,
                f"c{number}",
                random.Random(dice.getrandbits(64)),
                proxied=number >= clients - proxied,
                leased=number % 3 == 2,
                patience_s=PATIENCE_S[number % len(PATIENCE_S)],
            )
            for number in range(clients)
        ]
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="load", daemon=True)
        self._failure: BaseException | None = None
        self.started_us = 0
        self.ended_us = 0

    def __enter__(self) -> Load:
        self.started_us = now_us()
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.stop()
        if kind is None:
            self.check_alive()

    def stop(self) -> None:
        """Let every client finish its operation, then stop the thread."""
        self.stopping = True
        if self._thread.is_alive():
            self._thread.join(max(PATIENCE_S) + 10)
        self.ended_us = self.ended_us or now_us()

    def check_alive(self) -> None:
        """Fail if a client has hit an error."""
        if self._failure is not None:
            raise AssertionError("a client failed") from self._failure
        if self.recorder.problems:
            raise AssertionError(f"unexpected replies: {self.recorder.problems[:5]}")

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_until_complete(self._run_clients())
        except BaseException as error:
            self._failure = error
        finally:
            self.ended_us = now_us()
            self._loop.close()

    async def _run_clients(self) -> None:
        async with asyncio.TaskGroup() as group:
            for client in self.clients:
                group.create_task(client.run())

    # --------------------------------------------------------------- queries

    @property
    def acknowledged(self) -> int:
        """How many writes were acknowledged so far."""
        return len(self.recorder.acknowledged_us)

    def wait_for_flight(self, limit_s: float = 0.5) -> int:
        """Wait until operations are in flight; return their number."""
        end_s = time.monotonic() + limit_s
        while not (count := self.recorder.in_flight) and time.monotonic() < end_s:
            time.sleep(0.0005)
        return count

    # ---------------------------------------------------------------- probes

    def probe(self, name: str, address: str) -> Probe:
        """Return a separate reader with a persistent connection."""
        return Probe(self, name, address)

    def submit(self, work: Any) -> Future[Any]:
        """Run a coroutine on the clients' loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    # ---------------------------------------------------------- planted bugs

    def plant_for(self, kind: str, dice: random.Random) -> str | None:
        """Return the bug to plant in this operation, if any."""
        wanted = {
            "lost-write": ("append", "incrby", "set"), "double-apply": ("append", "incrby"),
            **{plant: (read,) for plant, read in _STALE.items()},
        }.get(self._plant or "", ())  # fmt: skip
        if kind not in wanted or dice.randrange(_PLANT_EVERY):
            return None
        if self._plant == "double-apply":
            self.planted += 1
        return self._plant

    def remember(self, kind: str, key: str, value: Value) -> None:
        if kind == _STALE.get(self._plant or ""):
            older = self._older.setdefault(key, deque(maxlen=20))
            if not older or older[-1] != value:
                older.append(value)

    def stale(self, key: str, value: Value) -> Value:
        """Return a much older value of the key, if it differs from the current one."""
        older = self._older.get(key)
        if not older or len(older) < 10 or older[0] == value:
            return value
        self.planted += 1
        return older[0]

    async def lie_about(
        self, kind: str, connection: AsyncWire, key: str, arguments: tuple[Value, ...]
    ) -> Value:
        """Return the result that an unsent write would have had, or None if unknown."""
        if kind == "set":
            self.planted += 1
            return "OK"
        try:
            connection.send(request("get", key, ()))
            async with asyncio.timeout(1.0):
                reply = await connection.read()
        except OSError, TimeoutError:
            return None
        if isinstance(reply, hiredis.ReplyError):
            return None
        self.planted += 1
        if kind == "incrby":
            return int(reply or 0) + int(str(arguments[0]))
        return len(reply or b"") + len(str(arguments[0]))


class Probe:
    """A reader that connects before a fault and keeps its connection throughout."""

    def __init__(self, load: Load, name: str, address: str) -> None:
        self._load = load
        self._name = name
        self._address = address
        self._connection: AsyncWire | None = None

    def connect(self) -> bool:
        """Connect and send one request; return whether it succeeded."""
        return bool(self._load.submit(self._connect()).result())

    async def _connect(self) -> bool:
        try:
            self._connection = await _connect(self._address)
            return (await self._read_all(1.0))["ok"] > 0
        except OSError, TimeoutError:
            return False

    def ask(self, patience_s: float) -> Future[Counter[str]]:
        """Send a read of every key in use, without waiting for the replies.

        Returns:
            Outcomes by name, once all are known. The history records each read as invoked now, so
            the checker detects stale replies.
        """
        return self._load.submit(self._read_all(patience_s))

    async def _read_all(self, patience_s: float) -> Counter[str]:
        connection = self._connection
        assert connection is not None
        load = self._load
        outcomes: Counter[str] = Counter()
        keys = [load.keys.begin(slot) for slot in range(load.slots)]
        called_us = now_us()
        connection.send(b"".join(request("get", key, ()) for key in keys))
        for key in keys:
            outcome: Outcome | None = Outcome.UNKNOWN
            result: Value = None
            if not outcomes["unknown"]:
                with contextlib.suppress(OSError, TimeoutError):
                    async with asyncio.timeout(patience_s):
                        reply = await connection.read()
                    outcome = judge(reply)
                    if outcome is Outcome.OK:
                        result = result_of("get", reply)
            if outcome is None:
                load.recorder.problems.append(f"{self._name}: {reply}")
                outcome = Outcome.UNKNOWN
            outcomes[outcome.value] += 1
            load.recorder.add(self._name, "get", key, (), called_us, outcome, result)
        return outcomes

    def close(self) -> None:
        connection = self._connection
        if connection is not None:
            self._load.submit(_close(connection)).result()


async def _close(connection: AsyncWire) -> None:
    connection.close()
