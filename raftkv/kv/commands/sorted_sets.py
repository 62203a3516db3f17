"""Commands on individual members of sorted sets, with the semantics of Redis 7.

Scores are logged as text, because batches contain no floats. Adding doubles gives the same result
on every machine.

Range commands are in `sorted_set_ranges`; union, intersection and difference are in
`sorted_set_algebra`.
"""

from __future__ import annotations

from math import isnan
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_keys
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.algorithms.prng import random_positions
from raftkv.kv.catalog.arguments import (
    NOT_POSITIVE,
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    many_keys_and_count,
    not_negative,
    parse_element_scan,
    parse_key,
    parse_key_and_elements,
    parse_pop_first,
    parse_random,
    with_timeout_first,
)
from raftkv.kv.catalog.opcodes import Command, Opcode, ZaddFlag
from raftkv.kv.commands.events import emits, named_by_operand
from raftkv.kv.commands.operation import ONE_KEY, Cost, Keys, Operation
from raftkv.kv.commands.sorted_set_value import Ranked, SortedSet, couples, sorted_set_of
from raftkv.kv.commands.strings import NOT_A_FLOAT
from raftkv.kv.state.collection import (
    change,
    charge,
    scan_page,
)
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.history.edits import is_worth_an_edit
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray

NAN_SCORE: Final = "ERR resulting score is not a number (NaN)"
NX_XX_CONFLICT: Final = "ERR XX and NX options at the same time are not compatible"
GT_LT_CONFLICT: Final = "ERR GT, LT, and/or NX options at the same time are not compatible"
ONE_PAIR_ONLY: Final = "ERR INCR option supports a single increment-element pair"

LOWEST: Final = 0
_ENDS: Final = {b"MIN": 0, b"MAX": 1}

# Plain integers, because testing a member of `IntFlag` takes a microsecond.
_NX: Final = int(ZaddFlag.NX)
_XX: Final = int(ZaddFlag.XX)
_GT: Final = int(ZaddFlag.GT)
_LT: Final = int(ZaddFlag.LT)
_CH: Final = int(ZaddFlag.CH)
_INCR: Final = int(ZaddFlag.INCR)
_OPTIONS: Final = {b"NX": _NX, b"XX": _XX, b"GT": _GT, b"LT": _LT, b"CH": _CH, b"INCR": _INCR}


