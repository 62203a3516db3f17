"""The stored form of a JSON document."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.json import splices
from raftkv.kv.state.collection import Collection, Part
from raftkv.kv.state.entries import DEADLINE, VALUE, WRONG_TYPE, Entry
from raftkv.kv.state.history.edits import Edit
from raftkv.kv.state.keyspace import Keyspace

# Part of the snapshot format.
PIECE_BYTES: Final = 256 * 1024


class Document(Collection):
    """A JSON document; `root` is its canonical text.

    Its elements are the pieces in which a snapshot stores the text. The last one, and no other, is
    shorter than `PIECE_BYTES`. Until that one is loaded, `root` is the list of the others.
    """

    __slots__ = ("size",)

    type_name = "ReJSON-RL"
    type_code = 8
    width = 1
    overhead_bytes = 96

    def __init__(self, root: Any, content_bytes: int, size: int) -> None:
        self.root = root
        self.content_bytes = content_bytes
        self.size = size

    @staticmethod
    def of(text: bytes) -> Document:
        """Wrap a text, which must be canonical."""
        return Document(text, len(text), len(text) // PIECE_BYTES + 1)

    @classmethod
    def empty(cls) -> Document:
        return cls([], 0, 0)

    @property
    def text(self) -> bytes:
        text: bytes = self.root
        return text

    @property
    def encoding(self) -> bytes:
        return b"raw"

    def elements(self) -> Iterator[Part]:
        for start in range(0, self.content_bytes + 1, PIECE_BYTES):
            yield [self.root[start : start + PIECE_BYTES]]

    def extended(self, part: Part) -> Document:
        pieces = self.root + part
        if not all(type(piece) is bytes for piece in part):
            raise TypeError("a stored document has a piece that is not bytes")
        sizes = [len(piece) for piece in pieces]
        if not any(sizes) or max(sizes) > PIECE_BYTES or set(sizes[:-1]) - {PIECE_BYTES}:
            raise ValueError("a stored document has a piece of the wrong size")
        if sizes[-1] == PIECE_BYTES:
            return Document(pieces, sum(sizes), len(pieces))
        return Document.of(b"".join(pieces))

    def with_deadline(self, deadline_ms: int) -> tuple[Collection, int]:
        if type(self.root) is not bytes:
            raise ValueError("a stored document lacks its last piece")
        return self, deadline_ms

    def reverted(self, edit: Edit) -> Document:
        return Document.of(splices.reverted(self.root, edit))


def text_of(entry: Entry) -> bytes:
    """Return the text of a document, or raise `CommandError` if the key has another type."""
    value = entry[VALUE]
    if not isinstance(value, Document):
        raise CommandError(WRONG_TYPE)
    return value.text


def store(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    text: bytes,
    revision: int,
    edit: Edit | None = None,
) -> None:
    """Store a new version of a document, keeping its TTL and its lease.

    Unlike other collections, it shares no memory with the old version, so `change` would count too
    little for it.
    """
    deadline_ms = 0 if entry is None else entry[DEADLINE]
    keyspace.put(key, Document.of(text), deadline_ms, revision, edit=edit)
    keyspace.revision = revision
