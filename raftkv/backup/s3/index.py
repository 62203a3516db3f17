"""The format of an archive in an object store: immutable pieces of files, and an index of them.

docs/internals/formats/backups.md has the layout.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from io import BytesIO
from typing import Annotated, Final, NamedTuple

import msgspec

from raftkv.backup.records import FileKind, RecordReader, RecordWriter
from raftkv.storage.encryption_keys import NO_KEYS

INDEX_NAME: Final = "archive.index"
CATALOG_NAME: Final = "archive.catalog"
PROBE_NAME: Final = "archive.probe"

_FILE: Final = r"(?:history-[0-9]+/)?(?:archive\.manifest|(?:backup|log)-[0-9]{20}\.raftkv)"
_SUFFIX: Final = r"\.[0-9]{12}-(?P<offset>[0-9]{1,20})-[0-9a-f]{12}"
ARCHIVE_FILE: Final = re.compile(rf"(?P<file>{_FILE})(?P<suffix>{_SUFFIX})?")
# A writer deletes no object with another name.
DISPOSABLE: Final = re.compile(rf"(?:{_FILE}|archive\.catalog|archive\.probe){_SUFFIX}")

_FileName = Annotated[str, msgspec.Meta(pattern=rf"^{_FILE}\Z")]


class Piece(NamedTuple):
    """An object that holds a part of a file; its name is the file's, plus the suffix."""

    suffix: Annotated[str, msgspec.Meta(pattern=rf"^{_SUFFIX}\Z")]
    size: Annotated[int, msgspec.Meta(ge=0)]
    crc: int = 0


class StoredFile(NamedTuple):
    """A file's content: its pieces, then bytes that the index itself holds."""

    pieces: tuple[Piece, ...] = ()
    tail: bytes = b""

    @property
    def size(self) -> int:
        return sum(piece.size for piece in self.pieces) + len(self.tail)


class ArchiveIndex(msgspec.Struct, frozen=True, kw_only=True):
    """The only record of the index, and of a catalog.

    Attributes:
        writer: A random id of the process that wrote it.
        sequence: Grows with every write, so that no ETag repeats.
        is_released: The writer has ended.
        catalog: The suffix of the catalog that lists the other files, if any.
        files: What differs from the catalog; None for a deleted file.
    """

    writer: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{0,32}\Z")] = ""
    sequence: Annotated[int, msgspec.Meta(ge=0)] = 0
    is_released: bool = False
    catalog: Annotated[str, msgspec.Meta(pattern=rf"^({_SUFFIX})?\Z")] = ""
    files: dict[_FileName, StoredFile | None] = {}

    @property
    def version(self) -> str:
        return f"{self.writer}:{self.sequence}"


def encode_index(index: ArchiveIndex) -> bytes:
    stream = BytesIO()
    RecordWriter(stream, FileKind.INDEX, NO_KEYS).write(msgspec.msgpack.encode(index))
    return stream.getvalue()


def decode_index(data: bytes, name: str) -> ArchiveIndex:
    """Raises like `RecordReader`."""
    reader = RecordReader(BytesIO(data), name, FileKind.INDEX, NO_KEYS)
    index = reader.read_as(ArchiveIndex)
    reader.expect_end()
    return index


def files_of_listing(sizes: Mapping[str, int]) -> dict[str, StoredFile]:
    """Derive the files from the names of objects. Later pieces replace those that they overlap."""
    found: dict[str, dict[int, Piece]] = {}
    for name, size in sorted(sizes.items()):
        match = ARCHIVE_FILE.fullmatch(name)
        if match and match["suffix"]:
            found.setdefault(match["file"], {})[int(match["offset"])] = Piece(match["suffix"], size)
        else:
            found[name] = {0: Piece("", size)}
    files = {}
    for name, by_offset in found.items():
        pieces, offset = [], 0
        while piece := by_offset.pop(offset, None):
            pieces.append(piece)
            offset += piece.size
        files[name] = StoredFile(tuple(pieces))
    return files
