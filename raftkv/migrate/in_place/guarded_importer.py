"""Writes the values of a restore in place, in transactions that check and record each key.

Invariants: a key that has changed or gone since the backup is not touched. A key that this restore
has written is not created again, by a retry or by a later run.

KV TXN cannot compare leases, and attaching one takes no revision. So leases are read in the round
trip before each transaction, and one that is attached between the two is missed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial
from typing import Any, Final

from raftkv.errors import RaftKvError
from raftkv.kv.catalog.databases import prefix_of
from raftkv.migrate.compare.values import quoted
from raftkv.migrate.in_place.differences import PastKeys
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.migrate.redis_importer import RedisImporter
from raftkv.migrate.redis_records import Clients, Command, ImportSource, Record
from raftkv.migrate.staging import WriteGuard, repeated, transaction

# A transaction for each key would take eight times as long. One may exceed `maxmemory` by its size.
_GROUP_KEYS: Final = 100
_GROUP_BYTES: Final = 32 * 1024
# Stands for the reply to a transaction that was not sent, because one of its keys has a lease.
_NOT_SENT: Final = (0, ())


def is_saved(name: bytes, backup: ClusterSnapshot) -> Command:
    """Return the condition that a key is missing, or that the backup holds its present revision."""
    return name, b"MODIFY", b"<", b"%d" % (backup.header.meta.revision + 1)


def lease_probe(name: bytes) -> Command:
    """Return the read whose reply is null unless the key has a lease."""
    return b"KV", b"LEASED", name


def in_groups[T](
    execute: Callable[[Sequence[Command]], list[Any]], items: Sequence[T],
    transaction_of: Callable[[Sequence[T]], Command], size_of: Callable[[T], int],
    probes_of: Callable[[T], list[Command]],
) -> list[tuple[Any, int]]:  # fmt: skip
    """Send the items in few transactions, and those of a refused transaction again one by one.

    A transaction counts as refused if the lease probe of one of its items finds a lease.

    Returns:
        For each item, the reply to its transaction, and its negative position among the items.

    Raises:
        RaftKvError: A lease could not be read.
    """

    def send(groups: Sequence[Sequence[T]]) -> list[Any]:
        probes = [[one for item in group for one in probes_of(item)] for group in groups]
        leased = _finding_leases(execute, [one for some in probes for one in some])
        free = {at: groups[at] for at, some in enumerate(probes) if leased.isdisjoint(some)}
        replies = dict(zip(free, execute(list(map(transaction_of, free.values()))), strict=True))
        return [replies.get(at, _NOT_SENT) for at in range(len(groups))]

    groups: list[list[T]] = []
    size = 0
    for item in items:
        size += size_of(item)
        if not groups or len(groups[-1]) == _GROUP_KEYS or size > _GROUP_BYTES:
            groups.append([])
            size = size_of(item)
        groups[-1].append(item)
    found: list[tuple[Any, int]] = []
    for group, reply in zip(groups, send(groups), strict=True):
        if len(group) > 1 and (isinstance(reply, RaftKvError) or not reply[0]):
            found += ((one, -1) for one in send([[item] for item in group]))
        else:
            found += ((reply, position) for position in range(-len(group), 0))
    return found


def _finding_leases(
    execute: Callable[[Sequence[Command]], list[Any]], probes: Sequence[Command]
) -> set[Command]:
    """Return those of the probes that find a lease."""
    replies = dict(zip(probes, execute(probes), strict=True))
    for probe, reply in replies.items():
        if isinstance(reply, RaftKvError):
            raise RaftKvError(f"cannot read the lease of {quoted(probe[-1]):.200}: {reply}")
    return {probe for probe, reply in replies.items() if reply}


class GuardedImporter(RedisImporter):
    """An import that keeps the keys which `backup` could not bring back.

    `held` has the stored names of the keys to write that exist in `backup`.

    Attributes:
        left: Their stored names. A retry may add keys that it had written itself.
        refused: Those of the keys that the cluster refused.
    """

    def __init__(
        self, clients: Clients, source: ImportSource, past: PastKeys, backup: ClusterSnapshot,
        held: Container[bytes], progress: Callable[[int, int], None],
    ) -> None:  # fmt: skip
        super().__init__(clients, source, progress=progress, on_key=self._note)
        self.left: set[bytes] = set()
        self.refused: set[bytes] = set()
        self._bits = past.progress
        self._backup = backup
        self._held = held
        # The last write raised, so it may have taken effect.
        self._is_in_doubt = False

    def _guard(self, *records: Record) -> WriteGuard:
        conditions = [is_saved(one.key, self._backup) for one in records]
        conditions += [
            (one.key, b"EXISTS", b"=", b"1") for one in records if _stored_key(one) in self._held
        ]
        probes = [probe for one in records for probe in self._probes(one)]
        return WriteGuard(conditions, self._set_bits(records, b"1"), probes)

    def _probes(self, record: Record) -> list[Command]:
        """A key that the backup lacks needs none: its creation would show in its revision."""
        return [lease_probe(record.key)] if _stored_key(record) in self._held else []

    def _set_bits(self, records: Sequence[Record], value: bytes) -> list[Command]:
        fields: dict[bytes, list[bytes]] = {}
        for name, offset in filter(None, map(self._new_bit, records)):
            fields.setdefault(name, []).extend((b"SET", b"u1", offset, value))
        return [(b"BITFIELD", name, *words) for name, words in fields.items()]

    def _new_bit(self, record: Record) -> Command | None:
        """Return the bit to set, unless it is set, or the key may vanish from a cache anyway."""
        key = _stored_key(record)
        if self._bits.was_restored(key) or self._backup.caches.rules.cache_of(key) is not None:
            return None
        name, offset = self._bits.bit_of(key)
        return name, b"%d" % offset

    def _written_before(self, records: Sequence[Record]) -> set[bytes]:
        """Return the keys that an attempt with an unknown outcome has written."""
        if not self._is_in_doubt:
            return set()
        bits = {one.key: bit for one in records if (bit := self._new_bit(one))}
        replies = self._execute([(b"GETBIT", *bit) for bit in bits.values()])
        return {key for key, reply in zip(bits, replies, strict=True) if reply == 1}

    def _send_whole(self, records: Sequence[Record]) -> list[Any]:
        outcomes: dict[bytes, Any] = dict.fromkeys(self._written_before(records), b"OK")
        unsent = [one for one in records if one.key not in outcomes]
        self._is_in_doubt = True
        replies = in_groups(self._execute, unsent, self._transaction, _size, self._probes)
        (time,) = self._execute([(b"TIME",)])
        self._is_in_doubt = False
        failed = []
        for record, (reply, position) in zip(unsent, replies, strict=True):
            if isinstance(reply, RaftKvError):
                outcomes[record.key] = reply
            else:
                outcomes[record.key] = reply[1][position] if reply[0] else "kept"
                failed += [record] * isinstance(outcomes[record.key], RaftKvError)
        self._clear_bits(failed)
        return [time, *(outcomes[one.key] for one in records)]

    def _clear_bits(self, failed: Sequence[Record]) -> None:
        """A transaction goes on after an error, so a failed write may have set its bit."""
        if commands := self._set_bits(failed, b"0"):
            repeated(partial(self._execute, commands))

    def _transaction(self, records: Sequence[Record]) -> Command:
        conditions, commands, _ = self._guard(*records)
        return transaction(conditions, [*commands, *map(self._command, records)])

    def _send_large(self, record: Record) -> object:
        if self._written_before([record]):
            outcome: object = "copied"
        else:
            self._is_in_doubt = True
            outcome = super()._send_large(record)
        self._is_in_doubt = False
        self._clear_bits([record] * (outcome == "lost"))
        return outcome

    def _note(self, record: Record, outcome: str) -> None:
        if outcome == "kept":
            self.left.add(_stored_key(record))
        elif outcome == "refused":
            self.refused.add(_stored_key(record))


def _stored_key(record: Record) -> bytes:
    return prefix_of(record.database) + record.key


def _size(record: Record) -> int:
    return len(record.key) + len(record.value)
