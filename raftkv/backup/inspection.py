"""Describes what a backup holds, and finds the flushes and the changes of a key in an archive.

Commands are found by their effect in a replay, so one that changed nothing is not reported, and one
inside a transaction or a script is.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftkv.backup.log_replay import blocks_up_to
from raftkv.backup.offline.replay import ReplayError, check_state, replay
from raftkv.backup.records import BackupError
from raftkv.backup.source import Backup
from raftkv.engine.ready import KIND_COMMANDS, LogEntry
from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import DecodedBatch, decode_batch
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog.databases import database_of
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, Command, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.kv.store import KvStore

_CONTAINERS: Final[dict[int, str]] = {
    Opcode.EXEC: "MULTI",
    Opcode.TXN: "KV TXN",
    Opcode.SCRIPTED: "a script",
}
# A command that logs the opcode of its own name takes precedence over others that log it.
_NAMES: Final[dict[int, str]] = {
    **{Opcode[name]: row.name.replace("|", " ") for row in reversed(ROWS) for name in row.logged},
    **{Opcode[row.name]: row.name for row in ROWS if row.name in Opcode.__members__},
    Opcode.WHOLE: "a large command",
    Opcode.FT_DELETE: "FT.DROPINDEX DD",
}


class Contents(NamedTuple):
    """What a store holds.

    Attributes:
        keys: Number of live keys by database and type.
        expiring: How many of them have a deadline.
    """

    keys: dict[tuple[int, str], int]
    expiring: int
    leases: int
    users: list[bytes]
    scripts: int
    libraries: list[bytes]
    indexes: list[bytes]


class Finding(NamedTuple):
    """A flush, or a change of the observed key.

    Attributes:
        time_ms: Its wall time.
        revision_before: Restoring to this revision gives the state just before it.
        command: Its name, and the transaction or script that it was part of.
        effect: `flushed`; or for the key, `created`, `changed`, `deleted` or `expired`.
        database: The only database that it flushed, if there is one.
    """

    time_ms: int
    revision_before: int
    command: str
    effect: str
    database: int | None = None


def contents_of(store: KvStore) -> Contents:
    keys: Counter[tuple[int, str]] = Counter()
    expiring = 0
    for key, entry, _ in store.entries():
        if store.find(key) is not None:
            value = entry[VALUE]
            keys[database_of(key), "string" if type(value) is bytes else value.type_name] += 1
            expiring += entry[DEADLINE] > 0
    return Contents(
        keys=dict(sorted(keys.items())),
        expiring=expiring,
        leases=store.status.lease_count,
        users=sorted(store.users.by_name),
        scripts=len(store.scripts.loaded) + len(store.scripts.passing),
        libraries=sorted(store.scripts.libraries),
        indexes=sorted(store.indexes),
    )


def replay_findings(
    store: KvStore, backup: Backup, key: bytes | None = None, last_index: int | None = None
) -> Iterator[Finding]:
    """Replay the log after a backup on its loaded store, and check the recorded state hashes.

    Yields:
        Every flush; or, given a stored key name, every change of that key.

    Raises:
        BackupError: The replay fails, or gives another state than the cluster had.
        DamagedDataError: A log file is damaged.
    """
    try:
        for entries, state_hash in blocks_up_to(backup, last_index or backup.last_index):
            for entry in entries:
                yield from _replay_entry(store, entry, key)
            if state_hash:
                check_state(store, state_hash)
    except (ReplayError, ProtocolError) as error:
        raise BackupError(f"cannot replay the log after {backup.name}: {error}") from error


def _replay_entry(store: KvStore, entry: LogEntry, key: bytes | None) -> list[Finding]:
    record, findings = entry[0], []
    if record[0] == KIND_COMMANDS:
        batch = decode_batch(memoryview(record)[1:])
        # A trial run doubles the cost of an entry, so most entries must do without one.
        if key is None:
            findings = _flushes(store, batch) if _may_flush(batch) else []
        elif key in record or store.find(key) is not None or _may_flush(batch):
            findings = _changes(store, batch, key)
    replay(store, [entry])
    return findings


def _may_flush(batch: DecodedBatch) -> bool:
    """Whether a batch has a flush, or a large command, whose content is in earlier entries."""
    return any(
        inner[0] in (Opcode.FLUSH, Opcode.WHOLE)
        for command in batch.commands
        for inner, _ in _flattened(command)
    )


def _wall_ms(store: KvStore, batch: DecodedBatch) -> int:
    return to_wall_time(max(batch.log_time_ms, store.log_time_ms), store.wall_offset_ms)


def _flushes(store: KvStore, batch: DecodedBatch) -> list[Finding]:
    steps = store.steps_of(batch, b"")
    time_ms = _wall_ms(store, batch)
    return [
        Finding(
            time_ms,
            before.revision,
            _describe(command, None),
            "flushed",
            _flushed_database(command),
        )
        for command, before, after in zip(batch.commands, steps, steps[1:], strict=False)
        if after.has_flushed
    ]


def _flushed_database(command: Command) -> int | None:
    flushes = {one[1:] for one, _ in _flattened(command) if one[0] == Opcode.FLUSH}
    only = flushes.pop() if len(flushes) == 1 else ()
    return int(only[0]) if only else None


def _changes(store: KvStore, batch: DecodedBatch, key: bytes) -> list[Finding]:
    existed = store.find(key) is not None
    steps = store.steps_of(batch, key)
    time_ms = _wall_ms(store, batch)
    findings = []
    if existed and steps[0].entry is None:
        findings.append(Finding(time_ms, store.revision, "-", "expired"))
    for command, before, after in zip(batch.commands, steps, steps[1:], strict=False):
        if after.entry is not before.entry:
            effect = "created" if before.entry is None else "changed" if after.entry else "deleted"
            findings.append(Finding(time_ms, before.revision, _describe(command, key), effect))
    return findings


def _describe(command: Command, key: bytes | None) -> str:
    """Name the flushes in a command and its writes to `key`; failing that, all of its writes."""
    writes = [(one, place) for one, place in _flattened(command) if one[0] in WRITE_OPCODES]
    wanted = [one for one in writes if one[0][0] == Opcode.FLUSH or (key and key in one[0])]
    names = dict.fromkeys(_name(one) for one, _ in wanted or writes)
    place = next((f" in {place}" for _, place in wanted or writes if place), "")
    return (", ".join(names) or _name(command)) + place


def _name(command: Command) -> str:
    if command[0] == Opcode.FLUSH:
        return "FLUSHALL" if len(command) == 1 else f"FLUSHDB {command[1]}"
    return _NAMES.get(command[0], f"opcode {command[0]}")


def _flattened(command: Command, place: str = "") -> Iterator[tuple[Command, str]]:
    """Yield the simple commands in a command, each with its innermost transaction or script."""
    if not command:
        return
    if command[0] == Opcode.ONCE:
        yield from _flattened(command[ONCE_HEAD:], place)
    elif command[0] in _CONTAINERS:
        try:
            inside = commands_inside(command)
        except TypeError, IndexError:
            return  # It is malformed, and so changed nothing.
        for inner in inside:
            yield from _flattened(inner, _CONTAINERS[command[0]])
    else:
        yield command, place
