"""Extracts the keys and the timeout from a blocking request.

The log sees only the non-blocking command that the command's parser returns. This module reads the
blocking options from the same arguments. `blocked_clients` manages the waits and retries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.catalog.arguments import parse_timeout
from raftkv.kv.catalog.key_specs import ONCE_ARGS, block_position
from raftkv.kv.catalog.opcodes import Command, Opcode

_ONCE: Final = int(Opcode.ONCE)
# Opcode -> awaited type, number of fields before the keys, and whether the timeout is the first
# argument instead of the last.
_FORMS: Final = {
    int(Opcode.LIST_POP_FIRST): ("list", 2, False),
    int(Opcode.ZPOP_FIRST): ("zset", 2, False),
    int(Opcode.LMPOP): ("list", 3, True),
    int(Opcode.ZMPOP): ("zset", 3, True),
}
# Position of the first key in the stream read commands; the key count precedes it.
_KEYS_AT: Final = {
    int(Opcode.XREAD): 3,
    int(Opcode.XREAD_LAST): 3,
    int(Opcode.XREADGROUP): 6,
    int(Opcode.XREADGROUP_CLAIM): 6,
}


class BlockingPop(NamedTuple):
    """What a blocked client waits for: an element to pop, or new stream entries.

    Attributes:
        command: Pops from the first non-empty key.
        keys: The keys, in order of preference.
        type_name: The awaited type, as TYPE reports it.
        timeout_ms: Time after which the reply is null; 0 to wait forever.
        timeout_at: Position of the timeout among the request's arguments.
        group: The consumer group of XREADGROUP; otherwise None.
        min_idle_ms: With CLAIM, the idle time at which a pending entry ends the wait.
    """

    command: Command
    keys: tuple[bytes, ...]
    type_name: str
    timeout_ms: int
    timeout_at: int
    group: bytes | None = None
    min_idle_ms: int | None = None

    def command_for(self, key: bytes) -> Command:
        """Return the command that pops only from `key`; a stream read keeps all its keys."""
        if len(self.keys) == 1 or self.type_name == "stream":
            return self.command
        return (*self.command[: -len(self.keys)], key)

    def timeout_argument(self, left_ms: int) -> bytes:
        """Format the remaining timeout in the request's unit."""
        if self.type_name == "stream":
            return b"%d" % left_ms
        return b"%d.%03d" % divmod(left_ms, 1000)


def _reading(arguments: list[bytes], command: Command) -> BlockingPop | None:
    """Return the keys and timeout of an XREAD or XREADGROUP; None without BLOCK."""
    keys_at = _KEYS_AT[command[0]]
    count = command[keys_at - 1]
    timeout_at = block_position(arguments)
    if not timeout_at:
        return None
    keys = command[keys_at : keys_at + count]
    group = command[3] if command[0] in (Opcode.XREADGROUP, Opcode.XREADGROUP_CLAIM) else None
    min_idle_ms = command[-1] if command[0] == Opcode.XREADGROUP_CLAIM else None
    timeout_ms = int(arguments[timeout_at])
    return BlockingPop(command, keys, "stream", timeout_ms, timeout_at, group, min_idle_ms)


def keys_read_from_end(arguments: list[bytes], command: Command) -> list[bytes]:
    """Return the keys whose id is `$` in an XREAD; none for any other request."""
    if command[0] not in (Opcode.XREAD, Opcode.XREAD_LAST):
        return []
    count = command[_KEYS_AT[command[0]] - 1]
    keys, ids = arguments[-2 * count : -count], arguments[-count:]
    return list({key: None for key, id_ in zip(keys, ids, strict=True) if id_ == b"$"})


def with_last_ids(
    arguments: list[bytes], command: Command, last_id: Callable[[bytes], bytes]
) -> list[bytes]:
    """Replace each `$` in an XREAD with the stream's last id, so that retries miss nothing."""
    if command[0] not in (Opcode.XREAD, Opcode.XREAD_LAST) or None not in command:
        return arguments
    count = command[_KEYS_AT[command[0]] - 1]
    keys, ids = arguments[-2 * count : -count], arguments[-count:]
    known = [last_id(key) if id_ == b"$" else id_ for key, id_ in zip(keys, ids, strict=True)]
    return [*arguments[:-count], *known]


def blocking_pop(arguments: list[bytes], command: Command) -> BlockingPop | None:
    """Return what a request waits for; None if it does not block.

    Args:
        arguments: The request.
        command: The parsed request. Of a KV ONCE, only the command inside becomes the pop.
    """
    if command[0] == _ONCE:
        pop = blocking_pop(arguments[ONCE_ARGS:], command[ONCE_HEAD:])
        return None if pop is None else pop._replace(timeout_at=ONCE_ARGS + pop.timeout_at)
    if command[0] in _KEYS_AT:
        return _reading(arguments, command)
    last = len(arguments) - 1
    if command[0] not in _FORMS:
        # A move waits only for its source key.
        return BlockingPop(command, (command[1],), "list", parse_timeout(arguments[last]), last)
    type_name, fields, is_first = _FORMS[command[0]]
    timeout_at = 1 if is_first else last
    timeout_ms = parse_timeout(arguments[timeout_at])
    return BlockingPop(command, command[fields:], type_name, timeout_ms, timeout_at)
