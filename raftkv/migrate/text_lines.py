"""Reads lines of UTF-8 or UTF-16 text with their positions, skipping a BOM and blank lines."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

from raftkv.errors import RaftKvError
from raftkv.system.text_files import SAVE_AS_UTF8, encoding_of


class LinePosition(NamedTuple):
    """The position of a line in a file.

    Attributes:
        offset: Byte offset.
        number: Line number from 1, or 0 if unknown.
    """

    offset: int
    number: int = 0

    def __str__(self) -> str:
        return f"line {self.number}" if self.number else f"byte {self.offset}"


class InputLine(NamedTuple):
    """A non-blank line; `text` is UTF-8 regardless of the file's encoding."""

    text: bytes
    begin: LinePosition
    end: LinePosition


class TextLines:
    """Reads the lines of a file, starting from any line."""

    def __init__(self, stream: BinaryIO, *, offset: int, limit: int) -> None:
        """Detect the encoding from the byte order mark.

        Args:
            stream: Positioned at `offset`.
            offset: Start of a line.
            limit: Maximum line size.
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

    def read_from(self, place: LinePosition) -> Iterator[InputLine]:
        """Yield the remaining non-blank lines of the stream.

        Args:
            place: The byte offset and line number at which the stream is already positioned.

        Raises:
            RaftKvError: A line is not valid in the file's encoding.
        """
        begin = place
        while data := self._read():
            end = LinePosition(begin.offset + len(data), begin.number and begin.number + 1)
            text = self._decode(data if begin.offset else data.removeprefix(self._mark), begin)
            if text and not text.isspace():
                yield InputLine(text, begin, end)
            begin = end

    def _read(self) -> bytes:
        """Return the bytes of the next line, including its line ending."""
        if self._encoding == "utf-8":
            return self._stream.readline(self._limit)
        feed = "\n".encode(self._encoding)
        data = b""
        while piece := self._stream.readline(self._limit):
            data += piece
            if len(data) % 2:
                # The 0x0A byte was the first half of a UTF-16 code unit; read the second.
                data += self._stream.read(1)
            if data.endswith(feed):
                break
        return data

    def _decode(self, data: bytes, begin: LinePosition) -> bytes:
        try:
            text = data.decode(self._encoding)
        except UnicodeDecodeError as error:
            name = "UTF-8" if self._encoding == "utf-8" else "UTF-16"
            reason = f"is not {name} after {error.start} bytes; {SAVE_AS_UTF8}"
            raise RaftKvError(f"{begin}: {reason}") from None
        return data if self._encoding == "utf-8" else text.encode()
