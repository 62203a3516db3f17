"""Reads RDB files of all Redis versions up to 8.8, and of Valkey up to 9.

Handles everything around the values: databases, deadlines, auxiliary fields and the final checksum.
The file may be a pipe: it is read once, sequentially, with one value in memory at a time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.rdb.reader import RdbReader, read_length, read_string
from raftkv.kv.rdb.skip import UNKNOWN_TYPE, skip_module_data, skip_string, skip_value
from raftkv.migrate.indexes import Indexes
from raftkv.migrate.rdb_indexes import INDEX_FIELD, index_in_field, indexes_in_module_data
from raftkv.migrate.redis_records import (
    BATCH_BYTES,
    BATCH_KEYS,
    LeftOut,
    Record,
    wanted_databases,
)

# Magic strings, followed by the RDB version. Valkey uses its own from version 9 on.
_MAGIC: Final = b"REDIS"
_MAGIC_OF_VALKEY: Final = b"VALKEY"
_HEAD_BYTES: Final = 9
# The first version with a checksum at the end.
_VERSION_WITH_CHECKSUM: Final = 5
_CHECKSUM_BYTES: Final = 8
# Length of the name that starts each module metadata record of a key.
_KEY_NOTE_NAME_BYTES: Final = 4
# Maximum size of one read, whatever length the file claims.
_PIECE_BYTES: Final = 1024 * 1024
# Diskless replication ends the RDB data with this marker; `redis-cli --rdb -` prints it.
_END_MARK: Final = re.compile(rb"[0-9a-f]{40}")
_TAIL_BYTES: Final = 64
_ADVICE: Final = "a file cannot be read past it, but an import from the running server skips it"

# RDB opcodes. Source: src/rdb.h of Redis.
_KEY_NOTES, _SLOT_INFO, _FUNCTION, _MODULE_DATA = 243, 244, 245, 247
_IDLE_TIME, _FREQUENCY, _NOTE, _SIZES = 248, 249, 250, 251
_DEADLINE_MS, _DEADLINE_S, _DATABASE, _END = 252, 253, 254, 255
_FIRST_OPCODE: Final = 243


def is_rdb(stream: BinaryIO) -> bool:
    """Whether a stream positioned at its start is a Redis or Valkey RDB file."""
    return begins_with(_MAGIC, stream) or begins_with(_MAGIC_OF_VALKEY, stream)


def begins_with(mark: bytes, stream: BinaryIO) -> bool:
    """Whether the next bytes are `mark`; False if the stream cannot peek."""
    return peek(stream, len(mark)).startswith(mark)


def peek(stream: BinaryIO, size: int) -> bytes:
    """Return upcoming bytes without consuming them; empty if the stream cannot peek."""
    look: Callable[[int], bytes] = getattr(stream, "peek", lambda _size: b"")
    return look(size)


class _FileReader(RdbReader):
    """A `RdbReader` over a file that also computes its checksum."""

    __slots__ = ("_stream", "_taken", "_unchecked", "checksum")

    def __init__(self, stream: BinaryIO) -> None:
        super().__init__(b"", bytes_max=0, items_max=0)
        self.checksum = 0
        self._stream = stream
        self._taken: list[bytes] = []
        self._unchecked = bytearray()

    def take(self, size: int) -> bytes:
        data = self._stream.read(min(size, _PIECE_BYTES))
        if len(data) < size:
            pieces = [data]
            left = size - len(data)
            while left and (data := self._stream.read(min(left, _PIECE_BYTES))):
                pieces.append(data)
                left -= len(data)
            if left:
                raise ProtocolError("the RDB file is truncated")
            data = b"".join(pieces)
        self.position += size
        self._taken.append(data)
        return data

    def claim(self, items: int, size: int) -> None:
        """Enforce no size limit, as no values of keys are decompressed here."""

    def taken(self) -> bytes:
        """Return the bytes read since the last call."""
        data = b"".join(self._taken)
        self._taken.clear()
        self._unchecked += data
        if len(self._unchecked) >= _PIECE_BYTES:
            self.check()
        return data

    def check(self) -> None:
        """Update the checksum with all bytes returned by `taken`."""
        self.checksum = crc64(bytes(self._unchecked), self.checksum)
        self._unchecked.clear()


class RdbFile:
    """An `ImportSource` that reads one or all databases of an RDB file.

    Attributes:
        left_out: What the file contains but is not imported.
        libraries: Source code of the function libraries read so far.
        of_valkey: The file has the type codes of Valkey 9 and later.
        versions: The auxiliary fields `redis-ver` and `valkey-ver`, once they have been read.
    """

    def __init__(self, stream: BinaryIO, *, offset: int = 0, database: int | None = None) -> None:
        """Prepare to read a file.

        Args:
            stream: Positioned at its start.
            offset: 0, or a resume offset from an earlier run; only later keys are yielded. The file
                is still read from the start, to learn the database and what was left out.
            database: Database to read, or None for all.
        """
        self.left_out = LeftOut(one_database=database is not None)
        self.libraries: list[bytes] = []
        self._indexes: Indexes = {}
        self.indexes = None if database else self._indexes
        self.of_valkey = False
        self.versions: dict[bytes, bytes] = {}
        self._stream = stream
        self._reader = _FileReader(stream)
        self._offset = offset
        self._wanted, self._selected = wanted_databases(database), 0
        self._version = _VERSION_WITH_CHECKSUM

    @property
    def position(self) -> int:
        """Number of bytes read."""
        return self._reader.position

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        group: list[Record] = []
        size = 0
        resume_offset = self._offset
        try:
            for found in self.records():
                if found.database not in self._wanted:
                    self.left_out.databases[found.database] += 1
                    continue
                record = self.left_out.supported(found, of_valkey=self.of_valkey)
                if record is None or self.position <= self._offset:
                    continue
                resume_offset = self.position
                group.append(record)
                size += len(record.key) + len(record.value)
                if len(group) >= BATCH_KEYS or size >= BATCH_BYTES:
                    yield resume_offset, group
                    group, size = [], 0
        except RaftKvError:
            # Import the complete records read before the error.
            yield resume_offset, group
            raise
        self._read_tail()
        yield self.position, group

    def records(self) -> Iterator[Record]:
        """Yield every key as it is stored, and stop after the checksum.

        Raises:
            RaftKvError: The file is damaged, or has data whose length cannot be known.
        """
        try:
            self._read_head()
            yield from self._records()
        except ProtocolError as error:
            raise RaftKvError(f"byte {self.position}: {error}") from None

    def _read_head(self) -> None:
        head = self._reader.take(_HEAD_BYTES)
        self.of_valkey = head.startswith(_MAGIC_OF_VALKEY)
        version = head.removeprefix(_MAGIC_OF_VALKEY if self.of_valkey else _MAGIC)
        if not version.isdigit():
            raise ProtocolError("not an RDB file")
        self._version = int(version)

    def _records(self) -> Iterator[Record]:
        reader = self._reader
        expires_at_ms = 0
        while True:
            reader.taken()
            code = reader.take(1)[0]
            if code == _END:
                self._read_end()
                return
            if code == _DEADLINE_MS:
                expires_at_ms = int.from_bytes(reader.take(8), "little")
            elif code == _DEADLINE_S:
                expires_at_ms = int.from_bytes(reader.take(4), "little") * 1000
            elif code >= _FIRST_OPCODE:
                self._handle_opcode(code)
            else:
                key = read_string(reader)
                reader.taken()
                try:
                    skip_value(code, reader, of_valkey=self.of_valkey)
                except ProtocolError as error:
                    if str(error).startswith(UNKNOWN_TYPE):
                        raise ProtocolError(
                            f"cannot read key {key!r:.200}: {error}; {_ADVICE}"
                        ) from None
                    raise
                value = reader.taken()
                yield Record(key, bytes((code,)) + value, expires_at_ms, self._selected)
                expires_at_ms = 0

    def _handle_opcode(self, code: int) -> None:
        """Handle an opcode that is neither a value nor a deadline."""
        reader = self._reader
        if code == _DATABASE:
            self._selected = read_length(reader)
        elif code == _FREQUENCY:
            reader.take(1)
        elif code in (_IDLE_TIME, _SIZES, _SLOT_INFO):
            for _ in range({_IDLE_TIME: 1, _SIZES: 2, _SLOT_INFO: 3}[code]):
                read_length(reader)
        elif code == _NOTE:
            if (name := read_string(reader)) in (b"redis-ver", b"valkey-ver"):
                self.versions[name] = read_string(reader)
            elif name == INDEX_FIELD:
                self._indexes.update(index_in_field(read_string(reader)))
            else:
                skip_string(reader)
        elif code == _FUNCTION:
            self.libraries.append(read_string(reader))
        elif code == _KEY_NOTES and not self.of_valkey:
            for _ in range(read_length(reader)):
                reader.take(_KEY_NOTE_NAME_BYTES)
                skip_module_data(reader)
        elif code == _MODULE_DATA:
            self._indexes.update(indexes_in_module_data(reader))
        else:
            raise ProtocolError(f"unknown RDB opcode {code}")

    def _read_end(self) -> None:
        reader = self._reader
        reader.taken()
        reader.check()
        expected = reader.checksum
        if self._version >= _VERSION_WITH_CHECKSUM:
            found = int.from_bytes(reader.take(_CHECKSUM_BYTES), "little")
            # 0 means that checksums were disabled.
            if found not in (0, expected):
                raise ProtocolError("the checksum is wrong: the file is damaged")

    def _read_tail(self) -> None:
        """Report any data that follows the RDB checksum, such as AOF commands."""
        tail = self._stream.read(_TAIL_BYTES).rstrip()
        if tail.startswith((b"*", b"#")):
            self.left_out.commands_at = self.position
        elif tail and not _END_MARK.fullmatch(tail):
            self.left_out.refused.append(f"unknown data after byte {self.position}: {tail!r}")
