"""What a client waits for whose blocking pop finds nothing.

The log only ever sees the command that pops what there is now, which the parser of the
family returns. The rest is read from the same words here; who waits, and when the command is
tried again, is in `blocking`.

Pure. Called by the pipelines.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.kv.catalog.arguments import parse_timeout
from raftkv.kv.catalog.opcodes import Command, Opcode

# Opcode -> type that is waited for, fields in front of the keys, and whether the timeout is
# the first word behind the name instead of the last.
_FORMS: Final = {
    int(Opcode.LIST_POP_FIRST): ("list", 2, False),
    int(Opcode.ZPOP_FIRST): ("zset", 2, False),
    int(Opcode.LMPOP): ("list", 3, True),
    int(Opcode.ZMPOP): ("zset", 3, True),
}
# Where the keys begin in the commands that read streams, behind their number.
_KEYS_AT: Final = {int(Opcode.XREAD): 3, int(Opcode.XREADGROUP): 6}
# Words that an option of theirs takes, with its name.
_OPTION_WORDS: Final = {b"GROUP": 3, b"COUNT": 2, b"BLOCK": 2}


class BlockingPop(NamedTuple):
    """What a client waits for: something to pop, or new entries of streams.

    Attributes:
        command: Pops from the first of the keys that has anything.
        keys: In the order of preference.
        type_name: Of what has to be at one of them, as TYPE says it.
        timeout_ms: After which nothing is the answer; 0 for never.
        timeout_at: Position of the timeout among the words of the request.
        group: Whose new entries of streams it waits for; empty for everybody's.
    """

    command: Command
    keys: tuple[bytes, ...]
    type_name: str
    timeout_ms: int
    timeout_at: int
    group: bytes = b""

    def command_for(self, key: bytes) -> Command:
        """Return the command that pops from one of the keys only, or reads all streams."""
        if len(self.keys) == 1 or self.type_name == "stream":
            return self.command
        return (*self.command[: -len(self.keys)], key)

    def timeout_word(self, left_ms: int) -> bytes:
        """Write the rest of the timeout as the request has it."""
        if self.type_name == "stream":
            return b"%d" % left_ms
        return b"%d.%03d" % divmod(left_ms, 1000)


def _timeout_at(arguments: list[bytes]) -> int:
    """Return the position of the word after BLOCK; 0 without one.

    Names are passed over: a group or a consumer may be called "block".
    """
    position, found = 1, 0
    while (option := arguments[position].upper()) != b"STREAMS":
        if option == b"BLOCK":
            found = position + 1
        position += _OPTION_WORDS.get(option, 1)
    return found


def _reading(arguments: list[bytes], command: Command) -> BlockingPop | None:
    """Return what XREAD or XREADGROUP waits for; nothing without BLOCK."""
    keys_at = _KEYS_AT[command[0]]
    count = command[keys_at - 1]
    timeout_at = _timeout_at(arguments)
    if not timeout_at:
        return None
    keys = command[keys_at : keys_at + count]
    group = command[3] if command[0] == Opcode.XREADGROUP else b""
    return BlockingPop(command, keys, "stream", int(arguments[timeout_at]), timeout_at, group)


def with_last_ids(
    arguments: list[bytes], command: Command, last_id: Callable[[bytes], bytes]
) -> list[bytes]:
    """Return a request with the ids for which `$` stands, so that it misses nothing later."""
    if command[0] != Opcode.XREAD or None not in command:
        return arguments
    count = command[_KEYS_AT[command[0]] - 1]
    keys, ids = arguments[-2 * count : -count], arguments[-count:]
    known = [last_id(key) if id_ == b"$" else id_ for key, id_ in zip(keys, ids, strict=True)]
    return [*arguments[:-count], *known]


def blocking_pop(arguments: list[bytes], command: Command) -> BlockingPop | None:
    """Return what a request waits for; None where it does not wait.

    Args:
        arguments: The words of the request.
        command: What its parser made of them.
    """
    if command[0] in _KEYS_AT:
        return _reading(arguments, command)
    last = len(arguments) - 1
    if command[0] not in _FORMS:
        # The first of the two keys of a move.
        return BlockingPop(command, (command[1],), "list", parse_timeout(arguments[last]), last)
    type_name, fields, is_first = _FORMS[command[0]]
    timeout_at = 1 if is_first else last
    timeout_ms = parse_timeout(arguments[timeout_at])
    return BlockingPop(command, command[fields:], type_name, timeout_ms, timeout_at)
