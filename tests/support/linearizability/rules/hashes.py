"""Model rules for hashes. See `models` for the table of kinds.

An element is a field and its value, followed by the range of its deadline, if it has one.
`surviving` removes the fields that may have expired before a rule sees the cell.

| kind | arguments | result |
|---|---|---|
| hpexpire, hpexpirenx, hpexpirexx | field, ttl_ms | 1, 2 deleted, 0 refused, -2 no field |
| hpersist | field | 1, -1 without a deadline, -2 |
| hpttl, httl, hpexpiretime, hexpiretime | field | as pttl and its like, rounded up |
| hgetex | ttl_ms or null, field | list of its value |
| hsetex | condition ("", "FNX", "FXX"), ttl_ms or null to keep it, (field, value), ... | 1 or 0 |
| hgetdel | field, ... | list of values |
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from tests.support.linearizability.cells import (
    NEVER,
    Cell,
    Effect,
    Kind,
    Result,
    Rule,
    Sample,
    Window,
    added_halves,
    elements_of,
    number_of,
    read_rule,
    with_elements,
)
from tests.support.linearizability.history import Value
from tests.support.linearizability.rules.strings import pexpiretime, pttl

_HASH = "hash"
_MANY = 8


def surviving(cell: Cell | None, window: Window) -> Iterator[Cell | None]:
    """Yield each possible state of a hash after field expiry; other cells are unchanged."""
    if cell is None or not isinstance(cell.value, tuple) or cell.value[0] != _HASH:
        yield cell
        return
    choices: list[tuple[Any, ...]] = []
    for element in cell.value[1]:
        first_us, last_us = element[2:] or (NEVER, NEVER)
        if window.last_us < first_us:
            choices.append((element,))
        else:
            choices.append((element, None) if window.first_us <= last_us else (None,))
    for choice in itertools.product(*choices):
        yield with_elements(cell, _HASH, [one for one in choice if one is not None])


def _fields(cell: Cell | None) -> dict[str, str]:
    return {field: value for field, value, *_ in elements_of(cell, _HASH)}


def _times(cell: Cell | None) -> dict[str, tuple[int, int]]:
    return {field: (times[0], times[1]) for field, _, *times in elements_of(cell, _HASH) if times}


def _changed(
    cell: Cell | None,
    fields: dict[str, str],
    *,
    ended: Iterable[str] = (),
    begun: dict[str, tuple[int, int]] | None = None,
) -> Cell | None:
    """Return the cell with new fields; `ended` lose their deadline and `begun` get one."""
    gone = set(ended)
    times = {field: one for field, one in _times(cell).items() if field not in gone}
    times |= begun or {}
    elements = [(field, fields[field], *times.get(field, ())) for field in sorted(fields)]
    return with_elements(cell, _HASH, elements)


def _set(cell: Cell | None, pairs: Sequence[Any], _: Window) -> Effect:
    fields = _fields(cell)
    set_ = dict(pairs)
    return _changed(cell, fields | set_, ended=set_), len(set_.keys() - fields.keys())


def _set_all(cell: Cell | None, pairs: Sequence[Any], window: Window) -> Effect:
    return _set(cell, pairs, window)[0], "OK"


def _set_if_none(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
    field, value = arguments
    if field in _fields(cell):
        return cell, 0
    return _set(cell, ((field, value),), window)


def _delete(cell: Cell | None, names: Sequence[Any], _: Window) -> Effect:
    fields = _fields(cell)
    kept = {field: value for field, value in fields.items() if field not in names}
    return _changed(cell, kept), len(fields) - len(kept)


def _increase(cell: Cell | None, arguments: Sequence[Any], _: Window) -> Effect:
    field, amount = arguments
    fields = _fields(cell)
    number = number_of(fields.get(field, "0")) + amount
    return _changed(cell, fields | {field: str(number)}), number


def _increase_float(cell: Cell | None, arguments: Sequence[Any], _: Window) -> Effect:
    field, amount = arguments
    fields = _fields(cell)
    text = added_halves(fields.get(field, "0"), amount)
    return _changed(cell, fields | {field: text}), text


def _deadline(window: Window, ttl_ms: int) -> tuple[int, int]:
    cell = window.deadline("", ttl_ms)
    return cell.first_deadline_us, cell.last_deadline_us


def _expire_if(*, present: bool | None) -> Rule:
    """Return a rule that sets a field's deadline if having one matches `present`."""

    def rule(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
        field, ttl_ms = arguments
        fields = _fields(cell)
        if field not in fields:
            return cell, -2
        if present is not None and (field in _times(cell)) != present:
            return cell, 0
        if ttl_ms <= 0:
            del fields[field]
            return _changed(cell, fields), 2
        return _changed(cell, fields, begun={field: _deadline(window, ttl_ms)}), 1

    return rule


def _persist(cell: Cell | None, arguments: Sequence[Any], _: Window) -> Effect:
    (field,) = arguments
    if field not in _fields(cell):
        return cell, -2
    if field not in _times(cell):
        return cell, -1
    return _changed(cell, _fields(cell), ended=arguments), 1


def _time_of(cell: Cell | None, field: str) -> Cell | None:
    """Return the field as a cell of its own."""
    fields = _fields(cell)
    return Cell(fields[field], *_times(cell).get(field, ())) if field in fields else None


def _time_rule(rule: Rule, *, in_seconds: bool = False) -> Rule:
    """Adapt a millisecond TTL or deadline rule for keys to hash fields."""

    def told(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
        effect = rule(_time_of(cell, arguments[0]), (), window)
        assert isinstance(effect, tuple)
        result = effect[1]
        if in_seconds and isinstance(result, range):
            result = range(-(-result.start // 1000), -(-(result.stop - 1) // 1000) + 1)
        return cell, result

    return told


def _get_and_expire(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
    ttl_ms, field = arguments
    found = (_fields(cell).get(field),)
    if ttl_ms is None:
        return _persist(cell, (field,), window)[0], found
    rule = _expire_if(present=None)
    effect = rule(cell, (field, ttl_ms), window)
    assert isinstance(effect, tuple)
    return effect[0], found


def _set_and_expire(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
    condition, ttl_ms, *pairs = arguments
    fields, new = _fields(cell), dict(pairs)
    present = new.keys() & fields.keys()
    if (condition == "FNX" and present) or (condition == "FXX" and len(present) < len(new)):
        return cell, 0
    if ttl_ms is None:
        return _changed(cell, fields | new), 1
    begun = dict.fromkeys(new, _deadline(window, ttl_ms))
    return _changed(cell, fields | new, begun=begun), 1


def _get_and_delete(cell: Cell | None, names: Sequence[Any], window: Window) -> Effect:
    found = tuple(map(_fields(cell).get, names))
    return _delete(cell, names, window)[0], found


_read = partial(read_rule, _fields)


def _pairs(fields: dict[str, str]) -> tuple[Value, ...]:
    return tuple(sorted(fields.items()))


def _pick(fields: dict[str, str], count: int | None, with_values: int) -> Result:
    elements = _pairs(fields) if with_values else tuple(fields)
    return Sample(elements, -1 if count is None and elements else count or 0)


HASH_KINDS: dict[str, Kind] = {
    "hset": Kind(_set, 1, _MANY),
    "hmset": Kind(_set_all, 1, _MANY),
    "hsetnx": Kind(_set_if_none, 2, 2, (0,)),
    "hdel": Kind(_delete, 1, _MANY, (0,)),
    "hincrby": Kind(_increase, 2, 2),
    "hincrbyfloat": Kind(_increase_float, 2, 2),
    "hpexpire": Kind(_expire_if(present=None), 2, 2, (-2,)),
    "hpexpirenx": Kind(_expire_if(present=False), 2, 2, (0, -2)),
    "hpexpirexx": Kind(_expire_if(present=True), 2, 2, (0, -2)),
    "hpersist": Kind(_persist, 1, 1, (-1, -2)),
    "hpttl": Kind(_time_rule(pttl), 1, 1, None),
    "httl": Kind(_time_rule(pttl, in_seconds=True), 1, 1, None),
    "hpexpiretime": Kind(_time_rule(pexpiretime), 1, 1, None),
    "hexpiretime": Kind(_time_rule(pexpiretime, in_seconds=True), 1, 1, None),
    "hgetex": Kind(_get_and_expire, 2, 2, ((None,),)),
    "hsetex": Kind(_set_and_expire, 3, _MANY, (0,)),
    "hgetdel": Kind(_get_and_delete, 1, _MANY),
    "hget": Kind(_read(lambda fields, field: fields.get(field)), 1, 1, None),
    "hmget": Kind(_read(lambda fields, *names: tuple(map(fields.get, names))), 1, _MANY, None),
    "hgetall": Kind(_read(_pairs), idle_results=None),
    "hkeys": Kind(_read(lambda fields: tuple(sorted(fields))), idle_results=None),
    "hvals": Kind(_read(lambda fields: tuple(sorted(fields.values()))), idle_results=None),
    "hexists": Kind(_read(lambda fields, field: int(field in fields)), 1, 1, None),
    "hlen": Kind(_read(len), idle_results=None),
    "hstrlen": Kind(_read(lambda fields, field: len(fields.get(field, ""))), 1, 1, None),
    "hrandfield": Kind(_read(_pick), 2, 2, None),
}
