"""Shared types and helpers of the command generators.

A `Step` is one command with its operation for `tests.support.linearizability.models`. Each command
family has a module in this package; `commands` combines them.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from raftkv.kv.apply.transactions import is_one_read
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode, is_write
from raftkv.types import NullArray
from tests.support.linearizability.history import Value

VALUE_BYTES_MAX = 512 << 20
_LETTERS = "abc"


class Step(NamedTuple):
    """One command and the matching model operation.

    Attributes:
        convert: Converts the reply to the model's result.
    """

    kind: str
    keys: tuple[str, ...]
    arguments: tuple[Value, ...]
    command: Command
    convert: Callable[[Any], Value]

    @property
    def is_write(self) -> bool:
        return is_write(self.command) and not is_one_read(self.command)


Maker = Callable[[str], Step]
Mix = list[tuple[Maker, int]]


class Steps(ABC):
    """Base class of the command generators for one or more key families."""

    def __init__(self, dice: random.Random) -> None:
        self._dice = dice
        self._made = 0

    @abstractmethod
    def families(self) -> dict[str, Mix]:
        """Return the weighted command generators of each family."""

    @abstractmethod
    def last_reads(self, family: str, key: str) -> list[Step]:
        """Return reads that cover the entire contents of a key or group."""

    def _value(self) -> str:
        """Return a unique value."""
        self._made += 1
        return f"{self._made}."

    def _ttl_ms(self) -> int:
        return self._dice.choice((30, 200, 800, 3000, 20_000))

    def _seed(self) -> int:
        return self._dice.getrandbits(64)

    # ---------------------------------------------------- commands on keys of any type

    def _del(self, key: str) -> Step:
        return on_key("del", key, (), (Opcode.DEL, key.encode()))

    def _expire(self, key: str) -> Step:
        ttl_ms = self._ttl_ms()
        command = (Opcode.EXPIRE, key.encode(), ttl_ms, None, 0, b"pexpire")
        return on_key("pexpire", key, (ttl_ms,), command)

    def _persist(self, key: str) -> Step:
        return on_key("persist", key, (), (Opcode.PERSIST, key.encode()))

    def _exists(self, key: str) -> Step:
        """Pick a command whose reply is used only to test whether the key exists."""
        name = key.encode()
        command, told_if_none = self._dice.choice(
            (
                ((Opcode.EXISTS, name), 0),
                ((Opcode.TYPE, name), "none"),
                ((Opcode.OBJECT_ENCODING, name), None),
                ((Opcode.OBJECT_FREQ, name), None),
                ((Opcode.OBJECT_IDLETIME, name), None),
                ((Opcode.OBJECT_REFCOUNT, name), None),
                ((Opcode.MEMORY_USAGE, name), None),
            )
        )
        return on_key("exists", key, (), command, lambda reply: int(reply != told_if_none))


def on_key(
    kind: str,
    key: str,
    arguments: Iterable[Value],
    command: Command,
    convert: Callable[[Any], Value] | None = None,
) -> Step:
    """Return a step on one key."""
    return Step(kind, (key,), tuple(arguments), command, convert or plain)


def across(
    kind: str,
    key: str,
    arguments: Iterable[Value],
    command: Command,
    keys: Iterable[str],
    convert: Callable[[Any], Value] | None = None,
) -> Step:
    """Return a step on several keys, modelled as a transaction of one command."""
    told = convert or plain
    names = tuple(dict.fromkeys((key, *keys)))
    steps = ((kind, key, *arguments),)
    return Step("transaction", names, steps, command, lambda reply: (told(reply),))


def members_of(group: str) -> tuple[str, ...]:
    """Return the keys of a group."""
    return tuple(f"{group}:{letter}" for letter in _LETTERS)


def encoded(texts: Iterable[str]) -> list[bytes]:
    return [text.encode() for text in texts]


# --------------------------------------------------------------- replies as values


def plain(reply: Any) -> Value:
    """Convert a reply to a history value; an error becomes its text."""
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    if isinstance(reply, ErrorReply):
        return reply.message
    if isinstance(reply, NullArray):
        return None
    if isinstance(reply, list):
        return tuple(plain(one) for one in reply)
    if isinstance(reply, float):
        return int(reply) if reply.is_integer() else repr(reply)
    assert reply is None or isinstance(reply, int | str), reply
    return reply


def ordered(reply: Any) -> Value:
    """Convert an unordered reply to a sorted tuple."""
    return tuple(sorted(map(_text, reply)))


def couples(reply: Any) -> Value:
    """Convert a flat reply to pairs."""
    return tuple(
        (plain(first), plain(second)) for first, second in zip(reply[::2], reply[1::2], strict=True)
    )


def ordered_couples(reply: Any) -> Value:
    """Convert a flat, unordered reply to sorted pairs."""
    return tuple(
        sorted((_text(one), _text(two)) for one, two in zip(reply[::2], reply[1::2], strict=True))
    )


def picked(convert: Callable[[Any], Any]) -> Callable[[Any], Value]:
    """Return a converter for random selections; a single element becomes a tuple too."""

    def convert_choice(reply: Any) -> Value:
        if reply is None:
            return ()
        told: Value = convert(reply) if isinstance(reply, list) else (plain(reply),)
        return told

    return convert_choice


def page(convert: Callable[[Any], Any]) -> Callable[[Any], Value]:
    """Return a converter for a one-page scan; an incomplete page matches no model result."""

    def convert_page(reply: Any) -> Value:
        cursor, items = reply
        told: Value = convert(items)
        return told if plain(cursor) == "0" else ("cursor", plain(cursor))

    return convert_page


def _text(item: bytes) -> str:
    return item.decode("latin-1")


def on_clock_of_history(start: int) -> Callable[[Any], Value]:
    """Return a converter of deadlines to the history's clock; -1 and -2 are unchanged."""
    return lambda reply: reply if reply < 0 else reply - start
