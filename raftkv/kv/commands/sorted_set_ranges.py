"""Range commands on sorted sets, by rank, by score and lexicographic, as in Redis 7.

Score and lexicographic bounds are logged as the client wrote them. Parsers validate them with the
same functions that handlers use to read them. The lower bound is always the first operand. As in
Redis, lexicographic ranges are meaningful only among members with equal scores.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from math import inf, nextafter
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.numbers import parse_c_double
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, Opcode, RangeFlag, RangeKind
from raftkv.kv.commands.events import emits, emits_for_target
from raftkv.kv.commands.operation import ONE_KEY, TWO_KEYS, Cost, Operation
from raftkv.kv.commands.sorted_set_value import Ranked, SortedSet, sorted_set_of
from raftkv.kv.commands.sorted_sets import remove_ranks
from raftkv.kv.state.collection import charge, positions_of, store_result
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import PairList

NOT_A_SCORE_RANGE: Final = "ERR min or max is not a float"
NOT_A_LEX_RANGE: Final = "ERR min or max not valid string range item"
LIMIT_WITH_RANKS: Final = (
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
)
WITHSCORES_WITH_BYLEX: Final = (
    "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
)

# Finds the rank of a member in the order of a large sorted set.
type Search = Callable[[persistent_list.Node, bytes], int]

# Plain integers, because testing a member of `IntFlag` takes a microsecond.
_BY_RANK: Final = int(RangeKind.RANK)
_BY_SCORE: Final = int(RangeKind.SCORE)
_REVERSE: Final = int(RangeFlag.REVERSE)
_WITH_SCORES: Final = int(RangeFlag.WITH_SCORES)


def score_bound(text: bytes) -> tuple[float, bool]:
    """Parse a score bound into (score, whether it is exclusive).

    Raises:
        CommandError: The bound is not a float.
    """
    excluded = text.startswith(b"(")
    score = parse_c_double(text[1:] if excluded else text)
    if score is None:
        raise CommandError(NOT_A_SCORE_RANGE)
    return score, excluded


def lex_bound(text: bytes) -> tuple[bytes | None, bool]:
    """Parse a lexicographic bound.

    Returns:
        (member, whether it is exclusive); (None, False) for `-` and (None, True) for `+`.

    Raises:
        CommandError: The bound is not `[member`, `(member`, `-` or `+`.
    """
    if text in (b"-", b"+"):
        return None, text == b"+"
    if text[:1] not in (b"(", b"["):
        raise CommandError(NOT_A_LEX_RANGE)
    return text[1:], text.startswith(b"(")


def _score_rank(value: SortedSet, text: bytes, *, upper: bool) -> int:
    """Return the rank at which a score range starts or, with `upper`, its exclusive end."""
    if text == b"-inf" and not upper:
        return 0
    score, excluded = score_bound(text)
    if upper is not excluded:
        if score == inf:
            return value.size
        score = nextafter(score, inf)
    return value.count_below(score)


def _lex_rank(value: SortedSet, text: bytes, search: Search, *, upper: bool) -> int:
    """Return the rank at which a lexicographic range starts or, with `upper`, its exclusive end."""
    name, flag = lex_bound(text)
    if name is None:
        return value.size if flag else 0
    if upper is not flag:
        name += b"\0"  # the next possible member
    order = value.order
    if type(order) is bytes:
        return bisect_left(value.members(0, value.size), name)
    return search(order, name)


def _search_by_rank(order: persistent_list.Node, name: bytes) -> int:
    # If scores differ, members are not sorted, and the result depends on which ones the search
    # probes. Probe by rank only, because the shape of the tree differs between nodes.
    ranks = range(persistent_list.size_of(order))
    return bisect_left(ranks, name, key=lambda at: persistent_list.element_at(order, at)[1])


def _ranks(value: SortedSet, kind: int, low: Any, high: Any, search: Search) -> tuple[int, int]:
    """Convert a range to (start rank, exclusive end rank); they are equal if it is empty."""
    if kind == _BY_RANK:
        return positions_of(low, high, value.size)
    if kind == _BY_SCORE:
        first, end = _score_rank(value, low, upper=False), _score_rank(value, high, upper=True)
    else:
        first = _lex_rank(value, low, search, upper=False)
        end = _lex_rank(value, high, search, upper=True)
    return (first, end) if first < end else (0, 0)


class _Form(NamedTuple):
    """The range options implied by a command's name; None where the request may choose."""

    kind: RangeKind | None = None
    reverse: bool | None = None
    stores: bool = False


class _Range(NamedTuple):
    kind: RangeKind
    reverse: bool
    with_scores: bool
    offset: int
    limit: int


