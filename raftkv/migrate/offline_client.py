"""A client that runs commands directly on a store loaded from a data directory.

`raftkv export --data-dir` uses it to read a stopped node. It is meant for reads; changes are not
saved.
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
    """Runs commands on one database of a store."""

    decode = False

    def __init__(self, store: KvStore, database: int = 0) -> None:
        self._database = database
        self._store = store
        self._commands = standard_commands()
        self._limits = Limits()

    def run(self, call: Call[T]) -> T:
        return call.result(self._apply(call.request))

    def execute(self, *args: Any) -> Any:
        return self.run(build_execute(*args))

    def pipeline(self) -> Any:
        return Pipeline(cast("Client[bytes]", self))

    def converse(self, requests: Iterable[Request]) -> list[Any]:
        """Execute requests in order, and return a reply or an error for each."""
        return [self._apply(request) for request in requests]

    def _apply(self, request: Request) -> Any:
        try:
            args = qualify(list(request.arguments), self._database)
            command = self._commands.resolve(args).parse(args, self._limits)
        except CommandError as error:
            return error
        payload = encode_batch(0, 0, 0, [command])
        (result,) = self._store.apply(self._store.applied_index + 1, payload)
        # Round-trip through RESP, so that replies are identical to a node's.
        reader = ReplyReader()
        reader.feed(encode(client_result(args, result, self._database), 3))
        return reader.next_reply()
