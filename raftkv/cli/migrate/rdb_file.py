"""Reads the files that Redis saves (RDB), of all versions up to 8.6.

Owns what is around the values: databases, deadlines, notes of the server, the checksum at the end.
A file may come through a pipe: it is read once, from front to back, and one value at a time is in
memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from raftkv.cli.migrate.rdb_convert import in_known_form
from raftkv.cli.migrate.rdb_values import pass_module_data, pass_string, pass_value
from raftkv.cli.migrate.redis_records import (
    TOGETHER_BYTES,
    TOGETHER_KEYS,
    LeftOut,
    Record,
    reason_against,
)
from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.rdb.reader import Reader, read_length, read_string

# How a file begins, with its version behind it; that of Valkey from version 9 on.
_MAGIC: Final = b"REDIS"
_MAGIC_OF_VALKEY: Final = b"VALKEY"
_HEAD_BYTES: Final = 9
# The first version with a checksum at the end.
_VERSION_WITH_CHECKSUM: Final = 5
_CHECKSUM_BYTES: Final = 8
# What modules note of a key begins with its name, in so many bytes.
_KEY_NOTE_NAME_BYTES: Final = 4
# Limit: what is asked of the file at once, whatever length it claims.
_PIECE_BYTES: Final = 1024 * 1024

# Source: src/rdb.h of Redis. What stands between the values.
_KEY_NOTES, _SLOT_INFO, _FUNCTION, _MODULE_DATA = 243, 244, 245, 247
_IDLE_TIME, _FREQUENCY, _NOTE, _SIZES = 248, 249, 250, 251
_DEADLINE_MS, _DEADLINE_S, _DATABASE, _END = 252, 253, 254, 255
_FIRST_MARK: Final = 243


def is_rdb(stream: BinaryIO) -> bool:
    """Whether a file that stands at its beginning was saved by Redis or Valkey."""
    return begins_with(_MAGIC, stream) or begins_with(_MAGIC_OF_VALKEY, stream)


def begins_with(mark: bytes, stream: BinaryIO) -> bool:
    """Whether some bytes are next in a file; False where nobody can look ahead."""
    return peek(stream, len(mark)).startswith(mark)


def peek(stream: BinaryIO, size: int) -> bytes:
    """Return what is next in a file, which is still there; nothing where nobody can look ahead."""
    look: Callable[[int], bytes] = getattr(stream, "peek", lambda _size: b"")
    return look(size)


class _FileReader(Reader):
    """Reads a file as if it were in memory, and computes its checksum."""

    __slots__ = ("_stream", "_taken", "_unchecked", "checksum")

    def __init__(self, stream: BinaryIO) -> None:
        super().__init__(b"", bytes_max=0, items_max=0)
        self.checksum = 0
        self._stream = stream
        self._taken: list[bytes] = []
        self._unchecked = bytearray()

    def take(self, size: int) -> bytes:
        """See `Reader`."""
        data = self._stream.read(min(size, _PIECE_BYTES))
        if len(data) < size:
            pieces = [data]
            left = size - len(data)
            while left and (data := self._stream.read(min(left, _PIECE_BYTES))):
                pieces.append(data)
                left -= len(data)
            if left:
                raise ProtocolError("the file ends too early")
            data = b"".join(pieces)
        self.position += size
        self._taken.append(data)
        return data

    def claim(self, items: int, size: int) -> None:
        """See `Reader`; only keys are unpacked, which are as long as they are."""

    def has_more(self) -> bool:
        """Whether the file goes on; reads a byte of it."""
        return bool(self._stream.read(1))

    def taken(self) -> bytes:
        """Return all bytes since the last call."""
        data = b"".join(self._taken)
        self._taken.clear()
        self._unchecked += data
        if len(self._unchecked) >= _PIECE_BYTES:
            self.check()
        return data

    def check(self) -> None:
        """Let the checksum cover all that was returned by `taken`."""
        self.checksum = crc64(bytes(self._unchecked), self.checksum)
        self._unchecked.clear()


class RdbFile:
    """The keys of a file, of one database or of all.

    Attributes:
        left_out: What the file has besides.
        libraries: The code of each library of functions that was read.
    """

    def __init__(self, stream: BinaryIO, *, offset: int = 0, database: int | None = None) -> None:
        """Take over a file.

        Args:
            stream: Stands at its beginning.
            offset: Yield only what is behind this: 0, or a place that an earlier reading has
                yielded. The file is read from the beginning all the same, because only there it
                says which database follows.
            database: Its number, or None for all.
        """
        self.left_out = LeftOut(one_database=database is not None)
        self.libraries: list[bytes] = []
        self._reader = _FileReader(stream)
        self._offset = offset
        self._wanted, self._present = database, 0
        self._version = _VERSION_WITH_CHECKSUM
        self._of_valkey = False

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """See `Source`."""
        group: list[Record] = []
        size = 0
        place = self._offset
        try:
            self._read_head()
            for record in self._records():
                place = self._reader.position
                group.append(record)
                size += len(record.key) + len(record.value)
                if len(group) >= TOGETHER_KEYS or size >= TOGETHER_BYTES:
                    yield place, group
                    group, size = [], 0
        except ProtocolError as error:
            # What is whole counts.
            yield place, group
            raise RaftKvError(f"byte {self._reader.position}: {error}") from None
        yield self._reader.position, group

    def _read_head(self) -> None:
        head = self._reader.take(_HEAD_BYTES)
        self._of_valkey = head.startswith(_MAGIC_OF_VALKEY)
        version = head.removeprefix(_MAGIC_OF_VALKEY if self._of_valkey else _MAGIC)
        if not version.isdigit():
            raise ProtocolError("not a file of Redis")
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
            elif code >= _FIRST_MARK:
                self._pass_mark(code)
            else:
                key = read_string(reader)
                reader.taken()
                pass_value(code, reader, of_valkey=self._of_valkey)
                value = reader.taken()
                if reader.position > self._offset:
                    value = in_known_form(bytes((code,)) + value, of_valkey=self._of_valkey)
                    if self._is_wanted(key, value[0]):
                        yield Record(key, value, expires_at_ms, self._present)
                expires_at_ms = 0

    def _is_wanted(self, key: bytes, code: int) -> bool:
        wanted = range(DATABASES) if self._wanted is None else (self._wanted,)
        if self._present not in wanted:
            self.left_out.databases[self._present] += 1
            return False
        reason = reason_against(code)
        if reason is not None:
            self.left_out.add(key, reason)
        return reason is None

    def _pass_mark(self, code: int) -> None:
        """Pass over what is neither a value nor its deadline."""
        reader = self._reader
        if code == _DATABASE:
            self._present = read_length(reader)
        elif code == _FREQUENCY:
            reader.take(1)
        elif code in (_IDLE_TIME, _SIZES, _SLOT_INFO):
            for _ in range({_IDLE_TIME: 1, _SIZES: 2, _SLOT_INFO: 3}[code]):
                read_length(reader)
        elif code == _NOTE:
            pass_string(reader)
            pass_string(reader)
        elif code == _FUNCTION:
            self.libraries.append(read_string(reader))
        elif code == _KEY_NOTES and not self._of_valkey:
            for _ in range(read_length(reader)):
                reader.take(_KEY_NOTE_NAME_BYTES)
                pass_module_data(reader)
        elif code == _MODULE_DATA:
            read_length(reader)
            pass_module_data(reader)
        else:
            raise ProtocolError(f"a mark {code}, which this version does not know")

    def _read_end(self) -> None:
        reader = self._reader
        reader.taken()
        reader.check()
        expected = reader.checksum
        if self._version >= _VERSION_WITH_CHECKSUM:
            found = int.from_bytes(reader.take(_CHECKSUM_BYTES), "little")
            # 0 stands for none.
            if found not in (0, expected):
                raise ProtocolError("the checksum is wrong: the file is damaged")
        if reader.has_more():
            self.left_out.commands_at = reader.position
