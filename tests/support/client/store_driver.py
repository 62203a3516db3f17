"""Runs the conversations of leases and recipes against a store, without clients or sockets.

Simulated time advances only during pauses and requests. Any request or reply may be lost, which
leaves its outcome unknown. Several conversations are interleaved step by step, in time order.
"""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable
from functools import cached_property
from typing import Any

from raftkv.client.calls import Call
from raftkv.client.conversations import Environment, Steps
from raftkv.client.retry_policy import Pause
from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ConnectFailedError, OutcomeUnknownError, RaftKvError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.store import KvStore
from raftkv.server.commands.registry import standard_commands
from raftkv.types import NullArray, Pairs
from tests.support.kv.driver import apply, apply_scripts, check_invariants, scripting

TABLE = standard_commands()


def reply_of(result: Any) -> Any:
    """Convert a result to the reply that a RESP3 client receives."""
    if isinstance(result, ErrorReply):
        return CommandError(result.message)
    if isinstance(result, NullArray):
        return None
    if isinstance(result, Pairs):
        items = [reply_of(one) for one in result]
        return dict(zip(items[::2], items[1::2], strict=True))
    if isinstance(result, list):
        return [reply_of(one) for one in result]
    return result.encode() if isinstance(result, str) else result


class World:
    """A store, a simulated clock, and the conversations that use them.

    Attributes:
        store: Executes all requests.
        now_s: The shared clock, which is also lease time.
        lose: Chooses a request's fate: "" for no loss, "request" or "reply" to lose that, or
            "unreachable" if the client knows that it was not sent.
    """

    def __init__(self, seed: int = 0) -> None:
        self.store = KvStore()
        self.now_s = 1000.0
        self.random = random.Random(seed)
        self.lose: Callable[[tuple[bytes, ...]], str] = lambda words: ""
        self.env = Environment(lambda: self.now_s, self.random.random)
        self.sent: list[tuple[bytes, ...]] = []
        self._waiting: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def upgraded(self):
        """Switch the store to the newest cluster version, and return this world."""
        apply(self.store, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])
        return self

    def ask[T](self, call: Call[T]) -> T:
        """Execute a call."""
        words = call.request.arguments
        self.sent.append(words)
        lost = self.lose(words)
        if lost == "unreachable":
            raise ConnectFailedError("no node could be reached")
        if lost == "request":
            raise OutcomeUnknownError("timeout")
        reply = self.execute(*words)
        if len(self.sent) % 100 == 0:
            check_invariants(self.store)
        if lost == "reply":
            raise OutcomeUnknownError("timeout")
        return call.result(reply)

    def execute(self, *words: bytes | str) -> Any:
        """Execute a request and return its reply."""
        raw = [word.encode() if isinstance(word, str) else word for word in words]
        try:
            command = TABLE.resolve(raw).parse(raw, Limits())
        except CommandError as error:
            return error
        now_ms = int(self.now_s * 1000)
        stamp = (now_ms, now_ms, self.random.getrandbits(63))
        if raw[0] == b"EVAL":
            (result,) = apply_scripts(self.store, self._scripts, stamp, [command])
        else:
            payload = encode_batch(*stamp, [command])
            (result,) = self.store.apply(self.store.applied_index + 1, payload)
        return reply_of(result)

    @cached_property
    def _scripts(self):
        return scripting()

    def start[T](self, steps: Steps[T], ended: Callable[[T], None], *, failed: Any = None) -> None:
        """Start a conversation, which `run` advances."""

        def step(answer: object, failure: RaftKvError | None) -> None:
            try:
                effect = steps.send(answer) if failure is None else steps.throw(failure)
            except StopIteration as stop:
                ended(stop.value)
                return
            except RaftKvError as error:
                if failed is None:
                    raise
                failed(error)
                return
            if isinstance(effect, Pause):
                self.after(effect.seconds, lambda: step(None, None))
                return
            try:
                got, error = self.ask(effect.call), None
            except RaftKvError as caught:
                got, error = None, caught
            self.after(self.random.uniform(0.001, 0.01), lambda: step(got, error))

        self.after(0, lambda: step(None, None))

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule an action after a delay."""
        heapq.heappush(self._waiting, (self.now_s + max(0.0, seconds), next(self._order), action))

    def run(self, seconds: float | None = None) -> None:
        """Advance time until nothing is waiting."""
        end_s = self.now_s + (10**6 if seconds is None else seconds)
        while self._waiting and self._waiting[0][0] <= end_s:
            self.now_s, _, action = heapq.heappop(self._waiting)
            action()
        if seconds is not None:
            self.now_s = end_s

    def drive[T](self, steps: Steps[T]) -> T:
        """Run one conversation to its end."""
        ended: list[T] = []
        failures: list[RaftKvError] = []
        self.start(steps, ended.append, failed=failures.append)
        while not ended and not failures:
            self.now_s, _, action = heapq.heappop(self._waiting)
            action()
        if failures:
            raise failures[0]
        return ended[0]
