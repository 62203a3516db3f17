"""Sends the writes of a restore in place: the marker, the deletions, the values, the indexes.

Invariants: only `extra` keys are deleted. Any other is replaced atomically, or stays as it is. No
key changes unless the backup holds its present revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby
from operator import attrgetter

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import UNFINISHED_RESTORE, prefix_in, prefix_of
from raftkv.kv.commands.indexes import UNKNOWN_ALIAS, UNKNOWN_INDEX
from raftkv.migrate.compare.values import quoted
from raftkv.migrate.in_place.differences import Differences, PastKeys, located
from raftkv.migrate.in_place.guarded_importer import (
    GuardedImporter,
    in_groups,
    is_saved,
    lease_probe,
)
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.migrate.indexes import (
    Alias,
    Indexes,
    Named,
    Send,
    about,
    are_equivalent,
    create_index,
    named_in,
    read_index,
)
from raftkv.migrate.redis_records import BATCH_KEYS, Clients, Command, LeftOut, Record, batches_of
from raftkv.migrate.staging import execute, repeated, sender, transaction


class PlanWriter:
    """Carries out a plan that was made from `backup`; it is the `ImportSource` of its own importer.

    Attributes:
        left_out: Why the cluster refused keys.
        refused: Their stored names.
        left: The keys that were not touched, because they have changed, gone or got a lease since
            the backup.
    """

    def __init__(
        self, clients: Clients, past: PastKeys, plan: Differences, backup: ClusterSnapshot
    ) -> None:
        self.left_out = LeftOut()
        self.libraries: list[bytes] = []
        self.indexes: Indexes | None = None
        self.refused: set[bytes] = set()
        self.left: set[bytes] = set()
        self._clients = clients
        self._past = past
        self._plan = plan
        self._backup = backup
        self._unwritten_marker: tuple[bytes, bytes] | None = None

    def mark(self, stored_key: bytes, value: bytes) -> bool:
        """Write the marker; if the cluster is full, return False and leave that to `run`."""
        database, name = located(stored_key)
        command = transaction([], [(b"SET", name, value), (b"SET", UNFINISHED_RESTORE, b"1")])
        (reply,) = repeated(partial(execute, self._clients(database), [command]))
        if not isinstance(reply, RaftKvError):
            reply = next((one for one in reply[1] if isinstance(one, RaftKvError)), None)
        is_full = isinstance(reply, CommandError) and "OOM" in str(reply).split()
        if reply is not None and not is_full:
            raise RaftKvError(f"cannot write {quoted(name)} in database {database}: {reply}")
        self._unwritten_marker = (stored_key, value) if is_full else None
        return not is_full

    def run(self, progress: Callable[[int], None]) -> None:
        """Delete and write; `progress` gets the number of keys so far.

        Raises:
            RaftKvError: The cluster failed, is full, or denied a write.
        """
        past, backup = self._past, self._backup
        # Another restore must not take what this one deletes for drained.
        inside = filter(past.is_inside, backup.progress)
        _delete(self._clients, [key for key in inside if not past.progress.is_resumed(key)])
        extra = sorted(self._plan.extra, key=prefix_in)
        for start in range(0, len(extra), BATCH_KEYS):
            self._delete_saved(extra[start : start + BATCH_KEYS])
            self._retry_marker()
            progress(min(start + BATCH_KEYS, len(extra)))
        importer = GuardedImporter(
            self._clients, self, past, backup, self._plan.changed,
            lambda _offset, done: progress(len(extra) + done),
        )  # fmt: skip
        importer.run()
        self.refused = importer.refused
        self.left |= importer.left
        if self._plan.indexes:
            self._restore_indexes(sender(self._clients(0)))

    def _restore_indexes(self, send: Send) -> None:
        """Remove the differing indexes and aliases that the backup holds; create the past ones."""
        saved, past = named_in(self._backup.indexes), self._past.indexes
        reasons = dict.fromkeys(self._plan.indexes, "")
        for name in filter(reasons.__contains__, reversed(saved)):
            reasons[name] = _remove_index(send, name, saved[name])
        for name in filter(reasons.__contains__, past):
            reasons[name] = reasons[name] or create_index(send, name, past[name])
        self.left_out.refused += [about(name, one) for name, one in reasons.items() if one]

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        # Neighbours have their bits in the same progress key.
        keys = chain.from_iterable(sorted(some, key=located) for some in self._plan.to_write())
        for records in batches_of(self._past.records(keys)):
            self._retry_marker()
            yield 0, records

    def _retry_marker(self) -> None:
        if self._unwritten_marker:
            self.mark(*self._unwritten_marker)

    def _delete_saved(self, keys: Sequence[bytes]) -> None:
        for database, names in _by_database(keys):
            send = partial(execute, self._clients(database))
            replies = repeated(
                partial(in_groups, send, names, self._deletion, len, lambda one: [lease_probe(one)])
            )
            for name, (reply, _) in zip(names, replies, strict=True):
                _check_deleted(database, name, reply)
                if not reply[0]:
                    self.left.add(prefix_of(database) + name)

    def _deletion(self, names: Sequence[bytes]) -> Command:
        """A key that has gone may pass: deleting it changes nothing."""
        return transaction([is_saved(one, self._backup) for one in names], [(b"DEL", *names)])


def remove_markers(clients: Clients, cluster: ClusterSnapshot, database: int | None) -> None:
    """End the restores of a database that now equals the source, or with None, all restores."""
    ended = [key for key, one in cluster.markers.items() if database in (None, one.database)]
    still_marked = {prefix_in(key) for key in cluster.markers if key not in ended}
    flags = [key for key in cluster.flags if prefix_in(key) not in still_marked]
    progress = [key for key in cluster.progress if database in (None, located(key).db)]
    # If this is interrupted, the warning stays until a run has removed the rest.
    _delete(clients, [*ended, *progress, *flags])


def _delete(clients: Clients, stored_keys: Iterable[bytes]) -> None:
    """Delete markers in order, or raise `RaftKvError`."""
    for database, names in _by_database(stored_keys):
        replies = repeated(partial(execute, clients(database), [(b"DEL", one) for one in names]))
        for name, reply in zip(names, replies, strict=True):
            _check_deleted(database, name, reply)


def _by_database(stored_keys: Iterable[bytes]) -> Iterator[tuple[int, list[bytes]]]:
    for database, some in groupby(map(located, stored_keys), attrgetter("db")):
        yield database, [one.key for one in some]


def _check_deleted(database: int, name: bytes, reply: object) -> None:
    if isinstance(reply, RaftKvError):
        raise RaftKvError(f"cannot delete {quoted(name):.200} in database {database}: {reply}")


def _remove_index(send: Send, name: bytes, saved: Named) -> str:
    """Remove an index or alias unless it has changed since the backup; return why that failed."""
    present = read_index(send, name)
    if isinstance(present, str):
        return "" if present == UNKNOWN_INDEX else present
    if not are_equivalent(present, saved):
        return "it has changed since the backup"
    reply = send((b"FT.ALIASDEL" if isinstance(saved, Alias) else b"FT.DROPINDEX", name))
    is_failure = isinstance(reply, RaftKvError) and str(reply) not in (UNKNOWN_INDEX, UNKNOWN_ALIAS)
    return str(reply) if is_failure else ""
