"""Commands that are too large for one entry of the log: their words come in parts first.

One entry with a large value would hold up everybody on each node while it is copied, hashed and
written. So the leader cuts such a command up and sends each part as an entry of its own, between
those of others; nothing happens to the keys meanwhile. The last entry names the parts, and the
command is carried out.

Parts of which the rest never comes, because the leader died, are forgotten after a minute of log
time. Pure. Layouts in the docstrings are part of the log format. The leader's side is
`replica.writes.chunked_proposals`. Tests: tests/unit/kv/apply/test_chunked_commands.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from raftkv.encoding.byte_buffer import GrowingBytes
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.catalog.opcodes import (
    GROWING_OPCODES,
    OUT_OF_MEMORY,
    Command,
    Opcode,
)
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.keyspace import Keyspace

# These limits decide what is forgotten, and so are part of the log format.
# Log time for which the next part may be on its way.
KEPT_MS: Final = 60_000
# Commands whose parts are kept at a time; a leader sends one after the other.
KEPT_MAX: Final = 16

TOO_LATE: Final = "ERR not executed: its parts were too long on their way"
_NEVER_WHOLE: Final = frozenset(
    map(int, (Opcode.PART, Opcode.WHOLE, Opcode.EVAL, Opcode.EVAL_RO, Opcode.CHECKPOINT))
)
_KNOWN: Final = frozenset(map(int, Opcode))


class Joined:
    """The words of a command, put together as its parts come."""

    __slots__ = ("_long", "_words")

    def __init__(self) -> None:
        """Begin without words."""
        self._words: list[Any] = []
        self._long: GrowingBytes | None = None

    def add(self, part: Command) -> None:
        """Take the next part.

        Raises:
            TypeError: No leader of this version has made it.
        """
        _, _, missing, *words = part
        if self._long is not None:
            word = words.pop(0)
            if len(word) + (0 if words else missing) != self._long.missing:
                raise TypeError("a part that does not follow the one before it")
            self._long.add(word)
            if self._long.missing:
                return
            self._words.append(self._long.finish())
            self._long = None
        if missing:
            word = words.pop()
            self._long = GrowingBytes(len(word) + missing)
            self._long.add(word)
        self._words += words

    def finish(self) -> Command:
        """Return the whole command.

        Raises:
            TypeError: Its end is missing.
        """
        if self._long is not None:
            raise TypeError("a command of which the end is missing")
        return tuple(self._words)


def cut(command: Command, number: int, bytes_max: Callable[[], int]) -> Iterator[Command]:
    """Yield the parts of a command, each with about so many bytes of words.

    Args:
        command: Whatever may be whole.
        number: Names it; nobody may use it again.
        bytes_max: Says how many the next part may have; at least 1.
    """
    words: list[Any] = []
    room = bytes_max()
    for word in command:
        position = 0
        if type(word) is bytes:
            while len(word) - position > room:
                words.append(word[position : position + room])
                position += room
                yield (int(Opcode.PART), number, len(word) - position, *words)
                words, room = [], bytes_max()
            room -= len(word) - position
        else:
            room -= 1
        words.append(word[position:] if position else word)
        if room <= 0:
            yield (int(Opcode.PART), number, 0, *words)
            words, room = [], bytes_max()
    if words:
        yield (int(Opcode.PART), number, 0, *words)


def take(keyspace: Keyspace, command: Command) -> object:
    """(number, bytes of the last word that are still to come, word, ...)"""
    keep(keyspace, command, keyspace.log_time_ms + KEPT_MS)
    return "OK"


def keep(keyspace: Keyspace, command: Command, ends_ms: int) -> None:
    """Put a part behind those that have come, until a log time."""
    number, missing = command[1], command[2]
    if type(number) is not int or type(missing) is not int or len(command) <= 3:
        raise TypeError("no part of a command")
    _, parts, joined = keyspace.parts.get(number, (0, (), Joined()))
    others = {key: one for key, one in keyspace.parts.items() if key != number}
    # If it does not fit, all nodes forget those before it, also one that has just begun.
    keyspace.parts = others
    joined.add(command)
    while len(others) >= KEPT_MAX:
        del others[next(iter(others))]
    keyspace.parts = {**others, number: (ends_ms, (*parts, command), joined)}


def forget_late(keyspace: Keyspace) -> None:
    """Forget what was left unfinished."""
    now_ms = keyspace.log_time_ms
    if any(ends_ms <= now_ms for ends_ms, *_ in keyspace.parts.values()):
        keyspace.parts = {
            number: kept for number, kept in keyspace.parts.items() if kept[0] > now_ms
        }


def whole_with(handlers: Mapping[int, Handler]) -> Handler:
    """Return the handler that carries out commands whose parts have come.

    Args:
        handlers: Of all commands that the log may hold.
    """

    def carry_out(keyspace: Keyspace, command: Command) -> object:
        """(number)"""
        kept = keyspace.parts.get(command[1])
        if kept is None:
            raise CommandError(TOO_LATE)
        keyspace.parts = {
            number: one for number, one in keyspace.parts.items() if number != command[1]
        }
        keyspace.garbage.parts = list(kept[1])
        whole = kept[2].finish()
        opcode = whole[0]
        handler = None if opcode in _NEVER_WHOLE else handlers.get(opcode)
        if handler is None:
            if type(opcode) is int and opcode in _KNOWN:
                raise TypeError("a command that never comes in parts")
            raise ProtocolError(f"opcode {opcode!r} is not known to this version")
        if keyspace.dataset_bytes > keyspace.dataset_bound and opcode in GROWING_OPCODES:
            raise CommandError(OUT_OF_MEMORY)
        return handler(keyspace, whole)

    return carry_out


HANDLERS: Final[dict[Opcode, Handler]] = {Opcode.PART: take}
