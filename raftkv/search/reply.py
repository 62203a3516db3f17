"""Encodes the reply of FT.SEARCH in steps. As nested lists, a long one would stall the node."""

from __future__ import annotations

from typing import Final, TypeAlias

from raftkv.errors import CommandError
from raftkv.kv.commands.index_schema import decimal
from raftkv.search.steps import Steps
from raftkv.types import EncodedReply

# Limit: the long replies that a node is assembling at one time.
REPLY_BYTES_MAX: Final = 256 * 1024 * 1024
_PART_BYTES: Final = 64 * 1024
# A reply of up to this size is never refused.
_SHORT_BYTES: Final = 1024 * 1024

Content: TypeAlias = dict[bytes, bytes | None]


class ReplyMemory:
    """The memory of all unfinished replies."""

    def __init__(self) -> None:
        self.used = 0
        self.limit = REPLY_BYTES_MAX


class SearchReply:
    """One reply, in RESP2 or RESP3. The caller must close it."""

    def __init__(self, protocol: int, memory: ReplyMemory) -> None:
        self.parts = EncodedReply()
        self._is_resp3 = protocol == 3
        self._memory = memory
        self._buffer = bytearray()
        self._size = self._total = self._width = 0

    @property
    def has_begun(self) -> bool:
        return self._width > 0

    def begin(self, total: int, count: int, width: int) -> None:
        """Begin `count` of `total` results, each with `width` of key, score and content."""
        self._total, self._width = total, width
        if self._is_resp3:
            self._buffer += b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n"
            self._buffer += b"+results\r\n*%d\r\n" % count
        else:
            self._buffer += b"*%d\r\n:%d\r\n" % (1 + count * width, total)

    def add(self, key: bytes, score: float | None, content: Content | None) -> Steps[None]:
        buffer, is_resp3 = self._buffer, self._is_resp3
        if is_resp3:
            buffer += b"%%%d\r\n+id\r\n" % (self._width + 1)
        cost = 6 + self._add_string(key)
        if score is not None and is_resp3:
            buffer += b"+score\r\n,%b\r\n" % decimal(score)
        elif score is not None:
            self._add_string(decimal(score))
        if content is not None:
            header = b"+extra_attributes\r\n%%%d\r\n" if is_resp3 else b"*%d\r\n"
            buffer += header % (len(content) if is_resp3 else 2 * len(content))
            for name, value in content.items():
                cost += self._add_string(name) + self._add_string(value)
                if cost > 500:
                    yield cost
                    cost = 0
        if is_resp3:
            buffer += b"+values\r\n*0\r\n"
        yield cost

    def end(self) -> None:
        if self._is_resp3:
            self._buffer += b"+total_results\r\n:%d\r\n+warning\r\n*0\r\n" % self._total
        self._flush()

    def close(self) -> None:
        self._memory.used -= self._size
        self._size = 0

    def check_room(self, size: int) -> None:
        """Raise `CommandError` unless the reply may grow by `size`."""
        memory = self._memory
        if self._size + size > _SHORT_BYTES and memory.used + size > memory.limit:
            raise CommandError(
                f"ERR the results of the running searches exceed {memory.limit} bytes; "
                "ask for less with LIMIT or RETURN"
            )

    def _add_string(self, text: bytes | None) -> int:
        """Append a bulk string, and return the cost."""
        if text is None:
            self._buffer += b"_\r\n" if self._is_resp3 else b"$-1\r\n"
            return 1
        if len(text) < _PART_BYTES:
            self._buffer += b"$%d\r\n%b\r\n" % (len(text), text)
            if len(self._buffer) >= _PART_BYTES:
                self._flush()
        else:
            self._buffer += b"$%d\r\n" % len(text)
            self._flush()
            self._add_part(text)
            self._buffer += b"\r\n"
        return 2 + len(text) // 512

    def _flush(self) -> None:
        if self._buffer:
            self._add_part(bytes(self._buffer))
            self._buffer.clear()

    def _add_part(self, part: bytes) -> None:
        self.check_room(len(part))
        self._size += len(part)
        self._memory.used += len(part)
        self.parts.append(part)
