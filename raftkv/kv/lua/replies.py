"""Converts command results to Lua values, and Lua values to replies, by Redis' rules.

Scripts see RESP2 until they call `redis.setresp(3)`; from then on, maps, sets, doubles and nulls
keep their types. Depth and size limits are enforced during the conversion of a reply, because a
table may contain itself.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from lupa.lua51 import lua_type

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.lua.runtime import Runtime
from raftkv.kv.lua.script_state import TimeLimit
from raftkv.kv.lua.stand_ins import StandIn
from raftkv.kv.scripts.eval import MEMORY_BYTES_MIN, UndoneError
from raftkv.types import ByProtocol, Decimals, Members, NullArray, PairList, Pairs, Table

TOO_DEEP: Final = "ERR reached lua stack limit"
TOO_LARGE: Final = (
    "ERR reply of the script is too large (limits.output_buffer_bytes_max): nothing of it was done"
)
# Limit: nesting depth of tables in a reply.
DEPTH_MAX: Final = 100
# Accounted overhead per element of a reply.
_ELEMENT_BYTES: Final = 16
# Values fetched from Lua per call; its stack holds a few thousand.
_UNPACKED_MAX: Final = 200
# Limit: bytes of several strings that one such call copies.
_UNPACKED_BYTES_MAX: Final = MEMORY_BYTES_MIN
_MAPS: Final = (Pairs, Table)


class VerbatimText(bytes):
    """Plain text, which is a verbatim string in RESP3."""

    __slots__ = ()


# ------------------------------------------------------------ into Lua


def to_lua(value: Any, table_from: Callable[[Any], Any], protocol: int) -> Any:
    """Convert a command's result to the Lua value that a script sees."""
    kind = type(value)
    if kind is bytes or kind is int:
        return value
    if kind is list:
        return _list_to_lua(value, table_from, protocol)
    if kind is str:
        return table_from({b"ok": value.encode("utf-8", "surrogateescape")})
    if value is None or kind is NullArray:
        # In RESP2 mode, Redis represents null as false.
        return None if protocol == 3 else False
    if kind is ByProtocol:
        return to_lua(value[protocol - 2], table_from, protocol)
    if kind is bool:
        return value if protocol == 3 else int(value)
    if kind is float:
        return table_from({b"double": value}) if protocol == 3 else b"%.17g" % value
    if kind is VerbatimText:
        if protocol != 3:
            return bytes(value)
        text = table_from({b"format": b"txt", b"string": bytes(value)})
        return table_from({b"verbatim_string": text})
    if isinstance(value, ErrorReply):
        return error_table(value.message, table_from)
    return _list_to_lua(value, table_from, protocol)


def error_table(message: str, table_from: Callable[[Any], Any]) -> Any:
    """Convert an error to the Lua table that `redis.pcall` returns."""
    return table_from({b"err": message.encode("utf-8", "surrogateescape")})


def _list_to_lua(value: Sequence[Any], table_from: Callable[[Any], Any], protocol: int) -> Any:
    kind = type(value)
    if protocol == 3:
        if kind is Decimals:
            return table_from([table_from({b"double": float(one)}) for one in value])
        if kind is Members:
            return table_from({b"set": table_from(dict.fromkeys(value, True))})
        elements = [to_lua(one, table_from, protocol) for one in value]
        if kind in _MAPS:
            pairs = dict(zip(elements[::2], elements[1::2], strict=True))
            return table_from({b"map": table_from(pairs)})
        if kind is PairList:
            return table_from(_coupled(elements, table_from))
        return table_from(elements)
    elements = [one if type(one) is bytes else to_lua(one, table_from, protocol) for one in value]
    return table_from(_coupled(elements, table_from) if kind is Table else elements)


def _coupled(elements: list[Any], table_from: Callable[[Any], Any]) -> list[Any]:
    return [
        table_from(elements[position : position + 2]) for position in range(0, len(elements), 2)
    ]


# ------------------------------------------------------------ out of Lua


