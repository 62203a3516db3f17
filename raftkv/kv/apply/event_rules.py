"""The keyspace events that Redis publishes for each write command.

A rule names the keys that a command may change. It derives the events from the command, its result,
and the entries of those keys before and after it. Rules are pure, and handlers know nothing of
them; `event_recording` connects the two. A test lists the write commands that have no rule.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from raftkv.kv.algorithms.long_string import is_equal
from raftkv.kv.catalog.opcodes import Command, FieldFlag, GeoFlag, Opcode, RangeKind, ZaddFlag
from raftkv.kv.commands.hash_expire import DELETED, DONE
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


# (flag of the event class, event name, key)
Event: TypeAlias = tuple[str, bytes, bytes]
Events: TypeAlias = Iterator[Event]
_Describe: TypeAlias = Callable[[Command, Any, list[Effect]], Events]
# The name of an event, or the function that finds it in a command.
_Name: TypeAlias = bytes | Callable[[Command], bytes]


class Rule(NamedTuple):
    """Defines the keyspace events that an opcode emits.

    Attributes:
        keys: The fields of a command that are keys it may change, or a function that returns them.
        describe: Yields the events, given the command, its result and one effect per key.
    """

    keys: slice | Callable[[Command], Sequence[bytes]]
    describe: _Describe


_FIRST: Final = slice(1, 2)
_BOTH: Final = slice(1, 3)
_PUSHES: Final = (b"lpush", b"rpush")
_POPS: Final = (b"lpop", b"rpop")
_SORTED_POPS: Final = (b"zpopmin", b"zpopmax")
_RANGE_REMOVALS: Final = {
    RangeKind.RANK: b"zremrangebyrank",
    RangeKind.SCORE: b"zremrangebyscore",
    RangeKind.NAME: b"zremrangebylex",
}


def _events(effect: Effect, event_class: str, *names: bytes) -> Events:
    """Yield a key's events, preceded by `new` if it was created, followed by `del` if removed."""
    if effect.before is None:
        yield "n", b"new", effect.key
    for name in names:
        yield event_class, name, effect.key
    if effect.after is None:
        yield "g", b"del", effect.key


def _rule(event_class: str, name: _Name, keys: slice = _FIRST, *, replaces: bool = False) -> Rule:
    """Return the rule for a command that emits one event for each key that it writes.

    Args:
        event_class: The flag that enables the event.
        name: The event.
        keys: The keys that the command may write.
        replaces: If the command removes the key, the only event is `del`.
    """

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        for effect in {one.key: one for one in effects if one.is_written}.values():
            if replaces and effect.after is None:
                yield "g", b"del", effect.key
            else:
                yield from _events(effect, event_class, name(command) if callable(name) else name)

    return Rule(keys, describe)


def _always(event_class: str, name: bytes) -> Rule:
    """Return the rule for a command that emits its event if the key exists, even if unchanged."""

    def describe(_command: Command, _result: Any, effects: list[Effect]) -> Events:
        if effects[0].before is not None or effects[0].after is not None:
            yield from _events(effects[0], event_class, name)

    return Rule(_FIRST, describe)


def _by_field(names: tuple[bytes, bytes], position: int) -> _Name:
    return lambda command: names[command[position]]


# ------------------------------------------------------------ strings and keys of any type


def _set(position: int) -> Rule:
    """Return the keyspace event rule for a SET variant whose key is at index `position`."""

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        (effect,) = effects
        if effect.is_written and effect.after is None:
            yield "g", b"del", effect.key
        elif effect.is_written:
            yield from _events(effect, "$", b"set")
            if command[position + 3 : position + 5] != (None, None):
                yield "g", b"expire", effect.key

    return Rule(slice(position, position + 1), describe)


