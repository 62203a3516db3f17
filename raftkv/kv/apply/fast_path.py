"""Fast parsers for consecutive plain SET or GET requests.

Each stops at the first request that is unusual in any way, and leaves it to `commands.strings`.
`state.hot_loops` executes the commands.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.catalog.arguments import RunParser
from raftkv.kv.catalog.opcodes import Command, Opcode

_SET: Final = int(Opcode.SET)
_GET: Final = int(Opcode.GET)


def parse_set_run(
    requests: list[list[bytes]], first: int, end: int, limits: Limits
) -> list[Command]:
    """Parse consecutive valid `SET key value` requests."""
    key_max, value_max = limits.key_bytes_max, limits.value_bytes_max
    first_name = requests[first][0]
    commands: list[Command] = []
    try:
        for name, key, value in islice(requests, first, end):
            if name != first_name or len(key) > key_max or len(value) > value_max:
                break
            commands.append((_SET, key, value))
    except ValueError:
        pass  # Wrong number of arguments.
    return commands


def parse_get_run(
    requests: list[list[bytes]], first: int, end: int, limits: Limits
) -> list[Command]:
    """Parse consecutive valid `GET key` requests."""
    key_max = limits.key_bytes_max
    first_name = requests[first][0]
    commands: list[Command] = []
    try:
        for name, key in islice(requests, first, end):
            if name != first_name or len(key) > key_max:
                break
            commands.append((_GET, key))
    except ValueError:
        pass  # Wrong number of arguments.
    return commands


RUN_PARSERS: Final[dict[bytes, RunParser]] = {b"SET": parse_set_run, b"GET": parse_get_run}
