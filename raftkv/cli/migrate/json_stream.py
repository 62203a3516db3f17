"""Reads a large JSON text value by value, so that no more than one of them is in memory.

Owns where in its file a value stands. A caller goes through the outer arrays and objects by
himself, and may begin in the middle of one. Used by cli.kv_dumps.
"""

from __future__ import annotations

import codecs
import json
from json import JSONDecodeError
from typing import Any, BinaryIO, Final

from raftkv.errors import RaftKvError

_CHUNK_BYTES: Final = 64 * 1024
# A value that ends too early is not readable near its end, or as a text from its beginning on.
_NEAR: Final = len(r"\uD83D\uDE00")
_CUT: Final = "Unterminated string"
_SPACE: Final = " \t\r\n"


class JsonStream:
    """JSON from where a file stands."""

    def __init__(self, stream: BinaryIO, *, encoding: str, offset: int) -> None:
        """Take over a file.

        Args:
            stream: Stands at `offset`.
            encoding: Of the text.
            offset: Told in errors, and by `offset`.
        """
        self._stream = stream
        self._encoding = encoding
        self._decoder = codecs.getincrementaldecoder(encoding)()
        self._parse = json.JSONDecoder(strict=False).raw_decode
        # What was read and not given out yet is `_text` from `_position` on.
        self._text = ""
        self._position = 0
        # The bytes before `_counted` of the text, since `offset` is not asked for at each value.
        self._offset = offset
        self._counted = 0
        self._is_all = False

    @property
    def offset(self) -> int:
        """How many bytes are before what was not read yet."""
        passed = self._text[self._counted : self._position]
        self._offset += len(passed.encode(self._encoding))
        self._counted = self._position
        return self._offset

    def next(self) -> str:
        """Return the next character that is no space, which stays there; empty at the end."""
        while True:
            while self._position < len(self._text):
                if self._text[self._position] not in _SPACE:
                    return self._text[self._position]
                self._position += 1
            if not self._read_on(_CHUNK_BYTES):
                return ""

    def take(self, wanted: str) -> str:
        """Pass over the next character, which has to be one of those.

        Raises:
            RaftKvError: It is another.
        """
        found = self.next()
        if not found or found not in wanted:
            raise self.error(f"{' or '.join(wanted)} was expected")
        self._position += 1
        return found

    def value(self) -> Any:
        """Read a whole value.

        Raises:
            RaftKvError: It is not readable.
        """
        self.next()
        size = _CHUNK_BYTES
        while True:
            try:
                value, end = self._parse(self._text, self._position)
            except JSONDecodeError as error:
                left = 0 if error.msg.startswith(_CUT) else len(self._text) - error.pos
                if left >= _NEAR or not self._read_on(size):
                    raise self.error(error.msg if left else "the text ends too early") from None
            else:
                # A number may go on behind what was read.
                if end < len(self._text) or self._is_all:
                    self._position = end
                    return value
                self._read_on(size)
            size *= 2

    def error(self, reason: str) -> RaftKvError:
        """Return an error that says where it is."""
        return RaftKvError(f"byte {self.offset}: not JSON: {reason}")

    def _read_on(self, size: int) -> bool:
        """Read more; False if there is none."""
        if self._is_all:
            return False
        data = self._stream.read(size)
        self._is_all = not data
        place = self.offset
        self._text, self._position, self._counted = self._text[self._position :], 0, 0
        try:
            self._text += self._decoder.decode(data)
        except UnicodeDecodeError:
            name = "UTF-8" if self._encoding == "utf-8" else "UTF-16"
            reason = f"something behind byte {place} is not {name}; save the file as UTF-8"
            raise RaftKvError(reason) from None
        return not self._is_all
