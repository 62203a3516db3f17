"""Lines of a text file as people save them: UTF-8 or UTF-16, a mark in front, empty lines.

Owns what is done about encodings, and where in its file a line stands. Used by
cli.bulk_import and by cli.bulk_sources.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

from raftkv.errors import RaftKvError

_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}


def encoding_of(head: bytes) -> tuple[str, bytes]:
    """Return the encoding of a text, and the mark of it that the text begins with, if any."""
    marks = ((encoding, mark) for mark, encoding in _MARKS.items() if head.startswith(mark))
    return next(marks, ("utf-8", b""))


class Place(NamedTuple):
    """Where a line begins.

    Attributes:
        offset: Bytes before it.
        number: From 1, or 0 where nobody has counted.
    """

    offset: int
    number: int = 0

    def __str__(self) -> str:
        return f"line {self.number}" if self.number else f"byte {self.offset}"


class Line(NamedTuple):
    """A line that is not empty; its text is UTF-8, whatever the file is in."""

    text: bytes
    begin: Place
    end: Place


class TextLines:
    """The lines of a file, to be read on from any place that was reached."""

    def __init__(self, stream: BinaryIO, *, offset: int, limit: int) -> None:
        """Look for a mark of the encoding.

        Args:
            stream: Stands at `offset`.
            offset: Where a line begins.
            limit: Greatest size of a line.
        """
        self._stream = stream
        self._limit = limit
        self._encoding, self._mark = "utf-8", b""
        if offset and stream.seekable():
            stream.seek(0)
            self._find_mark()
            stream.seek(offset)
        elif not offset:
            self._find_mark()

    def _find_mark(self) -> None:
        head = self._stream.peek(3) if hasattr(self._stream, "peek") else b""
        self._encoding, self._mark = encoding_of(head)

    def read_from(self, place: Place) -> Iterator[Line]:
        """Read from where the stream stands to the end.

        Raises:
            RaftKvError: A line is not in the encoding of the file.
        """
        begin = place
        while data := self._read():
            end = Place(begin.offset + len(data), begin.number and begin.number + 1)
            text = self._decode(data if begin.offset else data.removeprefix(self._mark), begin)
            if text and not text.isspace():
                yield Line(text, begin, end)
            begin = end

    def _read(self) -> bytes:
        """Return the bytes of the next line with its end."""
        if self._encoding == "utf-8":
            return self._stream.readline(self._limit)
        feed = "\n".encode(self._encoding)
        data = b""
        while piece := self._stream.readline(self._limit):
            data += piece
            if len(data) % 2:
                # Half a letter: what looked like a line feed is one byte of it.
                data += self._stream.read(1)
            if data.endswith(feed):
                break
        return data

    def _decode(self, data: bytes, begin: Place) -> bytes:
        try:
            text = data.decode(self._encoding)
        except UnicodeDecodeError as error:
            name = "UTF-8" if self._encoding == "utf-8" else "UTF-16"
            reason = f"is not {name} after {error.start} bytes; save the file as UTF-8"
            raise RaftKvError(f"{begin}: {reason}") from None
        return data if self._encoding == "utf-8" else text.encode()
