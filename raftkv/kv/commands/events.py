"""Building blocks for the rules that derive Redis' keyspace events from a write command.

A rule gets the command, its result, and the entries of its keys before and after it. Rules are
pure, and handlers know nothing of them; `kv.apply.event_recording` connects the two.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.state.entries import VALUE, Entry, own_deadline


class Effect(NamedTuple):
    """A key's entries before and after a command; each is None if the key is missing or expired."""

    key: bytes
    before: Entry | None
    after: Entry | None

    @property
    def is_written(self) -> bool:
        """Whether the key was written or removed, even if its value is the same."""
        return self.after is not self.before


# Each event is the flag of its class, its name and its key.
type Events = Iterator[tuple[str, bytes, bytes]]
type EventRule = Callable[[Command, Any, list[Effect]], Events]
# The name of an event, or the function that finds it in a command.
type _Name = bytes | Callable[[Command], bytes]


def key_events(effect: Effect, event_class: str, *names: bytes) -> Events:
    """Yield a key's events, preceded by `new` if it was created, followed by `del` if removed."""
    if effect.before is None:
        yield "n", b"new", effect.key
    for name in names:
        yield event_class, name, effect.key
    if effect.after is None:
        yield "g", b"del", effect.key


def _written(effects: list[Effect]) -> Iterable[Effect]:
    return {one.key: one for one in effects if one.is_written}.values()


def emits(event_class: str, name: _Name) -> EventRule:
    """Return the rule for a command that emits one event for each key that it writes."""

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        for effect in _written(effects):
            yield from key_events(effect, event_class, name(command) if callable(name) else name)

    return describe


def deletion_events(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    for effect in _written(effects):
        yield "g", b"del", effect.key


def emits_for_target(event_class: str, name: _Name) -> EventRule:
    """Return the rule for a command that replaces its first key; removing it emits only `del`."""

    def describe(command: Command, result: Any, effects: list[Effect]) -> Events:
        rule = deletion_events if effects[0].after is None else emits(event_class, name)
        return rule(command, result, effects[:1])

    return describe


def always_emits(event_class: str, name: bytes) -> EventRule:
    """Return the rule for a command that emits its event if the key exists, even if unchanged."""

    def describe(_command: Command, _result: Any, effects: list[Effect]) -> Events:
        if effects[0].before is not None or effects[0].after is not None:
            yield from key_events(effects[0], event_class, name)

    return describe


def named_by_operand(names: tuple[bytes, bytes], position: int) -> _Name:
    return lambda command: names[command[position]]


def deadline_events(effect: Effect, *, is_set: bool) -> Events:
    """Yield the `expire`, `persist` or `del` event, if any, of a command that changes a TTL."""
    if effect.before is None:
        return
    if effect.after is None:
        yield "g", b"del", effect.key
    elif is_set:
        yield "g", b"expire", effect.key
    elif own_deadline(effect.before) and not own_deadline(effect.after):
        yield "g", b"persist", effect.key


def size_of(entry: Entry | None) -> int:
    return 0 if entry is None else int(entry[VALUE].size)


def emits_unless_zero(name: bytes) -> EventRule:
    """Return the rule for a stream command that emits its event unless it returns 0."""

    def describe(_command: Command, result: Any, effects: list[Effect]) -> Events:
        if result:
            yield "t", name, effects[0].key

    return describe


def consumer_events(position: int) -> EventRule:
    """Return a function that yields the events for a created or deleted stream consumer.

    The command names the group at `position`, followed by the consumer.
    """

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        group, consumer = command[position : position + 2]
        for key, before, after in _written(effects):
            had, has = (
                entry is not None and consumer in entry[VALUE].groups[group].consumers
                for entry in (before, after)
            )
            if had != has:
                yield "t", b"xgroup-createconsumer" if has else b"xgroup-delconsumer", key

    return describe
