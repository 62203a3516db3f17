"""Sends the writes of a restore in place: the marker, the deletions, then the values.

Invariant: only `extra` keys are deleted. Any other is replaced atomically, or stays as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby
from operator import attrgetter

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import prefix_in, prefix_of
from raftkv.migrate.backup_keys import batches_of
from raftkv.migrate.compare.values import quoted
from raftkv.migrate.databases import Clients
from raftkv.migrate.in_place.differences import Differences, PastKeys, located
from raftkv.migrate.redis_importer import RedisImporter, repeated
from raftkv.migrate.redis_records import BATCH_KEYS, LeftOut, Record
from raftkv.migrate.staging import execute


class PlanWriter:
    """Carries out a plan; it is the `ImportSource` of its own importer.

    Attributes:
        left_out: Why the cluster refused keys.
        refused: Their stored names.
    """

    def __init__(self, clients: Clients, past: PastKeys, plan: Differences) -> None:
        self.left_out = LeftOut()
        self.libraries: list[bytes] = []
        self.refused: set[bytes] = set()
        self._clients = clients
        self._past = past
        self._plan = plan
        self._unwritten_marker: tuple[bytes, bytes] | None = None

    def mark(self, stored_key: bytes, value: bytes) -> bool:
        """Write the marker; if the cluster is full, return False and leave that to `run`."""
        database, name = located(stored_key)
        (reply,) = repeated(partial(execute, self._clients(database), [(b"SET", name, value)]))
        is_full = isinstance(reply, CommandError) and reply.code == "OOM"
        if isinstance(reply, RaftKvError) and not is_full:
            raise RaftKvError(f"cannot write {quoted(name)} in database {database}: {reply}")
        self._unwritten_marker = (stored_key, value) if is_full else None
        return not is_full

    def run(self, progress: Callable[[int], None]) -> None:
        """Delete and write; `progress` gets the number of keys so far.

        Raises:
            RaftKvError: The cluster failed, is full, or denied a write.
        """
        extra = sorted(self._plan.extra, key=prefix_in)
        for start in range(0, len(extra), BATCH_KEYS):
            delete_keys(self._clients, extra[start : start + BATCH_KEYS])
            self._retry_marker()
            progress(min(start + BATCH_KEYS, len(extra)))
        RedisImporter(
            self._clients,
            self,
            progress=lambda _offset, done: progress(len(extra) + done),
            on_key=self._note,
        ).run()

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        keys = chain.from_iterable(sorted(some, key=prefix_in) for some in self._plan.to_write())
        for records in batches_of(self._past.records(keys)):
            self._retry_marker()
            yield 0, records

    def _retry_marker(self) -> None:
        if self._unwritten_marker:
            self.mark(*self._unwritten_marker)

    def _note(self, record: Record, outcome: str) -> None:
        if outcome == "refused":
            self.refused.add(prefix_of(record.database) + record.key)


def delete_keys(clients: Clients, stored_keys: Iterable[bytes]) -> None:
    """Delete a batch of keys, or raise `RaftKvError`."""
    for database, some in groupby(map(located, stored_keys), attrgetter("db")):
        commands: Sequence[tuple[bytes, bytes]] = [(b"DEL", one.key) for one in some]
        replies = repeated(partial(execute, clients(database), commands))
        for (_, name), reply in zip(commands, replies, strict=True):
            if isinstance(reply, RaftKvError):
                raise RaftKvError(
                    f"cannot delete {quoted(name):.200} in database {database}: {reply}"
                )
