"""Snapshot files whose bytes are encrypted, read and written as if they were not.

Owns the layout around a snapshot: a header frame with the label of the key, then frames
with one encrypted block each. All blocks but the last hold the same number of bytes, so
that any position can be found. Inside is the same snapshot as in a plain file: that is
what nodes send each other, and whoever receives it encrypts it by its own keys.

Invariants: no byte of a snapshot is written in the clear; each write of a block has a new
nonce. Checksums are over what is on the disk, so damage is found without the key.

Layout: docs/reference/formats.md. Who calls: storage.snapshots.
"""

from __future__ import annotations

import struct
from typing import Final

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.seams import Cipher, Disk, DiskFile
from raftkv.storage.encryption_keys import LABEL_BYTES, SEAL_BYTES
from raftkv.storage.snapshot_format import KIND_BLOCK, KIND_HEADER, SnapshotFormatError

# Version 1 is a plain file.
VERSION: Final = 2
# Limit: what is decrypted for a single byte, and written again when a file grows.
BLOCK_BYTES: Final = 64 * 1024
# Limit: what a file may ask for, so that a changed one cannot take all memory.
BLOCK_BYTES_MAX: Final = 16 * 1024 * 1024

# version, flags, size of a block, label
_HEADER = struct.Struct(f"<HHI{LABEL_BYTES}s")
_START = HEADER_SIZE + _HEADER.size
_PLACE = struct.Struct("<Q")
_OVERHEAD = HEADER_SIZE + SEAL_BYTES


def open_file(disk: Disk, name: str) -> DiskFile:
    """Open a snapshot file, plain or encrypted, to see what is inside.

    Raises:
        ConfigError: Its key is missing.
        FileNotFoundError: There is none of that name.
    """
    file = disk.open(name)
    try:
        found = _read_start(file)
        cipher = None if found is None else disk.keys.cipher_of(found[1], disk.path(name))
    except BaseException:
        file.close()
        raise
    return file if found is None or cipher is None else SealedFile(file, cipher, found[0])


def begin_file(disk: Disk, name: str, *, create: bool = True) -> DiskFile:
    """Begin a snapshot file, encrypted if new files are.

    Args:
        disk: Where.
        name: Of the file.
        create: Without it the file is there, and its space is used.

    Raises:
        DiskFullError: There is no space; the file may be there.
    """
    file = disk.open(name, create=create)
    cipher = disk.keys.new_cipher()
    if cipher is None:
        return file
    try:
        start = _HEADER.pack(VERSION, 0, BLOCK_BYTES, cipher.label)
        file.write(encode_frame(KIND_HEADER, start), 0)
    except BaseException:
        file.close()
        raise
    return SealedFile(file, cipher, BLOCK_BYTES, is_new=True)


def read_label(disk: Disk, name: str) -> bytes | None:
    """Return what a file says of its key; empty for a plain snapshot, None for no snapshot."""
    file = disk.open(name)
    try:
        found = _read_start(file)
        head = decode_frame_header(file.read(0, HEADER_SIZE))
    finally:
        file.close()
    if found is not None:
        return found[1]
    # A header of this length that is not intact was torn, and nothing behind it is plain.
    is_plain = head is not None and head.kind == KIND_HEADER and head.length != _HEADER.size
    return b"" if is_plain else None


def _read_start(file: DiskFile) -> tuple[int, bytes] | None:
    """Return size of blocks and label; None where the file is not encrypted, or damaged."""
    data = file.read(0, _START)
    head, body = decode_frame_header(data), data[HEADER_SIZE:]
    if head is None or head.kind != KIND_HEADER or not verify_frame(head, body):
        return None
    version, _, block_bytes, label = _HEADER.unpack(body)
    is_size = 0 < block_bytes <= BLOCK_BYTES_MAX
    return (block_bytes, label) if version == VERSION and is_size else None


