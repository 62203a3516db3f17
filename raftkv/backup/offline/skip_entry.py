"""Shows which commands skipping a log entry would lose, and records the skip in a data directory.

The skip is part of the directory's identity, and nodes link only if they skip the same entries
(`transport.handshake`). The WAL is not modified. All functions block. See
docs/adr/0055-failures-during-apply.md.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import replace

from raftkv.backup.offline.data_dir_reader import locked, read_entry
from raftkv.engine.ready import KIND_COMMANDS
from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.storage.disk import RealDisk, RealFile
from raftkv.storage.encryption_keys import KeyRing
from raftkv.storage.identity import IDENTITY_NAME, read_identity, save_identity
from raftkv.types import SKIPPED_ENTRIES_MAX, EntryId

_NEVER_SKIPPED = {
    Opcode.SET_LEVEL: "it raises the cluster version",
    Opcode.PART: "it is a chunk of a large command, which would be executed without it",
    Opcode.SCRIPT_PART: "it is a chunk of a script's effects; skip the entry that applies them",
}


def lost_commands(directory: str, keys: KeyRing, entry: EntryId) -> list[Command] | None:
    """Return the commands of an entry, with transactions expanded in place.

    Returns:
        None if this node has not received the entry.

    Raises:
        RaftKvError: The entry must not be skipped, or the directory cannot be read.
    """
    index = entry[0]
    snapshot_index, record = read_entry(directory, keys, entry)
    commands = None if record is None else commands_of(index, record)
    if index <= snapshot_index and not _had_no_effect(directory, commands):
        raise RaftKvError(
            f"this node has applied entry {index}: its snapshot is at index {snapshot_index}. "
            "Give the other nodes the same resources, such as more memory, or start this node "
            "with an empty directory"
        )
    return commands


def _had_no_effect(directory: str, commands: list[Command] | None) -> bool:
    """Whether this is a witness, and the commands are known to have changed nothing on it."""
    identity = read_identity(RealDisk(directory))
    if identity is None or not identity.witness or commands is None:
        return False
    return not any(one[0] == Opcode.WHOLE or WitnessStore.keeps(one[0]) for one in commands)


def commands_of(index: int, record: bytes) -> list[Command]:
    """Return the commands of an entry in its WAL form. Raises like `lost_commands`."""
    if record[0] != KIND_COMMANDS:
        raise RaftKvError(f"entry {index} cannot be skipped: it is a configuration or a no-op")
    try:
        commands = list(_flattened(decode_batch(memoryview(record)[1:]).commands))
    except ProtocolError as error:
        raise RaftKvError(f"entry {index} cannot be skipped: {error}") from None
    for command in commands:
        if command[0] in _NEVER_SKIPPED:
            raise RaftKvError(f"entry {index} cannot be skipped: {_NEVER_SKIPPED[command[0]]}")
    return commands


def _flattened(commands: Iterable[Command]) -> Iterator[Command]:
    for command in filter(None, commands):
        inside: list[Command] = []
        try:
            if command[0] == Opcode.ONCE:
                inside = [command[ONCE_HEAD:]]
            elif command[0] in (Opcode.EXEC, Opcode.TXN, Opcode.SCRIPTED):
                inside = commands_inside(command)
        except TypeError, IndexError:
            # A malformed command may be the very reason for the skip.
            inside = []
        yield from _flattened(inside) if inside else (command,)


def record_skip(directory: str, entry: EntryId) -> None:
    """Make a stopped node skip an entry from now on; durable on return.

    Raises:
        RaftKvError: The node is running, or its directory cannot be modified.
    """
    with locked(directory) as disk:
        identity = read_identity(disk)
        if identity is None:
            raise RaftKvError(f"{directory} is not a node's data directory")
        skipped = tuple(sorted({*identity.skipped, entry}))
        if len(skipped) > SKIPPED_ENTRIES_MAX:
            raise RaftKvError(f"a cluster can skip at most {SKIPPED_ENTRIES_MAX} entries")
        save_identity(OwnersDisk(directory), replace(identity, skipped=skipped))


class OwnersDisk(RealDisk):
    """Gives new files to the owner of the identity, because a node cannot read those of root."""

    def open(self, name: str, *, create: bool = False) -> RealFile:
        file = super().open(name, create=create)
        try:
            owner = os.stat(self.path(IDENTITY_NAME))
            if create and owner.st_uid != os.geteuid():
                os.chown(self.path(name), owner.st_uid, owner.st_gid, follow_symlinks=False)
        except OSError as error:
            file.close()
            raise RaftKvError(
                f"run this command as the owner of {self.path(IDENTITY_NAME)}: {error.strerror}"
            ) from error
        return file
