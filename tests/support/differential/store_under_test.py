"""Our side of the comparison: command table, parsers, batch codec and store, without sockets."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from io import BytesIO
from random import Random
from typing import Any

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.catalog.result_keys import client_result
from raftkv.kv.catalog.table import Opcode
from raftkv.kv.lua.dry_run import has_script
from raftkv.kv.store import KvStore
from raftkv.resp.encoder import encode
from raftkv.server.clients.multi import ABORTED
from raftkv.server.command_table import Kind, check_allowed_in_transaction
from raftkv.types import NullArray
from tests.support.cluster import wire
from tests.support.differential.replies import Failed, Simple, read_reply
from tests.support.kv.driver import apply, apply_scripts, scripting
from tests.support.server.command_table import TABLE
from tests.support.server.harness import Node

# The last cluster version whose streams follow Redis 7.0. Today's follow Redis 7.2 and later.
STREAMS_OF_7_0 = 3


class StoreUnderTest:
    """A store that executes each request in its own batch."""

    def __init__(self, limits: Limits | None = None, version: int = NEWEST) -> None:
        self.store = KvStore()
        self.limits = limits or Limits()
        self.table = TABLE
        self.protocol = 2
        self.database = 0
        self.seeds = Random(1)
        self.scripts = scripting(self.limits)
        apply(self.store, [(int(Opcode.SET_LEVEL), version)])

    def call(self, *arguments: bytes) -> Any:
        """Execute one request at the current wall time and return its reply."""
        return self.call_at(time.time_ns() // 1_000_000, *arguments)

    def pipeline(self, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        """Execute requests in one batch at the current wall time."""
        return self.pipeline_at(time.time_ns() // 1_000_000, requests)

    def call_at(self, log_time_ms: int, *arguments: bytes) -> Any:
        """Execute one request at a chosen log time and return its reply."""
        return self.pipeline_at(log_time_ms, [arguments])[0]

    def pipeline_at(self, log_time_ms: int, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        """Execute requests in one batch; a parse error becomes that request's reply."""
        seed = self.seeds.getrandbits(63)
        stored = [self._stored(list(arguments)) for arguments in requests]
        understood = [self._understand(arguments) for arguments in stored]
        commands = [one for one in understood if isinstance(one, tuple)]
        if any(map(has_script, commands)):
            results = iter(
                apply_scripts(self.store, self.scripts, (log_time_ms, 0, seed), commands)
            )
        else:
            payload = encode_batch(log_time_ms, 0, seed, commands)
            results = iter(self.store.apply(self.store.applied_index + 1, payload))
        values = [next(results) if isinstance(one, tuple) else one for one in understood]
        if self.database:
            values = [
                client_result(words, value, self.database)
                for words, value in zip(stored, values, strict=True)
            ]
        return [
            self._reply(NullArray() if value is None and self._waits(request) else value)
            for request, value in zip(requests, values, strict=True)
        ]

    def _stored(self, arguments: list[bytes]) -> list[bytes]:
        """Add the selected database's prefix to the keys of a request."""
        if not self.database:
            return arguments
        try:
            self.table.resolve(arguments)
        except CommandError:
            return arguments
        return qualify(arguments, self.database)

    def call_once(self, arguments: Sequence[bytes]) -> Any:
        """Execute a write in KV ONCE twice, and return the reply to the second copy."""
        session = b"%d" % self.call(b"KV", b"SESSION", b"OPEN")
        once = [b"KV", b"ONCE", session, b"1", b"1", *arguments]
        return self.pipeline([once, once, [b"KV", b"SESSION", b"CLOSE", session]])[1]

    def _waits(self, arguments: Sequence[bytes]) -> bool:
        """Whether the request would block, and return a null array on timeout."""
        return self.table.resolve(list(arguments)).kind == Kind.BLOCKING

    def call_multi(self, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        """Execute requests between MULTI and EXEC; return a reply to each, and to EXEC."""
        replies: list[Any] = []
        queue: list[bytes] = []
        for arguments in requests:
            try:
                check_allowed_in_transaction(self.table.resolve(list(arguments)))
            except CommandError as error:
                replies.append(self._reply(error))
            else:
                replies.append(Simple("QUEUED"))
                queue += (b"%d" % len(arguments), *arguments)
        if any(isinstance(reply, Failed) for reply in replies):
            return [*replies, Failed(ABORTED)]
        return [*replies, self.call(b"KV", b"EXEC", b"0", b"%d" % len(requests), *queue)]

    def _reply(self, value: object) -> Any:
        return read_reply(BytesIO(encode(value, self.protocol)))

    def _understand(self, arguments: list[bytes]) -> Command | CommandError:
        spec = self.table.by_command.get(arguments[0].lower())
        try:
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                spec = self.table.resolve(arguments)
            return spec.parse(arguments, self.limits)
        except CommandError as error:
            return error


class NodeUnderTest:
    """A whole node, for commands that depend on their connection."""

    def __init__(self) -> None:
        self._node = Node()

    def connect(self) -> Callable[..., Any]:
        """Return a function that sends one request on a new connection and returns its reply."""
        client = self._node.client()

        def call(*request: str | bytes) -> Any:
            client.send(wire.encode(*request))
            self._node.replica.turn()
            reply = BytesIO(bytes(client.transport.written))
            client.transport.written.clear()
            return read_reply(reply)

        return call