def _parse_zadd(preset: int) -> Parser:
    """Return a parser for ZADD, or for ZINCRBY if the INCR flag is given.

    Source: zaddGenericCommand() of Redis 7.
    """

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        flags, position = preset, 2
        while position < len(arguments) and (flag := _OPTIONS.get(arguments[position].upper())):
            flags |= flag
            position += 1
        pairs = arguments[position:]
        if len(pairs) % 2 or not pairs:
            raise CommandError(SYNTAX_ERROR)
        _check_zadd(flags, len(pairs) // 2)
        for score in pairs[::2]:
            check_value(score, limits)
            if parse_double(score) is None:
                raise CommandError(NOT_A_FLOAT)
        for member in pairs[1::2]:
            check_value(member, limits)
        return (int(Opcode.ZADD), arguments[1], flags, *pairs)

    return parse


def _check_zadd(flags: int, pairs: int) -> None:
    """Reject mutually exclusive options."""
    if flags & _NX and flags & _XX:
        raise CommandError(NX_XX_CONFLICT)
    if (flags & (_NX | _GT | _LT)).bit_count() > 1:
        raise CommandError(GT_LT_CONFLICT)
    if flags & _INCR and pairs > 1:
        raise CommandError(ONE_PAIR_ONLY)


# ---------------------------------------------------------------- writing


def zadd(
    keyspace: Keyspace, command: Command, update: persistent_list.Update = persistent_list.updated
) -> object:
    """Execute ZADD.

    Operands: key, ZaddFlag bits, score as text, member, score as text, member, ...
    """
    key, flags = command[1], command[2]
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    known = before.for_lookups((len(command) - 3) // 2)
    scores: dict[bytes, float] = {}
    new: list[bytes] = []
    gone: list[Ranked] = []
    changed = new_bytes = 0
    result: float | None = None
    for position in range(3, len(command), 2):
        member = command[position + 1]
        old = scores[member] if member in scores else known.get(member)
        score = parse_double(command[position])
        if score is None:
            raise CommandError(NOT_A_FLOAT)
        if flags and (score := _new_score(flags, old, score)) is None:
            continue
        result = score
        if old is None:
            new.append(member)
            new_bytes += len(member)
        elif score == old:
            continue
        elif member not in scores:
            gone.append((old, member))
        changed += 1
        # Negative zero becomes zero, as in Redis' small sorted sets.
        scores[member] = score + 0.0
    if scores:
        value = before.updated(scores, gone, new_bytes, update)
        edit = (new, gone) if is_worth_an_edit(len(scores), before.size) else None
        change(keyspace, key, entry, value, edit=edit)
    if flags & _INCR:
        return result
    return changed if flags & _CH else len(new)


def _new_score(flags: int, old: float | None, score: float) -> float | None:
    """Return a member's new score, or None if the flags leave it unchanged.

    Source: zsetAdd() of Redis 7.
    """
    if old is None:
        return None if flags & _XX else score
    if flags & _NX:
        return None
    if flags & _INCR:
        score += old
        if isnan(score):
            raise CommandError(NAN_SCORE)
    if (flags & _LT and score >= old) or (flags & _GT and score <= old):
        return None
    return score


def zrem(
    keyspace: Keyspace, command: Command, update: persistent_list.Update = persistent_list.updated
) -> object:
    """Execute ZREM. Operands: key, member, ..."""
    key, members = command[1], command[2:]
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    gone = before.ranked(members if len(members) == 1 else dict_from_keys(members))
    if gone:
        edit = ((), gone) if is_worth_an_edit(len(gone), before.size) else None
        change(keyspace, key, entry, before.without(gone, update), edit=edit)
    return len(gone)


def remove_ranks(
    keyspace: Keyspace, key: bytes, entry: Entry, first: int, end: int
) -> list[Ranked]:
    """Remove ranks `first` to `end - 1` from the sorted set in `entry`; return what they held."""
    before: SortedSet = entry[VALUE]
    value, gone = before.without_ranks(first, end)
    edit = ((), gone) if is_worth_an_edit(end - first, before.size) else None
    change(keyspace, key, entry, value, edit=edit)
    return gone


def _pop(keyspace: Keyspace, key: bytes, entry: Entry, count: int, end: int) -> list[Ranked]:
    """Pop up to `count` members from `end`; return them in pop order."""
    size = sorted_set_of(entry).size
    if count > size:
        count = size
    charge(keyspace, 2 * count)
    if end == LOWEST:
        return remove_ranks(keyspace, key, entry, 0, count)
    return remove_ranks(keyspace, key, entry, size - count, size)[::-1]


def _parse_zpop(end: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        if len(arguments) > 3:
            raise CommandError(SYNTAX_ERROR)
        count = not_negative(arguments[2], NOT_POSITIVE) if len(arguments) == 3 else None
        return (int(Opcode.ZPOP), arguments[1], end, count)

    return parse


def zpop(keyspace: Keyspace, command: Command) -> object:
    """Execute ZPOPMIN or ZPOPMAX. Operands: key, side (0 for MIN, 1 for MAX), count or nil."""
    _, key, end, count = command
    entry = keyspace.find_for_write(key)
    if entry is None or count == 0:
        sorted_set_of(entry)  # checks the type
        return []
    if count is None:
        ((score, member),) = _pop(keyspace, key, entry, 1, end)
        return [member, score]
    return couples(_pop(keyspace, key, entry, count, end))


def parse_zmpop(arguments: list[bytes], limits: Limits) -> Command:
    """ZMPOP numkeys key ... MIN | MAX [COUNT count]"""
    keys, position, count = many_keys_and_count(arguments, limits)
    end = _ENDS.get(arguments[position].upper())
    if end is None:
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.ZMPOP), end, count, *keys)


def zmpop(keyspace: Keyspace, command: Command) -> list[Any]:
    """Execute ZMPOP. Operands: side (0 for MIN, 1 for MAX), count, keys."""
    _, end, count, *keys = command
    for key in keys:
        entry = keyspace.find_for_write(key)
        if entry is not None:
            ranked = _pop(keyspace, key, entry, count, end)
            return [key, [[member, score] for score, member in ranked]]
    return NullArray()


def zpop_first(keyspace: Keyspace, command: Command) -> object:
    """Pop from the first non-empty sorted set, for BZPOPMIN and BZPOPMAX.

    Operands: side (0 for MIN, 1 for MAX), keys.
    """
    _, end, *keys = command
    popped = zmpop(keyspace, (command[0], end, 1, *keys))
    return [popped[0], *popped[1][0]] if popped else NullArray()


# ---------------------------------------------------------------- reading


def zscore(keyspace: Keyspace, command: Command) -> object:
    """Execute ZSCORE. Operands: key, member."""
    return sorted_set_of(keyspace.find(command[1])).get(command[2])


def zmscore(keyspace: Keyspace, command: Command) -> object:
    """Execute ZMSCORE. Operands: key, member, ..."""
    value = sorted_set_of(keyspace.find(command[1])).for_lookups(len(command) - 2)
    return [value.get(member) for member in command[2:]]


def zcard(keyspace: Keyspace, command: Command) -> object:
    """Execute ZCARD. Operands: key."""
    return sorted_set_of(keyspace.find(command[1])).size


def _parse_rank(end: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        name, key, member, *options = arguments
        if len(options) > 1:
            raise CommandError(
                f"ERR wrong number of arguments for '{name.lower().decode()}' command"
            )
        if options and options[0].upper() != b"WITHSCORE":
            raise CommandError(SYNTAX_ERROR)
        check_key(key, limits)
        check_value(member, limits)
        return (int(Opcode.ZRANK_WITHSCORE if options else Opcode.ZRANK), key, end, member)

    return parse


def zrank(keyspace: Keyspace, command: Command) -> object:
    """Execute ZRANK or ZREVRANK.

    Operands: key, direction (0 for ascending, 1 for descending), member.
    """
    opcode, key, end, member = command
    value = sorted_set_of(keyspace.find(key))
    rank = value.rank_of(member)
    if rank is None:
        return None if opcode == Opcode.ZRANK else NullArray()
    if end != LOWEST:
        rank = value.size - 1 - rank
    return rank if opcode == Opcode.ZRANK else [rank, value.get(member)]


def zscan(keyspace: Keyspace, command: Command) -> object:
    """Execute ZSCAN. Operands: key, cursor, pattern or nil, count, error text or nil.

    The error text reports invalid options, and is raised only if the key exists.
    """
    root = sorted_set_of(keyspace.find(command[1])).as_map()
    cursor, members = scan_page(root, command)
    ranked = sorted((persistent_map.leaf_of(root, member)[member], member) for member in members)
    return [cursor, [item for score, member in ranked for item in (member, b"%.17g" % score)]]


def zrandmember(keyspace: Keyspace, command: Command) -> object:
    """Execute ZRANDMEMBER. Operands: key, count or nil, WITHSCORES (0 or 1), 64-bit seed."""
    _, key, count, with_scores, seed = command
    value = sorted_set_of(keyspace.find(key))
    size = value.size
    if not size:
        return None if count is None else []
    chosen = 1 if count is None else -count if count < 0 else min(count, size)
    charge(keyspace, 2 * chosen, chosen * (value.content_bytes // size))
    positions = random_positions(seed, size, -1 if count is None else count)
    if len(positions) == 1:
        ranked = value.part(positions[0], positions[0] + 1)
    else:
        order = value.as_sequence()
        ranked = [persistent_list.element_at(order, position) for position in positions]
    if with_scores:
        return couples(ranked)
    members = [member for _, member in ranked]
    return members[0] if count is None else members


def _zadd_event(command: Command) -> bytes:
    return b"zincr" if command[2] & ZaddFlag.INCR else b"zadd"


_POP_EVENTS: Final = (b"zpopmin", b"zpopmax")
OPERATIONS: Final = {
    Opcode.ZADD: Operation(zadd, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("z", _zadd_event)),
    Opcode.ZREM: Operation(zrem, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("z", b"zrem")),
    Opcode.ZPOP: Operation(
        zpop, ONE_KEY, Cost.MAP, emits("z", named_by_operand(_POP_EVENTS, 2)), limit_at=3
    ),
    Opcode.ZMPOP: Operation(
        zmpop, Keys(3, -1), Cost.MAP, emits("z", named_by_operand(_POP_EVENTS, 1)), limit_at=2
    ),
    Opcode.ZPOP_FIRST: Operation(
        zpop_first, Keys(2, -1), Cost.SMALL | Cost.MAP, emits("z", named_by_operand(_POP_EVENTS, 1))
    ),
    Opcode.ZSCORE: Operation(zscore, ONE_KEY, Cost.SMALL),
    Opcode.ZMSCORE: Operation(zmscore, ONE_KEY, Cost.SMALL),
    Opcode.ZCARD: Operation(zcard, ONE_KEY, Cost.SMALL),
    Opcode.ZRANK: Operation(zrank, ONE_KEY, Cost.SMALL),
    Opcode.ZRANK_WITHSCORE: Operation(zrank, ONE_KEY),
    Opcode.ZSCAN: Operation(zscan, ONE_KEY),
    Opcode.ZRANDMEMBER: Operation(zrandmember, ONE_KEY),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"ZADD": _parse_zadd(0),
    b"ZINCRBY": _parse_zadd(_INCR),
    b"ZREM": parse_key_and_elements(Opcode.ZREM),
    b"ZPOPMIN": _parse_zpop(_ENDS[b"MIN"]),
    b"ZPOPMAX": _parse_zpop(_ENDS[b"MAX"]),
    b"ZMPOP": parse_zmpop,
    b"ZSCORE": parse_key_and_elements(Opcode.ZSCORE),
    b"ZMSCORE": parse_key_and_elements(Opcode.ZMSCORE),
    b"ZCARD": parse_key(Opcode.ZCARD),
    b"ZRANK": _parse_rank(_ENDS[b"MIN"]),
    b"ZREVRANK": _parse_rank(_ENDS[b"MAX"]),
    b"ZSCAN": parse_element_scan(Opcode.ZSCAN),
    b"ZRANDMEMBER": parse_random(Opcode.ZRANDMEMBER, b"WITHSCORES"),
    b"BZPOPMIN": parse_pop_first(Opcode.ZPOP_FIRST, _ENDS[b"MIN"]),
    b"BZPOPMAX": parse_pop_first(Opcode.ZPOP_FIRST, _ENDS[b"MAX"]),
    b"BZMPOP": with_timeout_first(parse_zmpop),
}
