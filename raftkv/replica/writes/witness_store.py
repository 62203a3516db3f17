"""The store of a witness: users, settings, the cluster version and the times, but no keys.

It reads the same log as every other store, and executes only the commands that change those. None
of them depends on a key, and none may be part of a transaction or script, so the result is the same
as on a data node. Its state hash means nothing, and neither do the revisions in `User.earlier`.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.apply import chunked_commands
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import (
    CACHE_OPCODES,
    MACHINE_ERRORS,
    USER_OPCODES,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.store import KvStore, ReadProgress

NO_DATA: Final = ErrorReply("ERR this node is a witness, which holds no data")

_KEPT: Final = frozenset(
    map(int, (*USER_OPCODES, Opcode.SET_LEVEL, Opcode.CONFIGURE, Opcode.LIMIT_DATASET))
) | {*map(int, (Opcode.BACKUP_DONE, Opcode.LIMIT_MEMORY, Opcode.SET_WALL_OFFSET, *CACHE_OPCODES))}
_READS: Final = frozenset(
    map(int, (Opcode.ACL_GETUSER, Opcode.ACL_LIST, Opcode.ACL_USERS, Opcode.ACL_DRYRUN))
)
_PARTS: Final = (int(Opcode.PART), int(Opcode.SCRIPT_PART))
_WHOLE: Final = int(Opcode.WHOLE)
# Position of the first argument in a PART; in a command's first chunk, that is its opcode.
_CHUNK_START: Final = 3


class WitnessStore(KvStore):
    """What a witness keeps of the state at one log index."""

    __slots__ = ()

    @classmethod
    def of(cls, store: KvStore) -> WitnessStore:
        """Return the part of any store's state that a witness keeps."""
        witness, source = cls(), store._keyspace
        keyspace = witness._keyspace
        keyspace.begin_batch(source.log_time_ms, source.lease_time_ms, 0, source.cluster_version)
        keyspace.set_wall_offset(source.wall_offset_ms, source.wall_stepped_ms)
        keyspace.dataset.set_limit(source.dataset.maxmemory)
        keyspace.dataset.set_capacity(source.dataset.capacity, source.dataset.stored_ceiling)
        keyspace.system.users = source.system.users
        keyspace.system.settings = source.system.settings
        keyspace.system.backup_times = source.system.backup_times
        # It evicts nothing, so it cannot keep count.
        keyspace.set_caches(source.system.caches._replace(evicted={}, evicted_total=0))
        for ends_ms, chunks, _ in source.system.chunks.values():
            for chunk in chunks:
                witness._keep_chunk(chunk, ends_ms)
        witness.applied_index = store.applied_index
        return witness

    @staticmethod
    def keeps(opcode: object) -> bool:
        """Whether a witness executes commands with this opcode."""
        return opcode in _KEPT

    def apply(
        self,
        index: int,
        payload: bytes | memoryview,
        commands: Sequence[Command] | None = None,
    ) -> list[object]:
        """Execute the commands of a batch that a witness keeps. Nobody waits for the results."""
        self._check_next(index)
        batch = decode_batch(payload, commands)
        version = (
            cluster_version.HISTORY if batch.keeps_history else cluster_version.WITHOUT_HISTORY
        )
        self._keyspace.begin_batch(batch.log_time_ms, batch.lease_time_ms, batch.seed, version)
        chunked_commands.discard_overdue(self._keyspace)
        for command in batch.commands:
            try:
                self._execute(command)
            except CommandError:
                continue
            except MACHINE_ERRORS:
                raise
            except Exception as error:
                self._raise_alarm(index, command, error)
        self.applied_index = index
        return []

    def _execute(self, command: Command) -> None:
        keyspace, opcode = self._keyspace, command[0]
        if opcode in _PARTS:
            self._keep_chunk(command, keyspace.log_time_ms + chunked_commands.KEPT_MS)
        elif opcode == _WHOLE:
            chunks = keyspace.system.chunks
            keyspace.system.chunks = {key: one for key, one in chunks.items() if key != command[1]}
            whole = chunked_commands.assembled(chunks, command)
            if whole is not None and self.keeps(whole[0]):
                self._execute(whole)
        elif self.keeps(opcode):
            self._handlers[opcode](keyspace, command)

    def _keep_chunk(self, chunk: Command, ends_ms: int) -> None:
        """Store a chunk of a command that a witness keeps, and an empty one in place of any other.

        Without the empty one, the next chunk would look like the start of a command.
        """
        number = chunk[1]
        kept = self._keyspace.system.chunks.get(number)
        first = chunk if kept is None else kept[1][0]
        if not self.keeps(first[_CHUNK_START]):
            chunk = (chunk[0], number, 0, b"")
        chunked_commands.keep(self._keyspace, chunk, ends_ms)

    def execute_all(
        self, commands: Sequence[Command], progress: ReadProgress | None = None
    ) -> list[object]:
        """Execute the reads of users, and refuse all others."""
        return [
            KvStore.execute_all(self, (command,))[0] if command[0] in _READS else NO_DATA
            for command in commands
        ]

    def _sliced(self, command: Command) -> Generator[None, None, object]:
        yield
        return NO_DATA
