"""The server that an RDB file is written for, and the encodings and libraries that it loads."""

from __future__ import annotations

import io
import re
import struct
from typing import Final, NamedTuple

from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.writer import write_plain_hash, write_stream, write_valkey_hash, write_value
from raftkv.kv.state.entries import Value

# The RDB versions that are written.
PLAIN, WITH_STREAMS, OF_REDIS, WITH_RELEASED, OF_VALKEY = 9, 10, 12, 14, 80
_SERVER: Final = re.compile(r"(redis|valkey)-(\d{1,3})\.(\d{1,3})(\.\d+)?")
# The first releases that read streams and function libraries as they are written.
_OLDEST: Final = (7, 0)
_FIELD_DEADLINES_SINCE: Final = {"redis": (7, 4), "valkey": (9, 0)}
_RELEASED_ENTRIES_SINCE: Final = (8, 8)
# See `listpack.AMBIGUOUS_LENGTHS`.
_SHORT_BACKLEN_SINCE: Final = {"redis": (8, 8), "valkey": (9, 1)}

# An opcode and the types of constants. Source: lopcodes.h and lua.h of Lua 5.1.
_GET_GLOBAL: Final = 5
_BOOLEAN, _NUMBER, _STRING = 1, 3, 4
_HEADER_BYTES: Final = 12
# A function's first and last line, and its counts of upvalues, parameters and registers.
_FUNCTION_HEAD_BYTES: Final = 12
_COMPILE: Final = b"local chunk = loadstring(..., '') return chunk and string.dump(chunk)"


class RdbServer(NamedTuple):
    """A value of `--rdb-for`.

    Attributes:
        name: `redis`, `valkey` or `any`.
        release: Major and minor version, if given.
    """

    name: str = "redis"
    release: tuple[int, int] | None = None

    @classmethod
    def parse(cls, text: str) -> RdbServer:
        """Parse a text such as `valkey` or `redis-7.4`, or raise `ValueError`."""
        if text in ("redis", "valkey", "any"):
            return cls(text)
        found = _SERVER.fullmatch(text)
        if found is None:
            raise ValueError("expected redis, valkey, any, or a release such as valkey-9.1")
        release = int(found[2]), int(found[3])
        if release < _OLDEST:
            raise ValueError("the release must be 7.0 or later; for an older one, try any")
        return cls(found[1], release)

    @property
    def has_field_deadlines(self) -> bool:
        since = _FIELD_DEADLINES_SINCE.get(self.name)
        return since is not None and (self.release is None or self.release >= since)

    @property
    def has_released_entries(self) -> bool:
        is_recent = self.release is None or self.release >= _RELEASED_ENTRIES_SINCE
        return self.name == "redis" and is_recent

    @property
    def has_short_backlen(self) -> bool:
        return self.release is not None and self.release >= _SHORT_BACKLEN_SINCE[self.name]

    def encoded(self, value: Value) -> tuple[int, bytes]:
        """Return the RDB version that a value needs here, and its type code and bytes.

        Without their support, field deadlines are dropped and released entries get a consumer.
        """
        if type(value) is Stream:
            if value.has_released() and self.has_released_entries:
                return WITH_RELEASED, write_value(value)
            return WITH_STREAMS, write_stream(value, short_backlen=self.has_short_backlen)
        if type(value) is not ExpiringHash:
            return PLAIN, write_value(value)
        if not self.has_field_deadlines:
            return PLAIN, write_plain_hash(value)
        if self.name == "redis":
            return OF_REDIS, write_value(value)
        return OF_VALKEY, write_valkey_hash(value)


def top_level_globals(code: bytes) -> set[bytes]:
    """Return the globals that a library reads as it loads, without running it; none without Lua.

    raftkv offers all of Lua to a library's top level. Redis offers only its own API, and does not
    start on an RDB file with a library that needs more.
    """
    try:
        from lupa.lua51 import LuaRuntime
    except ImportError:
        return set()
    # The shebang line becomes a comment.
    bytecode = LuaRuntime(encoding=None).execute(_COMPILE, b"--" + code)
    if not bytecode:
        return set()
    dump = io.BytesIO(bytecode[_HEADER_BYTES:])

    def number(format_: str) -> int:
        return int(struct.unpack(format_, dump.read(struct.calcsize(format_)))[0])

    dump.read(number("N") + _FUNCTION_HEAD_BYTES)
    instructions = [number("I") for _ in range(number("i"))]
    constants = []
    for _ in range(number("i")):
        kind = number("B")
        size = number("N") if kind == _STRING else {_BOOLEAN: 1, _NUMBER: 8}.get(kind, 0)
        constants.append(dump.read(size))
    # The opcode has the low 6 bits, the constant's index the high 18. Strings end with a zero byte.
    return {constants[one >> 14][:-1] for one in instructions if one & 63 == _GET_GLOBAL}
