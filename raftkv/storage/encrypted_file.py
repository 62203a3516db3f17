"""Transparent encryption of snapshot files.

An encrypted file is a header frame with the key label, followed by one frame per encrypted block.
All blocks but the last have the same size, which allows random access. The plaintext is an ordinary
snapshot file. Nodes send each other that plaintext, and the receiver encrypts it with its own keys.

Invariants: no snapshot byte is written unencrypted; every write of a block uses a new nonce.
Checksums cover the ciphertext, so damage is detectable without the key.

Layout: docs/internals/formats/files.md.
"""

from __future__ import annotations

import struct
from typing import Final

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.seams import Cipher, Disk, DiskFile
from raftkv.storage.encryption_keys import ENCRYPTION_OVERHEAD_BYTES, LABEL_BYTES
from raftkv.storage.snapshot_format import KIND_BLOCK, KIND_HEADER, SnapshotFormatError

# Version 1 is an unencrypted file.
VERSION: Final = 2
# Reading one byte decrypts a whole block, and an append may rewrite one.
BLOCK_BYTES: Final = 64 * 1024
# Largest block size accepted from a header, so that a tampered file cannot exhaust memory.
BLOCK_BYTES_MAX: Final = 16 * 1024 * 1024

# version, flags, block size, label
_HEADER = struct.Struct(f"<HHI{LABEL_BYTES}s")
_START = HEADER_SIZE + _HEADER.size
_BLOCK_NUMBER = struct.Struct("<Q")
_OVERHEAD = HEADER_SIZE + ENCRYPTION_OVERHEAD_BYTES


def open_file(disk: Disk, name: str) -> DiskFile:
    """Open a snapshot file for access to its plaintext, whether it is encrypted or not.

    Raises:
        ConfigError: The file's key is missing.
        FileNotFoundError: The file does not exist.
    """
    file = disk.open(name)
    try:
        found = _read_header(file)
        cipher = None if found is None else disk.keys.cipher_of(found[1], disk.path(name))
    except BaseException:
        file.close()
        raise
    return file if found is None or cipher is None else EncryptedFile(file, cipher, found[0])


def begin_file(disk: Disk, name: str, *, create: bool = True) -> DiskFile:
    """Start a new snapshot file, encrypted if the node encrypts new files.

    If `create` is false, the file must exist and its space is reused.

    Raises:
        DiskFullError: There is no space; the file may have been created.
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
    return EncryptedFile(file, cipher, BLOCK_BYTES, is_new=True)


def read_label(disk: Disk, name: str) -> bytes | None:
    """Return a file's key label: empty if it is unencrypted, None if it is not a snapshot."""
    file = disk.open(name)
    try:
        found = _read_header(file)
        head = decode_frame_header(file.read(0, HEADER_SIZE))
    finally:
        file.close()
    if found is not None:
        return found[1]
    # A damaged header of this length is a torn encryption header, so the file is not plaintext.
    is_plain = head is not None and head.kind == KIND_HEADER and head.length != _HEADER.size
    return b"" if is_plain else None


def _read_header(file: DiskFile) -> tuple[int, bytes] | None:
    """Return the block size and label, or None if the file is unencrypted or damaged."""
    data = file.read(0, _START)
    head, body = decode_frame_header(data), data[HEADER_SIZE:]
    if head is None or head.kind != KIND_HEADER or not verify_frame(head, body):
        return None
    version, _, block_bytes, label = _HEADER.unpack(body)
    is_size = 0 < block_bytes <= BLOCK_BYTES_MAX
    return (block_bytes, label) if version == VERSION and is_size else None


class EncryptedFile:
    """The plaintext view of an encrypted file; implements `seams.DiskFile`.

    The last block written is buffered until it is full or `sync` is called.
    """

    def __init__(
        self, file: DiskFile, cipher: Cipher, block_bytes: int, *, is_new: bool = False
    ) -> None:
        self._file = file
        self._cipher = cipher
        self._block_bytes = block_bytes
        # End of the plaintext. The file may have preallocated space after it.
        self._end = 0 if is_new else self._plaintext_size(file.size())
        self._number = -1
        self._block = bytearray()
        self._is_dirty = False

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write all of `data` without making it durable. The write must not leave a hole."""
        if position > self._end:
            raise ValueError(f"write at {position} is past the end of the file, {self._end}")
        rest = memoryview(data)
        while rest:
            number, first = divmod(position, self._block_bytes)
            self._load(number)
            piece = rest[: self._block_bytes - first]
            self._block[first : first + len(piece)] = piece
            self._is_dirty = True
            position += len(piece)
            self._end = max(self._end, position)
            rest = rest[len(piece) :]
            if len(self._block) == self._block_bytes:
                self._save()

    def read(self, position: int, size: int) -> bytes:
        """Return up to `size` bytes; fewer at the end of the file.

        Raises:
            SnapshotFormatError: A block is damaged. The position refers to the file on disk.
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
        """Return the plaintext size, counting preallocated space as used."""
        return max(self._end, self._plaintext_size(self._file.size()))

    def inode(self) -> int:
        return self._file.inode()

    def allocate(self, size: int) -> None:
        """Allocate space for `size` plaintext bytes by writing zeros."""
        self._file.allocate(self._file_size(size))

    def take(self, size: int) -> None:
        """Reserve space for `size` plaintext bytes without writing them."""
        self._file.take(self._file_size(size))

    def truncate(self, size: int) -> None:
        number, rest = divmod(size, self._block_bytes)
        if rest:
            self._load(number)
            del self._block[rest:]
            self._is_dirty = True
        elif self._number >= number:
            self._number, self._is_dirty = -1, False
        self._end = min(self._end, size)
        self._file.truncate(self._file_size(size))
        self._save()

    def sync(self) -> None:
        """Make all earlier writes durable."""
        self._save()
        # Drop the cached block, so that verification reads what is on disk.
        self._number = -1
        self._file.sync()

    def close(self) -> None:
        """Close the file. Unsynced writes may be lost."""
        self._file.close()

    def _plaintext_size(self, size: int) -> int:
        """Return the plaintext capacity of a file of `size` bytes."""
        blocks, rest = divmod(max(0, size - _START), self._block_bytes + _OVERHEAD)
        return blocks * self._block_bytes + max(0, rest - _OVERHEAD)

    def _file_size(self, size: int) -> int:
        """Return the file size needed for `size` plaintext bytes."""
        blocks, rest = divmod(size, self._block_bytes)
        return _START + size + (blocks + (rest > 0)) * _OVERHEAD

    def _load(self, number: int) -> None:
        """Make block `number` the cached block; it is empty if it lies past the end."""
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
            raise SnapshotFormatError(position, "invalid block header")
        body = memoryview(data)[HEADER_SIZE : HEADER_SIZE + head.length]
        if not verify_frame(head, body):
            raise SnapshotFormatError(position, "the block is damaged")
        try:
            return self._cipher.unseal(body, _BLOCK_NUMBER.pack(number))
        except ValueError as error:
            detail = f"a block has a valid checksum but fails authentication: {error}"
            raise SnapshotFormatError(position, detail) from error

    def _save(self) -> None:
        if self._is_dirty:
            encrypted = self._cipher.seal(self._block, _BLOCK_NUMBER.pack(self._number))
            self._file.write(encode_frame(KIND_BLOCK, encrypted), self._position(self._number))
            self._is_dirty = False

    def _position(self, number: int) -> int:
        return _START + number * (self._block_bytes + _OVERHEAD)
