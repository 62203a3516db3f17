"""Encodes the replies of searches in steps. As nested lists, a long one would stall the node."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.commands.index_schema import decimal
from raftkv.search.steps import Steps
from raftkv.system.fair_share import Budget
from raftkv.types import EncodedReply

# Limit: the long replies that a node is assembling at one time.
REPLY_BYTES_MAX: Final = 256 * 1024 * 1024
_PART_BYTES: Final = 64 * 1024
# A reply of up to this size is never refused.
_SHORT_BYTES: Final = 1024 * 1024

# The memory of all unfinished replies, by user.
type ReplyMemory = Budget[bytes]
type Content = dict[bytes, bytes | None]


class Allowance:
    """The part of that memory which one reply, pipeline or cursor holds, until it is closed."""

    def __init__(self, memory: ReplyMemory, user: bytes, free_bytes: int = _SHORT_BYTES) -> None:
        self._memory, self._user, self._free_bytes, self._size = memory, user, free_bytes, 0

    def check(self, size: int) -> None:
        """Raise `CommandError` unless the part may grow by `size`."""
        memory = self._memory
        if self._size + size > self._free_bytes and not memory.admits(self._user, size):
            raise CommandError(
                f"ERR the results of the running searches exceed this user's share of "
                f"{memory.limit} bytes; ask for less with LIMIT or RETURN, or with a narrower LOAD "
                "or GROUPBY"
            )

    def take(self, size: int) -> None:
        if size > 0:
            self.check(size)
        self.give(-size)

    def give(self, size: int) -> None:
        self._size -= size
        self._memory.add(self._user, -size)

    def close(self) -> None:
        self.give(self._size)


class SearchReply:
    """One reply, in RESP2 or RESP3. The caller must close it.

    Attributes:
        has_begun: The request needs nothing more from its index.
        wraps_rows: Each row is inside another map, as for FT.AGGREGATE in RESP3.
    """

    def __init__(self, protocol: int, memory: ReplyMemory, user: bytes) -> None:
        self.parts = EncodedReply()
        self._is_resp3 = protocol == 3
        self.has_begun, self.wraps_rows = False, protocol == 3
        self.memory = Allowance(memory, user)
        self._buffer = bytearray()
        self._total = self._width = 0

    def begin(self, total: int, count: int, width: int) -> None:
        """Begin `count` of `total` results, each with `width` of key, score and content."""
        self._total, self._width, self.has_begun = total, width, True
        self._buffer += self._head(total, count, width)

    def _head(self, total: int, count: int, width: int) -> bytes:
        if self._is_resp3:
            return b"%%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*%d\r\n" % count
        return b"*%d\r\n:%d\r\n" % (1 + count * width, total)

    def add(self, key: bytes, score: float | None, content: Content | None) -> Steps[None]:
        buffer, is_resp3 = self._buffer, self._is_resp3
        if is_resp3:
            buffer += b"%%%d\r\n+id\r\n" % (self._width + 1)
        cost = 6 + self.add_string(key)
        if score is not None and is_resp3:
            buffer += b"+score\r\n,%b\r\n" % decimal(score)
        elif score is not None:
            self.add_string(decimal(score))
        if content is not None:
            header = b"+extra_attributes\r\n%%%d\r\n" if is_resp3 else b"*%d\r\n"
            buffer += header % (len(content) if is_resp3 else 2 * len(content))
            for name, value in content.items():
                cost += self.add_string(name) + self.add_string(value)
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
        self.memory.close()

    # ------------------------------------------------------------ rows

    def begin_row(self, count: int) -> None:
        """Begin a row with so many properties. Each is a name, followed by a string or a list."""
        if self.wraps_rows:
            self._buffer += b"%2\r\n+extra_attributes\r\n"
        self._buffer += self._map_head(count)

    def _map_head(self, count: int) -> bytes:
        return b"%%%d\r\n" % count if self._is_resp3 else b"*%d\r\n" % (2 * count)

    def begin_list(self, count: int) -> None:
        self._buffer += b"*%d\r\n" % count

    def end_row(self) -> None:
        if self.wraps_rows:
            self._buffer += b"+values\r\n*0\r\n"
        if len(self._buffer) >= _PART_BYTES:
            self._flush()

    def end_rows(self, total: int, count: int) -> None:
        """Put the head before the `count` rows, whose number was not known in advance."""
        self._total = total
        self.end()
        self.parts.insert(0, self._head(total, count, 1))

    def end_hybrid(self, total: int, count: int, duration_ms: int) -> None:
        """Like `end_rows`, in the form of FT.HYBRID."""
        self._buffer += b"+warnings\r\n*0\r\n+execution_time\r\n"
        if self._is_resp3:
            self._buffer += b",%d\r\n" % duration_ms
        else:
            self.add_string(b"%d" % duration_ms)
        self._flush()
        head = b"+total_results\r\n:%d\r\n+results\r\n*%d\r\n" % (total, count)
        self.parts.insert(0, self._map_head(4) + head)

    def add_cursor(self, cursor_id: int) -> None:
        """Pair the finished reply with the id of its cursor."""
        self.parts[0] = b"*2\r\n" + self.parts[0]
        self.parts.append(b":%d\r\n" % cursor_id)

    # ------------------------------------------------------------ strings

    def add_string(self, text: bytes | None) -> int:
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
        self.memory.take(len(part))
        self.parts.append(part)
