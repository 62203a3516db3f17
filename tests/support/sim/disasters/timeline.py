"""A model of the store at every revision of one cluster; it shares no logic with `raftkv/kv`.

It reads the entries as the nodes write them, and knows the few commands that `ledger` and the
nemeses send. No deadline passes during a cluster's run, so each change takes one revision.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from raftkv.engine.ready import KIND_COMMANDS, EntryRecord, Ready
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.entries import MODIFY_REVISION
from raftkv.kv.store import KvStore
from tests.support.sim.caches.rules import Rules, victims_of
from tests.support.sim.cluster import SimCluster, SimNode, Violation


@dataclass
class State:
    """The modelled store.

    Attributes:
        keys: Value and deadline (or 0) of each key.
        users: Names of the users besides `default`.
        modified: The revision at which each key last changed.
        evictions: The revisions that evictions have taken.
        offset_ms: Wall time minus log time. All other times are log times.
        steps: How often that offset has been set.
    """

    keys: dict[bytes, tuple[bytes, int]] = field(default_factory=dict)
    users: set[bytes] = field(default_factory=set)
    index: int = 0
    revision: int = 0
    time_ms: int = 0
    modified: dict[bytes, int] = field(default_factory=dict)
    rules: Rules = field(default_factory=Rules)
    evictions: tuple[int, ...] = ()
    offset_ms: int = 0
    steps: int = 0

    @classmethod
    def of(cls, store: KvStore) -> State:
        """Return the state of a store that has been checked in another way."""
        keys = {key: entry[:2] for key, entry, _ in store.entries()}
        users = set(store.users.by_name) - {b"default"}
        position = store.applied_index, store.revision, store.log_time_ms
        modified = {key: store.held(key)[MODIFY_REVISION] for key in keys}
        return cls(
            keys, users, *position, modified, Rules.of(store), offset_ms=store.wall_offset_ms
        )

    def copy(self) -> State:
        return replace(
            self, keys=dict(self.keys), users=set(self.users), modified=dict(self.modified)
        )

    def change_by(self, command: Command) -> dict[bytes, tuple[bytes, int] | None]:
        """Return the keys that a command would change; None stands for a removal."""
        match command:
            case (Opcode.SET, key, value):
                return {key: (value, 0)}
            case (Opcode.SET_WITH, key, value, _, ttl_ms, *_):
                return {key: (value, self.time_ms + ttl_ms)}
            case (Opcode.APPEND, key, bytes(more), _):
                return {key: (self.keys.get(key, (b"", 0))[0] + more, 0)}
            case (Opcode.DEL, key) if key in self.keys:
                return {key: None}
            case (Opcode.FLUSH,):
                return dict.fromkeys(self.keys)
            case (Opcode.EVICT, *_):
                return {
                    key: None
                    for key, seen in victims_of(command)
                    if key in self.keys and self.modified[key] == seen and self.rules.is_cached(key)
                }
        return {}

    def execute(self, command: Command) -> None:
        changes = self.change_by(command)
        self.revision += bool(changes)
        for key, entry in changes.items():
            if entry is None:
                del self.keys[key]
            else:
                self.keys[key], self.modified[key] = entry, self.revision
        self.rules = self.rules.after(command)
        if command[0] == Opcode.EVICT and changes:
            self.evictions += (self.revision,)
        elif command[0] == Opcode.ACL_SETUSER:
            self.users.add(command[1])
        elif command[0] == Opcode.ACL_DELUSER:
            self.users.discard(command[1])
        elif command[0] == Opcode.SET_WALL_OFFSET:
            self.offset_ms, self.steps = command[1], self.steps + 1

    def apply(self, record: bytes, revision: int | None = None) -> bool:
        """Apply an entry, but no change after `revision`; return whether that was all of it."""
        if record[0] == KIND_COMMANDS:
            batch = decode_batch(record[1:])
            self.time_ms = max(self.time_ms, batch.log_time_ms)
            for command in batch.commands:
                if self.revision == revision and self.change_by(command):
                    return False
                self.execute(command)
        self.index += 1
        return True

    def compare(self, store: KvStore, what: str, invariant: str) -> None:
        """Raise `Violation` unless the store has these users and rules, and the live keys."""
        actual = State.of(store)
        if actual.rules != self.rules:
            raise Violation(f"{what} has {actual.rules}, not {self.rules}", invariant=invariant)
        live, found = (
            {key: one for key, one in side.items() if not 0 < one[1] <= store.log_time_ms}
            for side in (self.keys, actual.keys)
        )
        users = actual.users
        if live != found or users != self.users:
            differing = {key for key, _ in live.items() ^ found.items()} | (users ^ self.users)
            raise Violation(
                f"{what} differs from the model at entry {self.index} and revision "
                f"{self.revision} in {sorted(differing)[:5]}",
                invariant=invariant,
            )


class Timeline:
    """The entries of one cluster, and the states that they lead to."""

    def __init__(self, cluster: SimCluster, first: State) -> None:
        self._invariants = cluster.invariants
        self.first = first
        self._records: dict[tuple[int, int], bytes] = {}
        cluster.invariants.step_listeners.append(self._stepped)

    def _stepped(self, _node: SimNode, ready: Ready) -> None:
        for one in ready.records:
            if type(one) is EntryRecord:
                self._records[one.index, one.term] = one.command

    def committed_record(self, index: int) -> bytes | None:
        """Return the entry that was committed at an index, if any."""
        return self._records.get((index, self._invariants.committed_term(index)))

    def committed(self, last: int | None = None) -> Iterator[bytes]:
        """Yield the committed entries, all or up to an index."""
        last = self._invariants.commit_index if last is None else last
        for index in range(self.first.index + 1, last + 1):
            yield self._records[index, self._invariants.committed_term(index)]

    def state(
        self, *, index: int | None = None, revision: int | None = None, time_ms: int | None = None
    ) -> State:
        """Return the newest committed state that is not past the given index, revision or time."""
        state = self.first.copy()
        for record in self.committed(index):
            has_time = time_ms is not None and record[0] == KIND_COMMANDS
            if has_time and decode_batch(record[1:]).log_time_ms > time_ms:
                break
            if not state.apply(record, revision):
                break
        return state

    def indexes_of_values(self) -> dict[bytes, int]:
        """Return the index of the committed entry that wrote each value."""
        return {
            command[2]: index
            for index, record in enumerate(self.committed(), self.first.index + 1)
            if record[0] == KIND_COMMANDS
            for command in decode_batch(record[1:]).commands
            if command[0] in (Opcode.SET, Opcode.SET_WITH)
        }
