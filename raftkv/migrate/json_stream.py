"""Incremental JSON reader that holds one value in memory at a time and tracks byte offsets.

The caller walks the outer arrays and objects itself, and may start in the middle of one.
"""

from __future__ import annotations

import codecs
import json
from json import JSONDecodeError
from typing import Any, BinaryIO, Final

from raftkv.errors import RaftKvError

_CHUNK_BYTES: Final = 64 * 1024
# A truncated value fails to parse either this close to its end, or as an unterminated string.
_NEAR: Final = len(r"\uD83D\uDE00")
_CUT: Final = "Unterminated string"
_SPACE: Final = " \t\r\n"


class JsonStream:
    """Reads JSON from the current position of a file.

    Args:
        stream: Positioned at `offset`.
        encoding: Text encoding.
        offset: Starting value of `offset`, which errors report.
    """

    def __init__(self, stream: BinaryIO, *, encoding: str, offset: int) -> None:
        self._stream = stream
        self._encoding = encoding
        self._decoder = codecs.getincrementaldecoder(encoding)()
        self._parse = json.JSONDecoder(strict=False).raw_decode
        # The unconsumed input is `_text[_position:]`.
        self._text = ""
        self._position = 0
        # Byte offset of `_text[_counted]`, updated only when `offset` is read.
        self._offset = offset
        self._counted = 0
        self._at_eof = False

    @property
    def offset(self) -> int:
        """Byte offset of the unconsumed input."""
        passed = self._text[self._counted : self._position]
        self._offset += len(passed.encode(self._encoding))
        self._counted = self._position
        return self._offset

    def next(self) -> str:
        """Peek at the next non-whitespace character; empty at the end of the file."""
        while True:
            while self._position < len(self._text):
                if self._text[self._position] not in _SPACE:
                    return self._text[self._position]
                self._position += 1
            if not self._read_more(_CHUNK_BYTES):
                return ""

    def take(self, wanted: str) -> str:
        """Consume the next character, which must be in `wanted`.

        Raises:
            RaftKvError: It is a different character.
        """
        found = self.next()
        if not found or found not in wanted:
            raise self.error(f"{' or '.join(wanted)} was expected")
        self._position += 1
        return found

    def value(self) -> Any:
        """Read a complete value.

        Raises:
            RaftKvError: It is not valid JSON.
        """
        self.next()
        size = _CHUNK_BYTES
        while True:
            try:
                value, end = self._parse(self._text, self._position)
            except JSONDecodeError as error:
                left = 0 if error.msg.startswith(_CUT) else len(self._text) - error.pos
                if left >= _NEAR or not self._read_more(size):
                    raise self.error(error.msg if left else "the text ends too early") from None
            else:
                # A number may continue beyond the buffered text.
                if end < len(self._text) or self._at_eof:
                    self._position = end
                    return value
                self._read_more(size)
            size *= 2

    def error(self, reason: str) -> RaftKvError:
        """Return an error that includes the byte offset."""
        return RaftKvError(f"byte {self.offset}: not JSON: {reason}")

    def _read_more(self, size: int) -> bool:
        """Read more input; return False at the end of the file."""
        if self._at_eof:
            return False
        data = self._stream.read(size)
        self._at_eof = not data
        start = self.offset
        self._text, self._position, self._counted = self._text[self._position :], 0, 0
        try:
            self._text += self._decoder.decode(data)
        except UnicodeDecodeError:
            name = "UTF-8" if self._encoding == "utf-8" else "UTF-16"
            reason = f"the text after byte {start} is not {name}; save the file as UTF-8"
            raise RaftKvError(reason) from None
        return not self._at_eof
