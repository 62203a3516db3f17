"""Finds the Lua globals that a function library reads while it loads, without running it.

raftkv offers all of Lua to a library's top level. Redis offers only its own API, and does not start
on an RDB file with a library that needs more.
"""

from __future__ import annotations

import io
import struct
from typing import Final

# An opcode and the types of constants. Source: lopcodes.h and lua.h of Lua 5.1.
_GET_GLOBAL: Final = 5
_BOOLEAN, _NUMBER, _STRING = 1, 3, 4
_HEADER_BYTES: Final = 12
# A function's first and last line, and its counts of upvalues, parameters and registers.
_FUNCTION_HEAD_BYTES: Final = 12
_COMPILE: Final = b"local chunk = loadstring(..., '') return chunk and string.dump(chunk)"


def top_level_globals(code: bytes) -> set[bytes]:
    """Return the globals that are read outside of any function; none if Lua is not installed."""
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