class ReplyConverter:
    """Converts a script's return value into a reply.

    Attributes:
        used_bytes: Accounted size of the reply so far.
    """

    def __init__(
        self, runtime: Runtime, protocol: int, bytes_max: int, time_limit: TimeLimit
    ) -> None:
        """Prepare to convert one reply.

        Args:
            runtime: The Lua runtime that owns the values.
            protocol: The RESP version set by `redis.setresp`.
            bytes_max: Maximum accounted size of the reply.
            time_limit: That of the script.
        """
        self._runtime = runtime
        self._protocol = protocol
        self._bytes_max = bytes_max
        self.used_bytes = 0
        self._time_limit = time_limit

    def read(self, value: Any) -> Any:
        """Convert a value recursively.

        Raises:
            CommandError: The value is nested too deeply.
            UndoneError: The value is too large.
        """
        self._charge(_ELEMENT_BYTES + (len(value) if type(value) is bytes else 0))
        return self._read(value, 0)

    def _charge(self, size: int) -> None:
        self.used_bytes += size
        if self.used_bytes > self._bytes_max:
            raise UndoneError(TOO_LARGE)

    def _read(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if kind is bytes:
            return value
        if kind is int or kind is float:
            return _integer(value)
        if kind is bool:
            if self._protocol == 3:
                return value
            return 1 if value else None
        if kind is StandIn:
            self._charge(len(value.text))
            return value.text
        if lua_type(value) != "table":
            return None
        return self._read_table(value, depth)

    def _read_table(self, value: Any, depth: int) -> Any:
        if depth >= DEPTH_MAX:
            raise CommandError(TOO_DEEP)
        room = self._bytes_max - self.used_bytes
        shape = self._runtime.shape(value, _UNPACKED_MAX, min(room, _UNPACKED_BYTES_MAX))
        what: bytes = shape[0]
        content = shape[1]
        if what == b"elements":
            if len(shape) > 2:
                self._time_limit.check()
            return self._read_values(shape[2:], content, depth + 1)
        if type(content) is bytes:
            self._charge(len(content))
        if what == b"err":
            return ErrorReply(_line(content))
        if what == b"ok":
            return _line(content)
        if what == b"double":
            return float(content)
        if what == b"text":
            return content
        elements = self._read_elements(content, shape[2], depth + 1)
        if what == b"map":
            return Pairs(elements)
        return Members(elements) if what == b"set" else elements

    def _read_elements(self, content: Any, length: int, depth: int) -> list[Any]:
        elements: list[Any] = []
        for first in range(1, length + 1, _UNPACKED_MAX):
            last = min(length, first + _UNPACKED_MAX - 1)
            elements += self._read_range(content, first, last, depth)
        return elements

    def _read_range(self, content: Any, first: int, last: int, depth: int) -> list[Any]:
        self._time_limit.check()
        # Lua stores a repeated string only once, but unpacking copies every occurrence.
        room = self._bytes_max - self.used_bytes
        at_once = room if first == last else min(room, _UNPACKED_BYTES_MAX)
        unpacked = self._runtime.unpack_within(content, first, last, at_once)
        if not at_once < unpacked[0] <= room:
            return self._read_values(unpacked[1:], unpacked[0], depth)
        middle = (first + last) // 2
        front = self._read_range(content, first, middle, depth)
        return front + self._read_range(content, middle + 1, last, depth)

    def _read_values(self, values: tuple[Any, ...], string_bytes: int, depth: int) -> list[Any]:
        self._charge(string_bytes + _ELEMENT_BYTES * len(values))
        # lupa yields an int only for a number that fits into 64 bits.
        return [
            one if type(one) is bytes or type(one) is int else self._read(one, depth)
            for one in values
        ]


def _integer(number: Any) -> int:
    """Truncate a number as a C cast to a 64-bit integer does."""
    if number != number or abs(number) > INT64_MAX:
        return -INT64_MAX - 1
    return int(number)


def _line(text: bytes) -> str:
    """Decode a status or error text, replacing line breaks with spaces."""
    return text.decode("utf-8", "surrogateescape").replace("\r", " ").replace("\n", " ")
