"""Counts the replies in an answer that is passed on in parts. Does no I/O.

If that answer breaks off, the count says which requests still lack a reply.
"""

from __future__ import annotations

from typing import Final

# More values would delay the gateway's other clients, so the count is given up.
_VALUES_MAX: Final = 100_000
_LINES: Final = b"+-:_#,("
_BULKS: Final = b"$=!"
_ELEMENTS: Final = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2}
_PUSH: Final = ord(">")


class ReplyCounter:
    """Follows a stream of RESP without keeping it.

    Attributes:
        count: The replies that have begun. Push messages are none.
    """

    def __init__(self) -> None:
        self.count = 0
        self._values_left = _VALUES_MAX
        self._line = b""  # incomplete
        self._open_values = self._open_bytes = 0  # of the latest reply, and of its latest string

    @property
    def is_between_replies(self) -> bool:
        """Whether the stream is known to end with a whole reply."""
        return self._values_left > 0 and not (self._line or self._open_values or self._open_bytes)

    def add(self, part: bytes) -> None:
        data, self._line = self._line + part, b""
        position = self._open_bytes
        while position < len(data) and self._values_left:
            end = data.find(b"\r\n", position)
            if end < 0:
                self._line, position = data[position:], len(data)
                break
            kind, size = data[position], data[position + 1 : end]
            position = end + 2
            self._values_left -= 1
            if self._open_values:
                self._open_values -= 1
            elif kind != _PUSH:
                self.count += 1
            if kind in _LINES or size == b"-1":
                continue
            if kind in _BULKS and size.isdigit():
                position += int(size) + 2
            elif kind in _ELEMENTS and size.isdigit():
                self._open_values += int(size) * _ELEMENTS[kind]
            else:
                self._values_left = 0
        self._open_bytes = max(position - len(data), 0)
