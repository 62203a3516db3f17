"""Ranges of sorted sets: by rank, by score and by name, as in Redis 7.

A bound is in the log as the client wrote it, and read with the functions here,
which the parsers use to refuse bad ones. In every command the lower bound comes
first. Names are only in order among members of one score, as in Redis.

Same rules as `strings`.
"""

from __future__ import annotations

from bisect import bisect_left
from math import inf, nextafter
from operator import itemgetter
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.numbers import parse_c_double
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, Opcode, RangeFlag, RangeKind
from raftkv.kv.commands.sorted_sets import Ranked, SortedSet, couples, sorted_set_of
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.collection import change, charge, positions_of, store_result
from raftkv.kv.state.keyspace import Keyspace

NOT_A_SCORE_RANGE: Final = "ERR min or max is not a float"
NOT_A_NAME_RANGE: Final = "ERR min or max not valid string range item"
LIMIT_OF_RANKS: Final = (
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
)
SCORES_OF_NAMES: Final = "ERR syntax error, WITHSCORES not supported in combination with BYLEX"

_NAME: Final = itemgetter(1)


def score_bound(text: bytes) -> tuple[float, bool]:
    """Read a bound of a range of scores.

    Returns:
        The score, and whether it is itself outside.

    Raises:
        CommandError: It is not a score.
    """
    excluded = text.startswith(b"(")
    score = parse_c_double(text[1:] if excluded else text)
    if score is None:
        raise CommandError(NOT_A_SCORE_RANGE)
    return score, excluded


def name_bound(text: bytes) -> tuple[bytes | None, bool]:
    """Read a bound of a range of names.

    Returns:
        The name, and whether it is itself outside; or None and whether it is the highest.

    Raises:
        CommandError: It is not `[name`, `(name`, `-` or `+`.
    """
    if text in (b"-", b"+"):
        return None, text == b"+"
    if text[:1] not in (b"(", b"["):
        raise CommandError(NOT_A_NAME_RANGE)
    return text[1:], text.startswith(b"(")


def _score_rank(value: SortedSet, text: bytes, *, upper: bool) -> int:
    """Return the first rank inside, or with `upper` the first one behind."""
    score, excluded = score_bound(text)
    if upper is not excluded:
        if score == inf:
            return value.size
        score = nextafter(score, inf)
    return persistent_list.rank_of(value.order, (score,))


def _name_rank(value: SortedSet, text: bytes, level: int, *, upper: bool) -> int:
    """Return the first rank inside, or with `upper` the first one behind."""
    name, flag = name_bound(text)
    if name is None:
        return value.size if flag else 0
    if upper is not flag:
        name += b"\0"  # the lowest name behind it
    order = value.order
    if level < cluster_version.VERSION_4:
        return persistent_list.rank_of(order, name, key=_NAME)
    # Where scores differ, names are in no order, and the result depends on which of them are
    # looked at. So they are chosen by rank alone: the tree is cut differently on each node.
    return bisect_left(
        range(value.size), name, key=lambda at: persistent_list.element_at(order, at)[1]
    )


def _ranks(value: SortedSet, kind: int, low: Any, high: Any, level: int) -> tuple[int, int]:
    """Return the first rank of a range and the one behind the last; equal when it is empty."""
    if kind == RangeKind.RANK:
        return positions_of(low, high, value.size)
    if kind == RangeKind.SCORE:
        first, end = _score_rank(value, low, upper=False), _score_rank(value, high, upper=True)
    else:
        first = _name_rank(value, low, level, upper=False)
        end = _name_rank(value, high, level, upper=True)
    return (first, end) if first < end else (0, 0)


class _Form(NamedTuple):
    """What the name of a command says about its range; None where an option may say it."""

    kind: RangeKind | None = None
    reverse: bool | None = None
    stores: bool = False


class _Range(NamedTuple):
    kind: RangeKind
    reverse: bool
    with_scores: bool
    offset: int
    limit: int


def _options(words: list[bytes], form: _Form) -> _Range:
    """Read what is behind the bounds.

    Source: zrangeGenericCommand() of Redis 7.
    """
    kind, reverse = form.kind, form.reverse
    with_scores = False
    offset, limit = 0, -1
    position = 0
    while position < len(words):
        option = words[position].upper()
        if option == b"WITHSCORES" and not form.stores:
            with_scores = True
        elif option == b"LIMIT" and len(words) - position > 2:
            offset = integer_argument(words[position + 1])
            limit = integer_argument(words[position + 2])
            position += 2
        elif option == b"REV" and reverse is None:
            reverse = True
        elif option == b"BYLEX" and kind is None:
            kind = RangeKind.NAME
        elif option == b"BYSCORE" and kind is None:
            kind = RangeKind.SCORE
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    kind = kind or RangeKind.RANK
    if limit != -1 and kind == RangeKind.RANK:
        raise CommandError(LIMIT_OF_RANKS)
    if with_scores and kind == RangeKind.NAME:
        raise CommandError(SCORES_OF_NAMES)
    return _Range(kind, bool(reverse), with_scores, offset, limit)


