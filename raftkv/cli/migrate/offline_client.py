"""A client of a data directory: the same commands, without a cluster.

`raftkv export --data-dir` reads a stopped node with it. Only reads are meant for it; what
it changes is forgotten. Owns the way from a call to the store and back.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar, cast

from raftkv.client._sync.client import Client, Pipeline
from raftkv.client._sync.methods import Methods
from raftkv.client.calls import Call
from raftkv.client.commands import build_execute
from raftkv.client.protocol import ReplyReader
from raftkv.client.retry_policy import Request
from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.catalog.result_keys import client_result
from raftkv.kv.store import KvStore
from raftkv.resp.encoder import encode
from raftkv.server.commands.registry import standard_commands

T = TypeVar("T")


class StoreClient(Methods[bytes]):
    """Asks one database of a store."""

    decode = False

    def __init__(self, store: KvStore, database: int = 0) -> None:
        self._database = database
        self._store = store
        self._commands = standard_commands()
        self._limits = Limits()

    def run(self, call: Call[T]) -> T:
        """Carry out a call and return its result."""
        return call.result(self._ask(call.request))

    def execute(self, *words: Any) -> Any:
        """Carry out any command."""
        return self.run(build_execute(*words))

    def pipeline(self) -> Any:
        """Return commands that are carried out one after the other."""
        return Pipeline(cast("Client[bytes]", self))

    def converse(self, requests: Iterable[Request]) -> list[Any]:
        """Carry out several requests; errors stand in the places of their replies."""
        return [self._ask(request) for request in requests]

    def _ask(self, request: Request) -> Any:
        try:
            words = qualify(list(request.arguments), self._database)
            command = self._commands.resolve(words).parse(words, self._limits)
        except CommandError as error:
            return error
        payload = encode_batch(0, 0, 0, [command])
        (result,) = self._store.apply(self._store.applied_index + 1, payload)
        # Over the bytes of the protocol, so that nothing is told otherwise than by a node.
        reader = ReplyReader()
        reader.feed(encode(client_result(words, result, self._database), 3))
        return reader.next_reply()