def _options(args: list[bytes], form: _Form) -> _Range:
    """Parse the options that follow the bounds.

    Source: zrangeGenericCommand() of Redis 7.
    """
    kind, reverse = form.kind, form.reverse
    with_scores = False
    offset, limit = 0, -1
    position = 0
    while position < len(args):
        option = args[position].upper()
        if option == b"WITHSCORES" and not form.stores:
            with_scores = True
        elif option == b"LIMIT" and len(args) - position > 2:
            offset = integer_argument(args[position + 1])
            limit = integer_argument(args[position + 2])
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
        raise CommandError(LIMIT_WITH_RANKS)
    if with_scores and kind == RangeKind.NAME:
        raise CommandError(WITHSCORES_WITH_BYLEX)
    return _Range(kind, bool(reverse), with_scores, offset, limit)


def _bounds(kind: RangeKind, low: bytes, high: bytes, limits: Limits) -> tuple[Any, Any]:
    """Parse rank bounds into integers; validate other bounds and return them unchanged."""
    if kind == RangeKind.RANK:
        return integer_argument(low), integer_argument(high)
    check = score_bound if kind == RangeKind.SCORE else lex_bound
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
        flags = _REVERSE * chosen.reverse | _WITH_SCORES * chosen.with_scores
        opcode = Opcode.ZRANGESTORE if form.stores else Opcode.ZRANGE
        limited = (chosen.offset, chosen.limit)
        return (int(opcode), *keys, int(chosen.kind), flags, *bounds, *limited)

    return parse


def _selected(value: SortedSet, command: Command, search: Search) -> tuple[int, int]:
    """Return the (start, exclusive end) ranks selected by a range, its offset and its limit."""
    kind, flags, low, high, offset, limit = command
    reverse = flags & _REVERSE
    first, end = _ranks(value, kind, low, high, search)
    if kind == _BY_RANK:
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


def zrange(keyspace: Keyspace, command: Command, search: Search = _search_by_rank) -> object:
    """Execute ZRANGE.

    Operands: key, RangeKind, RangeFlag bits, lower bound, upper bound, offset, limit or -1.

    Rank bounds are integers, other bounds are text. With REVERSE, ranks count from the highest.
    """
    value = sorted_set_of(keyspace.find(command[1]))
    first, end = _selected(value, command[2:], search)
    if first == end:
        return []
    charge(keyspace, 2 * (end - first), (end - first) * (value.content_bytes // value.size))
    flags = command[3]
    if flags & _WITH_SCORES:
        return PairList(value.flattened(first, end, reverse=bool(flags & _REVERSE)))
    members = value.members(first, end)
    if flags & _REVERSE:
        members.reverse()
    return members


def zrangestore(keyspace: Keyspace, command: Command, search: Search = _search_by_rank) -> object:
    """Execute ZRANGESTORE.

    Operands: target, source, RangeKind, RangeFlag bits, lower bound, upper bound, offset, limit or
    -1.
    """
    value = sorted_set_of(keyspace.find(command[2]))
    ranked: list[Ranked] = value.part(*_selected(value, command[3:], search))
    chosen = SortedSet.of({member: score for score, member in ranked})
    return store_result(keyspace, command[1], chosen)


def _parse_plain(opcode: Opcode, kind: RangeKind) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, low, high = arguments
        check_key(key, limits)
        return (int(opcode), key, int(kind), *_bounds(kind, low, high, limits))

    return parse


def zcount(keyspace: Keyspace, command: Command, search: Search = _search_by_rank) -> object:
    """Execute ZCOUNT or ZLEXCOUNT. Operands: key, RangeKind, lower bound, upper bound."""
    _, key, kind, low, high = command
    first, end = _ranks(sorted_set_of(keyspace.find(key)), kind, low, high, search)
    return end - first


def zremrange(keyspace: Keyspace, command: Command, search: Search = _search_by_rank) -> object:
    """Remove a range of members. Operands: key, RangeKind, lower bound, upper bound."""
    _, key, kind, low, high = command
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    first, end = _ranks(before, kind, low, high, search)
    if entry is not None and first < end:
        remove_ranks(keyspace, key, entry, first, end)
    return end - first


_REMOVAL_EVENTS: Final = {
    RangeKind.RANK: b"zremrangebyrank",
    RangeKind.SCORE: b"zremrangebyscore",
    RangeKind.NAME: b"zremrangebylex",
}
OPERATIONS: Final = {
    Opcode.ZRANGE: Operation(zrange, ONE_KEY, Cost.LINEAR),
    Opcode.ZRANGESTORE: Operation(
        zrangestore, TWO_KEYS, events=emits_for_target("z", b"zrangestore")
    ),
    Opcode.ZCOUNT: Operation(zcount, ONE_KEY, Cost.SMALL),
    Opcode.ZREMRANGE: Operation(
        zremrange,
        ONE_KEY,
        Cost.LINEAR | Cost.MAP,
        emits("z", lambda command: _REMOVAL_EVENTS[command[2]]),
    ),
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