def _bounds(kind: RangeKind, low: bytes, high: bytes, limits: Limits) -> tuple[Any, Any]:
    """Read ranks as numbers; check other bounds and leave them as they are."""
    if kind == RangeKind.RANK:
        return integer_argument(low), integer_argument(high)
    check = score_bound if kind == RangeKind.SCORE else name_bound
    for bound in (low, high):
        check_value(bound, limits)
        check(bound)
    return low, high


def _parse_range(form: _Form) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        keys = arguments[1:3] if form.stores else arguments[1:2]
        for key in keys:
            check_key(key, limits)
        first, second = arguments[len(keys) + 1 : len(keys) + 3]
        chosen = _options(arguments[len(keys) + 3 :], form)
        if chosen.reverse and chosen.kind != RangeKind.RANK:
            first, second = second, first
        bounds = _bounds(chosen.kind, first, second, limits)
        flags = RangeFlag.REVERSE * chosen.reverse | RangeFlag.WITH_SCORES * chosen.with_scores
        opcode = Opcode.ZRANGESTORE if form.stores else Opcode.ZRANGE
        limited = (chosen.offset, chosen.limit)
        return (int(opcode), *keys, int(chosen.kind), int(flags), *bounds, *limited)

    return parse


def _selected(value: SortedSet, command: Command, level: int) -> tuple[int, int]:
    """Return the ranks of `(kind, flags, low, high, offset, limit)`."""
    kind, flags, low, high, offset, limit = command
    reverse = flags & RangeFlag.REVERSE
    first, end = _ranks(value, kind, low, high, level)
    if kind == RangeKind.RANK:
        return (value.size - end, value.size - first) if reverse and end else (first, end)
    if offset < 0 or offset >= end - first:
        return 0, 0
    if limit < 0:
        limit = end - first
    if reverse:
        end -= offset
        return max(end - limit, first), end
    first += offset
    return first, min(first + limit, end)


def zrange(keyspace: Keyspace, command: Command) -> object:
    """(key, RangeKind, RangeFlag bits, low, high, offset, most members or -1)

    Ranks are integers, other bounds text; with REVERSE ranks count from the highest.
    """
    value = sorted_set_of(keyspace.find(command[1]))
    first, end = _selected(value, command[2:], keyspace.level)
    if first == end:
        return []
    charge(keyspace, 2 * (end - first), (end - first) * (value.content_bytes // value.size))
    ranked = value.part(first, end)
    flags = command[3]
    if flags & RangeFlag.REVERSE:
        ranked.reverse()
    if flags & RangeFlag.WITH_SCORES:
        return couples(ranked)
    return [member for _, member in ranked]


def zrangestore(keyspace: Keyspace, command: Command) -> object:
    """(target, source, RangeKind, RangeFlag bits, low, high, offset, most members or -1)"""
    value = sorted_set_of(keyspace.find(command[2]))
    ranked: list[Ranked] = value.part(*_selected(value, command[3:], keyspace.level))
    chosen = SortedSet.of({member: score for score, member in ranked})
    return store_result(keyspace, command[1], chosen)


def _parse_plain(opcode: Opcode, kind: RangeKind) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, low, high = arguments
        check_key(key, limits)
        return (int(opcode), key, int(kind), *_bounds(kind, low, high, limits))

    return parse


def zcount(keyspace: Keyspace, command: Command) -> object:
    """(key, RangeKind, low, high)"""
    _, key, kind, low, high = command
    first, end = _ranks(sorted_set_of(keyspace.find(key)), kind, low, high, keyspace.level)
    return end - first


def zremrange(keyspace: Keyspace, command: Command) -> object:
    """(key, RangeKind, low, high)"""
    _, key, kind, low, high = command
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    first, end = _ranks(before, kind, low, high, keyspace.level)
    if first < end:
        change(keyspace, key, entry, before.without_ranks(first, end))
    return end - first


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.ZRANGE: zrange,
    Opcode.ZRANGESTORE: zrangestore,
    Opcode.ZCOUNT: zcount,
    Opcode.ZREMRANGE: zremrange,
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"ZRANGE": _parse_range(_Form()),
    b"ZRANGESTORE": _parse_range(_Form(stores=True)),
    b"ZREVRANGE": _parse_range(_Form(RangeKind.RANK, reverse=True)),
    b"ZRANGEBYSCORE": _parse_range(_Form(RangeKind.SCORE, reverse=False)),
    b"ZREVRANGEBYSCORE": _parse_range(_Form(RangeKind.SCORE, reverse=True)),
    b"ZRANGEBYLEX": _parse_range(_Form(RangeKind.NAME, reverse=False)),
    b"ZREVRANGEBYLEX": _parse_range(_Form(RangeKind.NAME, reverse=True)),
    b"ZCOUNT": _parse_plain(Opcode.ZCOUNT, RangeKind.SCORE),
    b"ZLEXCOUNT": _parse_plain(Opcode.ZCOUNT, RangeKind.NAME),
    b"ZREMRANGEBYRANK": _parse_plain(Opcode.ZREMRANGE, RangeKind.RANK),
    b"ZREMRANGEBYSCORE": _parse_plain(Opcode.ZREMRANGE, RangeKind.SCORE),
    b"ZREMRANGEBYLEX": _parse_plain(Opcode.ZREMRANGE, RangeKind.NAME),
}
