"""The cluster as the target and as the source of a move."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, count, groupby
from typing import Any, Final

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import STAGING_PREFIX
from raftkv.kv.commands.move import NOT_THE_MOVER
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate import whole_values
from raftkv.migrate.compare.cluster_reader import Reading, read_keys, replies_to
from raftkv.migrate.live.errors import BeginAgainError
from raftkv.migrate.live.server import Batch, LiveServer
from raftkv.migrate.redis_importer import KeyWriter
from raftkv.migrate.redis_records import Clients, Command, LeftOut, Record
from raftkv.migrate.redis_source import RedisAddress
from raftkv.migrate.staging import execute, in_steps
from raftkv.migrate.streams import flat_commands

# A larger value is read in pages, because its dump would stall the node.
_DUMPED_BYTES: Final = 4 * 1024 * 1024
_MARKER_S: Final = 10.0


class ClusterTarget:
    """The cluster as a `targets.Target`. Each write names its mover, and passes the fence.

    `databases` has the cluster's number for each of the source's.
    """

    def __init__(self, clients: Clients, databases: Mapping[int, int], token: int) -> None:
        self.before_write: Callable[[], None] = lambda: None
        self._clients = clients
        self._databases = databases
        self._mover = (b"RAFT", b"MOVER", b"%d" % token)
        self._refused: dict[bytes, str] = {}
        left_out = LeftOut(on_key=lambda _database, key, why: self._refused.update({key: why}))
        self._writer = KeyWriter(lambda one: partial(self.write, one), left_out)

    def run(self, database: int, commands: Sequence[Command]) -> list[Any]:
        return execute(self._clients(self._databases[database]), commands)

    def write(self, database: int, commands: Sequence[Command]) -> list[Any]:
        self.before_write()
        steps: list[list[Command]] = []
        for is_transaction, some in groupby(commands, _is_transaction):
            alike = list(some)
            steps += ([one] for one in alike) if is_transaction else in_steps(alike)
        replies = self.run(database, list(map(self._as_mover, steps)))
        return [*chain.from_iterable(map(_results, steps, replies, strict=True))]

    def _as_mover(self, step: list[Command]) -> Command:
        if not _is_transaction(one := step[0]):
            commands = [self._mover, *step]
            return b"KV", b"EXEC", b"0", b"%d" % len(commands), *flat_commands(commands)
        at = 3 + 4 * int(one[2])
        return *one[:at], b"%d" % (int(one[at]) + 1), b"3", *self._mover, *one[at + 1 :]

    def put(self, database: int, records: Sequence[Record]) -> dict[bytes, str]:
        self._refused = {}
        self._writer.write(database, records)
        return self._refused

    def read(self, database: int, names: Sequence[bytes]) -> Iterator[Reading]:
        return chain.from_iterable(read_keys(self._clients(self._databases[database]), names))

    def key_counts(self) -> dict[int, int]:
        asked = (("KV", "DBSIZE", one) for one in self._databases.values())
        sizes = zip(self._databases, replies_to(self._clients(0), asked), strict=True)
        return {database: size for database, size in sizes if size}

    def check(self) -> None:
        """Do nothing: the fence keeps every other writer out."""


def _is_transaction(command: Command) -> bool:
    return command[:2] == (b"KV", b"TXN")


def _results(step: list[Command], reply: Any) -> list[Any]:
    """Return the replies that the commands of a step would have had without RAFT MOVER."""
    if isinstance(reply, RaftKvError):
        if str(reply) == NOT_THE_MOVER:
            raise RaftKvError(NOT_THE_MOVER.removeprefix("ERR "))
        if not isinstance(reply, CommandError):
            raise reply
        return [reply] * len(step)
    return [[reply[0], reply[1][1:], reply[2]]] if _is_transaction(step[0]) else reply[1:]


class ClusterSource(LiveServer):
    """The cluster's leader as the source."""

    def __init__(
        self, leader: RedisAddress, clients: Clients, database: int | None, token: int
    ) -> None:
        super().__init__(leader, database)
        self._clients = clients
        marked = database or 0
        self._write = partial(ClusterTarget(clients, {marked: marked}, token).write, marked)
        self._markers = (b"%smarker:%d:%d" % (STAGING_PREFIX, token, one) for one in count())

    def _read_large(self, database: int, name: bytes, size: int) -> Batch:
        if size <= _DUMPED_BYTES:
            return super()._read_large(database, name, size)
        left_out = LeftOut()
        pages = whole_values.read_keys(self._clients(database), [name], left_out, lambda _: None)
        records = [
            Record(name, write_value(one.value), one.expires_at_ms, database)
            for one in chain.from_iterable(pages)
        ]
        why = next(iter(left_out.keys), "").partition(";")[0]
        return Batch([name], records, {name: why} if why else {})

    def await_changes(self) -> None:
        """Write a key, and wait for its name: a node names the changes in their order."""
        marker, end_s = next(self._markers), time.monotonic() + _MARKER_S
        (reply,) = self._write([(b"SET", marker, b"", b"PX", b"1")])
        if isinstance(reply, CommandError):
            raise RaftKvError(f"the cluster refuses the move's marker key: {reply}")
        while marker not in self.changed:
            if time.monotonic() > end_s:
                raise BeginAgainError(f"{self._place} no longer names the keys that change")
            self.require("PING")