class SealedFile:
    """What is inside of an encrypted file; implements `seams.DiskFile`.

    The last block written is kept until it is full or `sync` is called.
    """

    def __init__(
        self, file: DiskFile, cipher: Cipher, block_bytes: int, *, is_new: bool = False
    ) -> None:
        self._file = file
        self._cipher = cipher
        self._block_bytes = block_bytes
        # Where the content ends; behind it there may be space that was taken.
        self._end = 0 if is_new else self._inside(file.size())
        self._number = -1
        self._block = bytearray()
        self._is_changed = False

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write all of `data` without making it durable; it may leave no hole."""
        if position > self._end:
            raise ValueError(f"a write at {position} of a file that ends at {self._end}")
        rest = memoryview(data)
        while rest:
            number, first = divmod(position, self._block_bytes)
            self._load(number)
            piece = rest[: self._block_bytes - first]
            self._block[first : first + len(piece)] = piece
            self._is_changed = True
            position += len(piece)
            self._end = max(self._end, position)
            rest = rest[len(piece) :]
            if len(self._block) == self._block_bytes:
                self._save()

    def read(self, position: int, size: int) -> bytes:
        """Return up to `size` bytes; fewer at the end of the file.

        Raises:
            SnapshotFormatError: They are damaged; has the position in the file on the disk.
        """
        parts = []
        while size > 0 and position < self._end:
            number, first = divmod(position, self._block_bytes)
            self._load(number)
            piece = bytes(memoryview(self._block)[first : first + size])
            if not piece:
                break
            parts.append(piece)
            position += len(piece)
            size -= len(piece)
        return b"".join(parts)

    def size(self) -> int:
        """How much is inside, or would be if all space that was taken were used."""
        return max(self._end, self._inside(self._file.size()))

    def allocate(self, size: int) -> None:
        """Take space by writing it."""
        self._file.allocate(self._outside(size))

    def take(self, size: int) -> None:
        """Take the space for so much without writing it."""
        self._file.take(self._outside(size))

    def truncate(self, size: int) -> None:
        """Cut the file."""
        number, rest = divmod(size, self._block_bytes)
        if rest:
            self._load(number)
            del self._block[rest:]
            self._is_changed = True
        elif self._number >= number:
            self._number, self._is_changed = -1, False
        self._end = min(self._end, size)
        self._file.truncate(self._outside(size))
        self._save()

    def sync(self) -> None:
        """Make all earlier writes durable."""
        self._save()
        # Whoever reads it back wants to know what the disk has.
        self._number = -1
        self._file.sync()

    def close(self) -> None:
        """Release the file; what no `sync` has covered may be lost."""
        self._file.close()

    def _inside(self, size: int) -> int:
        """How much a file of this size holds."""
        blocks, rest = divmod(max(0, size - _START), self._block_bytes + _OVERHEAD)
        return blocks * self._block_bytes + max(0, rest - _OVERHEAD)

    def _outside(self, size: int) -> int:
        """Size of the file that holds so much."""
        blocks, rest = divmod(size, self._block_bytes)
        return _START + size + (blocks + (rest > 0)) * _OVERHEAD

    def _load(self, number: int) -> None:
        """Have a block at hand; an empty one behind the end."""
        if number == self._number:
            return
        self._save()
        self._number = -1
        if number * self._block_bytes >= self._end:
            self._block = bytearray()
        else:
            self._block = bytearray(self._read_block(number))
        self._number = number

    def _read_block(self, number: int) -> bytes:
        position = self._position(number)
        data = self._file.read(position, self._block_bytes + _OVERHEAD)
        head = decode_frame_header(data)
        if head is None or head.kind != KIND_BLOCK:
            raise SnapshotFormatError(position, "no block starts here")
        body = memoryview(data)[HEADER_SIZE : HEADER_SIZE + head.length]
        if not verify_frame(head, body):
            raise SnapshotFormatError(position, "the block is damaged")
        try:
            return self._cipher.unseal(body, _PLACE.pack(number))
        except ValueError as error:
            raise SnapshotFormatError(position, f"an intact block is not ours: {error}") from error

    def _save(self) -> None:
        if self._is_changed:
            sealed = self._cipher.seal(self._block, _PLACE.pack(self._number))
            self._file.write(encode_frame(KIND_BLOCK, sealed), self._position(self._number))
            self._is_changed = False

    def _position(self, number: int) -> int:
        return _START + number * (self._block_bytes + _OVERHEAD)