def _mset(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    seen: set[bytes] = set()
    for effect in effects:
        if effect.key in seen:
            yield "$", b"set", effect.key
        elif effect.is_written:
            seen.add(effect.key)
            yield from _events(effect, "$", b"set")


def _setbit(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    _, before, after = effect = effects[0]
    if after is not None and (before is None or not is_equal(before[VALUE], after[VALUE])):
        yield from _events(effect, "$", b"setbit")


def _deadline(effect: Effect, *, is_set: bool) -> Events:
    """Yield the `expire`, `persist` or `del` event, if any, of a command that changes a TTL."""
    if effect.before is None:
        return
    if effect.after is None:
        yield "g", b"del", effect.key
    elif is_set:
        yield "g", b"expire", effect.key
    elif own_deadline(effect.before) and not own_deadline(effect.after):
        yield "g", b"persist", effect.key


def _expire(_command: Command, result: Any, effects: list[Effect]) -> Events:
    return _deadline(effects[0], is_set=result == 1)


def _getex(command: Command, _result: Any, effects: list[Effect]) -> Events:
    return _deadline(effects[0], is_set=command[3:5] != (None, None))


def _transfer(source_name: bytes | None, target_name: bytes) -> Rule:
    """Return the keyspace event rule for a command that renames, moves or copies a key.

    The target key emits the `new` event even if it already existed.
    """

    def describe(_command: Command, _result: Any, effects: list[Effect]) -> Events:
        source, target = effects
        if target.is_written and source.key != target.key:
            yield "n", b"new", target.key
            if source_name is not None:
                yield "g", source_name, source.key
            yield "g", target_name, target.key

    return Rule(_BOTH, describe)


def _restore(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if effect.after is not None:
        yield from _events(effect._replace(before=None), "g", b"restore")
    elif effect.before is not None:
        yield "g", b"del", effect.key


# ------------------------------------------------------------ collections


def _lmove(command: Command, result: Any, effects: list[Effect]) -> Events:
    if result is not None:
        source, target = effects
        yield from _events(target, "l", _PUSHES[command[4]])
        yield from _events(source, "l", _POPS[command[3]])


def _smove(_command: Command, result: Any, effects: list[Effect]) -> Events:
    source, target = effects
    if result and source.key != target.key:
        yield from _events(source, "s", b"srem")
        if _size(target.after) > _size(target.before):
            yield from _events(target, "s", b"sadd")


def _size(entry: Entry | None) -> int:
    return 0 if entry is None else int(entry[VALUE].size)


def _hexpire(_command: Command, result: Any, effects: list[Effect]) -> Events:
    if DELETED in result or DONE in result:
        yield from _events(effects[0], "h", b"hdel" if DELETED in result else b"hexpire")


def _hgetex(command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if command[2] & FieldFlag.PERSIST:
        if effect.is_written:
            yield "h", b"hpersist", effect.key
    elif any(value is not None for value in result):
        is_deleted = _size(effect.after) < _size(effect.before)
        yield from _events(effect, "h", b"hdel" if is_deleted else b"hexpire")


def _hsetex(command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if not result:
        return
    if command[3:5] == (None, None):
        yield from _events(effect, "h", b"hset")
        return
    is_kept = effect.after is not None and effect.after[VALUE].get(command[5]) is not None
    yield from _events(effect, "h", b"hset", b"hexpire" if is_kept else b"hdel")


def _zadd_name(command: Command) -> bytes:
    return b"zincr" if command[2] & ZaddFlag.INCR else b"zadd"


def _geo_store_name(command: Command) -> bytes:
    return b"georadiusstore" if command[-2] & GeoFlag.BY_RADIUS else b"geosearchstore"


# ------------------------------------------------------------ streams


def _xadd(_command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if result is not None:
        yield from _events(effect, "t", b"xadd")
        if _length(effect.after) <= _length(effect.before):
            yield "t", b"xtrim", effect.key


def _length(entry: Entry | None) -> int:
    return 0 if entry is None else int(entry[VALUE].length)


def _if_counted(name: bytes) -> Rule:
    """Return the rule for a stream command that emits its event unless it returns 0."""

    def describe(_command: Command, result: Any, effects: list[Effect]) -> Events:
        if result:
            yield "t", name, effects[0].key

    return Rule(_FIRST, describe)


def _consumers(position: int) -> _Describe:
    """Return a function that yields the events for a created or deleted stream consumer.

    The command names the group at `position`, followed by the consumer.
    """

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        group, consumer = command[position : position + 2]
        for key, before, after in {one.key: one for one in effects if one.is_written}.values():
            had, has = (
                entry is not None and consumer in entry[VALUE].groups[group].consumers
                for entry in (before, after)
            )
            if had != has:
                yield "t", b"xgroup-createconsumer" if has else b"xgroup-delconsumer", key

    return describe


_DELETION: Final = _rule("g", b"del", replaces=True)
_COPY: Final = _transfer(None, b"copy_to")
_RENAME: Final = _transfer(b"rename_from", b"rename_to")

RULES: Final[dict[int, Rule]] = {
    Opcode.SET: _rule("$", b"set"),
    Opcode.SET_WITH: _set(1),
    Opcode.SET_IF: _set(3),
    Opcode.LEASE_SET: _set(5),
    Opcode.MSET: Rule(slice(1, None, 2), _mset),
    Opcode.MSETNX: Rule(slice(1, None, 2), _mset),
    Opcode.GETSET: _rule("$", b"set"),
    Opcode.GETDEL: _DELETION,
    Opcode.GETEX: Rule(_FIRST, _getex),
    Opcode.APPEND: _always("$", b"append"),
    Opcode.SETRANGE: _rule("$", b"setrange"),
    Opcode.INCRBY: _always("$", b"incrby"),
    Opcode.INCRBYFLOAT: _always("$", b"incrbyfloat"),
    Opcode.DELEX: _DELETION,
    Opcode.PFADD: _rule("$", b"pfadd"),
    Opcode.PFMERGE: _always("$", b"pfadd"),
    Opcode.SETBIT: Rule(_FIRST, _setbit),
    Opcode.BITFIELD: Rule(_FIRST, _setbit),
    Opcode.BITOP: _rule("$", b"set", slice(2, 3), replaces=True),
    Opcode.DEL: _rule("g", b"del", slice(1, None), replaces=True),
    Opcode.RENAME: _RENAME,
    Opcode.RENAMENX: _RENAME,
    Opcode.MOVE: _transfer(b"move_from", b"move_to"),
    Opcode.COPY: _COPY,
    Opcode.COPY_TO: _COPY,
    Opcode.SORT_STORE: _rule("l", b"sortstore", replaces=True),
    Opcode.RESTORE: Rule(_FIRST, _restore),
    Opcode.EXPIRE: Rule(_FIRST, _expire),
    Opcode.EXPIRE_IF: Rule(_FIRST, _expire),
    Opcode.PERSIST: _rule("g", b"persist"),
    Opcode.HSET: _rule("h", b"hset"),
    Opcode.HDEL: _rule("h", b"hdel"),
    Opcode.HINCRBY: _always("h", b"hincrby"),
    Opcode.HINCRBYFLOAT: _always("h", b"hincrbyfloat"),
    Opcode.HEXPIRE: Rule(_FIRST, _hexpire),
    Opcode.HPERSIST: _rule("h", b"hpersist"),
    Opcode.HGETEX: Rule(_FIRST, _hgetex),
    Opcode.HSETEX: Rule(_FIRST, _hsetex),
    Opcode.HGETDEL: _rule("h", b"hdel"),
    Opcode.SADD: _rule("s", b"sadd"),
    Opcode.SREM: _rule("s", b"srem"),
    Opcode.SPOP: _rule("s", b"spop"),
    Opcode.SMOVE: Rule(_BOTH, _smove),
    Opcode.SINTERSTORE: _rule("s", b"sinterstore", replaces=True),
    Opcode.SUNIONSTORE: _rule("s", b"sunionstore", replaces=True),
    Opcode.SDIFFSTORE: _rule("s", b"sdiffstore", replaces=True),
    Opcode.LIST_PUSH: _rule("l", _by_field(_PUSHES, 2)),
    Opcode.LIST_POP: _rule("l", _by_field(_POPS, 2)),
    Opcode.LMPOP: _rule("l", _by_field(_POPS, 1), slice(3, None)),
    Opcode.LIST_POP_FIRST: _rule("l", _by_field(_POPS, 1), slice(2, None)),
    Opcode.LMOVE: Rule(_BOTH, _lmove),
    Opcode.LSET: _always("l", b"lset"),
    Opcode.LINSERT: _rule("l", b"linsert"),
    Opcode.LREM: _rule("l", b"lrem"),
    Opcode.LTRIM: _always("l", b"ltrim"),
    Opcode.ZADD: _rule("z", _zadd_name),
    Opcode.ZREM: _rule("z", b"zrem"),
    Opcode.ZPOP: _rule("z", _by_field(_SORTED_POPS, 2)),
    Opcode.ZMPOP: _rule("z", _by_field(_SORTED_POPS, 1), slice(3, None)),
    Opcode.ZPOP_FIRST: _rule("z", _by_field(_SORTED_POPS, 1), slice(2, None)),
    Opcode.ZREMRANGE: _rule("z", lambda command: _RANGE_REMOVALS[command[2]]),
    Opcode.ZRANGESTORE: _rule("z", b"zrangestore", replaces=True),
    Opcode.ZUNIONSTORE: _rule("z", b"zunionstore", replaces=True),
    Opcode.ZINTERSTORE: _rule("z", b"zinterstore", replaces=True),
    Opcode.ZDIFFSTORE: _rule("z", b"zdiffstore", replaces=True),
    Opcode.GEOSEARCHSTORE: _rule("z", _geo_store_name, replaces=True),
    Opcode.XADD: Rule(_FIRST, _xadd),
    Opcode.XTRIM: _if_counted(b"xtrim"),
    Opcode.XDEL: _if_counted(b"xdel"),
    Opcode.XSETID: _always("t", b"xsetid"),
    Opcode.XREADGROUP: Rule(lambda command: command[6 : 6 + command[5]], _consumers(3)),
    Opcode.XCLAIM: Rule(_FIRST, _consumers(2)),
    Opcode.XAUTOCLAIM: Rule(_FIRST, _consumers(2)),
    Opcode.XGROUP_CREATE: _always("t", b"xgroup-create"),
    Opcode.XGROUP_SETID: _always("t", b"xgroup-setid"),
    Opcode.XGROUP_DESTROY: _if_counted(b"xgroup-destroy"),
    Opcode.XGROUP_CREATECONSUMER: Rule(_FIRST, _consumers(2)),
    Opcode.XGROUP_DELCONSUMER: Rule(_FIRST, _consumers(2)),
}
