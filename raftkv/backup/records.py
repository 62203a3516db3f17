"""The container of every backup file: a start frame, then checksummed records.

The start frame has the format version, the kind of file and the key label. In an encrypted file,
each record is sealed to its position and to the start frame. Files are written and read strictly
in order, so both ends may be pipes. docs/internals/formats/backups.md has the byte layout.
"""

from __future__ import annotations

import enum
import struct
from typing import BinaryIO, Final

import msgspec

from raftkv.encoding.framing import (
    HEADER_SIZE,
    MAGIC,
    decode_frame_header,
    encode_frame,
    verify_frame,
)
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.seams import Cipher, DataKeys
from raftkv.storage.encryption_keys import LABEL_BYTES, key_id

VERSION: Final = 1
KIND_START: Final = 64
KIND_RECORD: Final = 65

_START: Final = struct.Struct("<HH")  # version, kind of file; the key label follows
_NUMBER: Final = struct.Struct("<Q")
# A frame is read in steps, so that a damaged length allocates no more than the file holds.
_READ_BYTES: Final = 1 << 20
_GZIP_MAGIC: Final = b"\x1f\x8b"
_ADVICE: Final = "Nothing was changed. Use another copy of this file, or another backup."


class BackupError(RaftKvError):
    """A backup cannot be made or opened, for a reason other than damage."""


class NotPermittedError(BackupError):
    """The login failed, or the user may not take backups."""


class NodeFailedError(BackupError):
    """A node cannot serve a backup now; another one may."""


class EarlyEndError(DamagedDataError):
    """The data ends too soon, as it also does after an interrupted write."""


# What opening or reading a file raises.
UNREADABLE: Final = (BackupError, DamagedDataError)


class FileKind(enum.IntEnum):
    """What the records of a file contain."""

    BACKUP = 1
    LOG = 2
    MANIFEST = 3
    INDEX = 4


class RecordWriter:
    """Writes one file, encrypted with the newest of `keys` if there is one.

    Attributes:
        size: Bytes written so far.
    """

    def __init__(self, stream: BinaryIO, kind: FileKind, keys: DataKeys) -> None:
        self._stream = stream
        self._cipher = keys.new_cipher()
        self._start = _START.pack(VERSION, kind) + (self._cipher.label if self._cipher else b"")
        self._count = self.size = 0
        self._put(KIND_START, self._start)

    def write(self, record: bytes) -> None:
        if self._cipher is not None:
            record = self._cipher.seal(record, self._start + _NUMBER.pack(self._count))
        self._put(KIND_RECORD, record)
        self._count += 1

    def _put(self, kind: int, body: bytes) -> None:
        self._stream.write(encode_frame(kind, body))
        self.size += HEADER_SIZE + len(body)


class RecordReader:
    """Reads one file, verifying each record.

    Attributes:
        name: The file's name in messages.
        key_id: Id of the key that encrypts the file, or `plain`.
        position: Offset of the frame that was read last.

    Raises:
        BackupError: The file is of another kind or a later version, or its key is missing.
        DamagedDataError: The start frame is damaged.
    """

    def __init__(self, stream: BinaryIO, name: str, kind: FileKind, keys: DataKeys) -> None:
        self._stream = stream
        self.name = name
        self._count = self.position = self._end = 0
        self._start = self._frame(KIND_START)
        if len(self._start) < _START.size:
            raise self.damaged("the start frame is too short")
        version, found = _START.unpack_from(self._start)
        label = self._start[_START.size :]
        if version != VERSION:
            raise BackupError(
                f"{name} has backup format {version}; this version of raftkv reads format {VERSION}"
            )
        if len(label) not in (0, LABEL_BYTES):
            raise self.damaged("the key label has the wrong length")
        if found != kind:
            raise BackupError(
                f"{name} is not a {kind.name.lower()} file; for a log archive, name its directory"
            )
        self.key_id = key_id(label)
        if not keys.has(label):
            raise BackupError(
                f"{name} is encrypted with key {self.key_id}; give its key file with --key-file"
            )
        self._cipher: Cipher | None = keys.cipher_of(label, name)

    def read(self) -> bytes:
        """Return the next record, which must exist.

        Raises:
            DamagedDataError: It is damaged or missing.
        """
        record = self._frame(KIND_RECORD)
        if self._cipher is not None:
            try:
                record = self._cipher.unseal(record, self._start + _NUMBER.pack(self._count))
            except ValueError as error:
                raise self.damaged(f"the record was modified or moved: {error}") from error
        self._count += 1
        return record

    def read_as[T](self, shape: type[T]) -> T:
        """Return the next record, decoded from MessagePack. Raises like `read`."""
        return self.decode(self.read(), shape)

    def decode[T](self, data: bytes, shape: type[T]) -> T:
        try:
            return msgspec.msgpack.decode(data, type=shape)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise self.damaged(f"the record is malformed: {error}") from error

    @property
    def is_at_end(self) -> bool:
        """Whether the last read found no byte of its frame."""
        return self.position == self._end

    def expect_end(self) -> None:
        self.position = self._end
        if self._stream.read(1):
            raise self.damaged("bytes follow the last record")

    def damaged(self, detail: str) -> DamagedDataError:
        """Return the error for damage in the frame that was read last."""
        return DamagedDataError(self.name, self.position, detail, _ADVICE)

    def _truncated(self) -> EarlyEndError:
        detail = f"the file is truncated after {self._end} bytes"
        return EarlyEndError(self.name, self.position, detail, _ADVICE)

    def _frame(self, kind: int) -> bytes:
        self.position = self._end
        head = self._take(HEADER_SIZE)
        header = decode_frame_header(head)
        if len(head) < HEADER_SIZE and MAGIC.startswith(head[: len(MAGIC)]):
            raise self._truncated()
        if header is None or header.kind != kind:
            is_first = kind == KIND_START
            if is_first and head.startswith(_GZIP_MAGIC):
                raise self.damaged("this file is compressed with gzip; pipe it through zcat")
            raise self.damaged(
                "this is not a raftkv backup" if is_first else "invalid frame header"
            )
        body = self._take(header.length)
        if len(body) < header.length:
            raise self._truncated()
        if not verify_frame(header, body):
            raise self.damaged("the frame is damaged")
        return body

    def _take(self, size: int) -> bytes:
        parts = []
        try:
            while size and (part := self._stream.read(min(size, _READ_BYTES))):
                parts.append(part)
                size -= len(part)
                self._end += len(part)
        except OSError as error:
            raise self.damaged(f"cannot read the file: {error.strerror or error}") from error
        return b"".join(parts)
