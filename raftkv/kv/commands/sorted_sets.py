"""The sorted set type and its commands on individual members, with the semantics of Redis 7.

Scores are logged as text, because batches contain no floats. Adding doubles gives the same result
on every machine.

Range commands are in `sorted_set_ranges`; union, intersection and difference are in
`sorted_set_algebra`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import isnan
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import legacy_persistent_list, persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_keys, dict_from_pairs
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.algorithms.prng import random_positions
from raftkv.kv.catalog import cluster_version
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
from raftkv.kv.commands.strings import NOT_A_FLOAT, Handler
from raftkv.kv.state.collection import (
    LISTPACK_BYTES_MAX,
    LISTPACK_ENTRIES_MAX,
    WRONG_TYPE,
    Collection,
    Part,
    change,
    charge,
    scan_page,
)
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray, PairList

Ranked = tuple[float, bytes]

NAN_SCORE: Final = "ERR resulting score is not a number (NaN)"
NX_XX_CONFLICT: Final = "ERR XX and NX options at the same time are not compatible"
GT_LT_CONFLICT: Final = "ERR GT, LT, and/or NX options at the same time are not compatible"
ONE_PAIR_ONLY: Final = "ERR INCR option supports a single increment-element pair"

LOWEST: Final = 0
_ENDS: Final = {b"MIN": 0, b"MAX": 1}


class SortedSet(Collection):
    """Members with scores; `root` maps each member to its score.

    Attributes:
        order: Sequence of (score, member), ascending.
    """

    __slots__ = ("order",)

    type_name = "zset"
    type_code = 5
    width = 2
    overhead_bytes = 220

    def __init__(self, root: Any, order: persistent_list.Node, content_bytes: int) -> None:
        super().__init__(root, content_bytes)
        self.order = order

    @classmethod
    def empty(cls) -> SortedSet:
        return cls({}, [], 0)

    @classmethod
    def of(cls, scores: dict[bytes, float]) -> SortedSet:
        return cls.empty().updated(scores)

    @property
    def size(self) -> int:
        return persistent_map.size_of(self.root)

    @property
    def encoding(self) -> bytes:
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"skiplist"
        longest = max(map(len, persistent_map.keys(self.root)))
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"skiplist"

    def elements(self) -> Iterator[Part]:
        """Yield members and scores in ascending order, the only order that clients can observe."""
        for leaf in persistent_list.leaves(self.order):
            yield [item for score, member in leaf for item in (member, score)]

    def extended(self, part: Part) -> SortedSet:
        members, scores = part[::2], part[1::2]
        if not all(type(member) is bytes for member in members):
            raise TypeError("a stored sorted set has a member that is not bytes")
        if not all(type(score) is float and not isnan(score) for score in scores):
            raise TypeError("a stored sorted set has a score that is NaN or not a float")
        ranked = list(zip(scores, members, strict=True))
        size = self.size
        before = self.part(size - 1, size) if size else []
        every = before + ranked
        if any(first >= second for first, second in pairwise(every)):
            raise ValueError("sorted set members are out of order")
        root = persistent_map.grown(self.root, dict_from_pairs(members, scores))
        if persistent_map.size_of(root) != size + len(ranked):
            raise ValueError("duplicate member in a sorted set")
        order = persistent_list.replaced(self.order, size, size, ranked)
        return SortedSet(root, order, self.content_bytes + sum(map(len, members)))

    def roots(self) -> tuple[object, ...]:
        return (self.root, self.order)

    def get(self, member: bytes) -> float | None:
        """Return the score of a member, or None if it does not exist."""
        score: float | None = persistent_map.leaf_of(self.root, member).get(member)
        return score

    def part(self, first: int, end: int) -> list[Ranked]:
        """Return the scores and members at ranks `first` to `end - 1`."""
        return persistent_list.part(self.order, first, end) if first < end else []

    def updated(
        self, scores: dict[bytes, float], update: persistent_list.Update = persistent_list.updated
    ) -> SortedSet:
        """Return the sorted set with members added or their scores changed."""
        # Negative zero becomes zero, as in Redis' small sorted sets.
        scores = {member: score + 0.0 for member, score in scores.items()}
        gone, new_bytes = [], 0
        for member in scores:
            before = self.get(member)
            if before is None:
                new_bytes += len(member)
            else:
                gone.append((before, member))
        added = [(score, member) for member, score in scores.items()]
        order = update(self.order, gone, added)
        return SortedSet(
            persistent_map.updated(self.root, scores), order, self.content_bytes + new_bytes
        )

    def without(
        self, members: Iterable[bytes], update: persistent_list.Update = persistent_list.updated
    ) -> SortedSet:
        """Return the sorted set without `members`, which must be distinct and present."""
        members = list(members)
        gone = [(self.get(member), member) for member in members]
        return SortedSet(
            persistent_map.without(self.root, members),
            update(self.order, gone, []),
            self.content_bytes - sum(map(len, members)),
        )

    def without_ranks(self, first: int, end: int) -> SortedSet:
        """Return the sorted set without the members at ranks `first` to `end - 1`."""
        members = [member for _, member in self.part(first, end)]
        return SortedSet(
            persistent_map.without(self.root, members),
            persistent_list.replaced(self.order, first, end, []),
            self.content_bytes - sum(map(len, members)),
        )


_EMPTY: Final = SortedSet.empty()


def sorted_set_of(entry: Entry | None) -> SortedSet:
    """Return the sorted set in `entry`; an empty one for a missing key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[VALUE]
    if type(value) is not SortedSet:
        raise CommandError(WRONG_TYPE)
    return value


def couples(ranked: Iterable[Ranked]) -> PairList:
    """Return a result of alternating members and scores."""
    return PairList(item for score, member in ranked for item in (member, score))


def _parse_zadd(preset: int) -> Parser:
    """Return a parser for ZADD, or for ZINCRBY if the INCR flag is given.

    Source: zaddGenericCommand() of Redis 7.
    """

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        flags = ZaddFlag(preset)
        position = 2
        while position < len(arguments):
            name = arguments[position].upper()
            if name not in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"):
                break
            flags |= ZaddFlag[name.decode()]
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
        return (int(Opcode.ZADD), arguments[1], int(flags), *pairs)

    return parse


def _check_zadd(flags: ZaddFlag, pairs: int) -> None:
    """Reject mutually exclusive options."""
    has_nx = bool(flags & ZaddFlag.NX)
    has_gt, has_lt = bool(flags & ZaddFlag.GT), bool(flags & ZaddFlag.LT)
    if has_nx and flags & ZaddFlag.XX:
        raise CommandError(NX_XX_CONFLICT)
    if (has_nx and (has_gt or has_lt)) or (has_gt and has_lt):
        raise CommandError(GT_LT_CONFLICT)
    if flags & ZaddFlag.INCR and pairs > 1:
        raise CommandError(ONE_PAIR_ONLY)


# ---------------------------------------------------------------- writing


def _update(keyspace: Keyspace) -> persistent_list.Update:
    """Return the function that updates `SortedSet.order` in the current cluster version."""
    if keyspace.cluster_version < cluster_version.VERSION_4:
        return legacy_persistent_list.updated_in_runs
    return persistent_list.updated


def zadd(keyspace: Keyspace, command: Command) -> object:
    """Execute ZADD.

    Operands: key, ZaddFlag bits, score as text, member, score as text, member, ...
    """
    _, key, flags = command[:3]
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    scores: dict[bytes, float] = {}
    added = updated = 0
    result: float | None = None
    for text, member in zip(command[3::2], command[4::2], strict=True):
        old = scores[member] if member in scores else before.get(member)
        score = _new_score(flags, old, _score(text))
        if score is None:
            continue
        result = score
        if old is None:
            added += 1
        elif score != old:
            updated += 1
        else:
            continue
        scores[member] = score
    if scores:
        change(keyspace, key, entry, before.updated(scores, _update(keyspace)))
    if flags & ZaddFlag.INCR:
        return result
    return added + updated if flags & ZaddFlag.CH else added


def _score(text: bytes) -> float:
    score = parse_double(text)
    if score is None:
        raise CommandError(NOT_A_FLOAT)
    return score


def _new_score(flags: int, old: float | None, score: float) -> float | None:
    """Return a member's new score, or None if the flags leave it unchanged.

    Source: zsetAdd() of Redis 7.
    """
    if not flags:
        return score
    if old is None:
        return None if flags & ZaddFlag.XX else score
    if flags & ZaddFlag.NX:
        return None
    if flags & ZaddFlag.INCR:
        score += old
        if isnan(score):
            raise CommandError(NAN_SCORE)
    if (flags & ZaddFlag.LT and score >= old) or (flags & ZaddFlag.GT and score <= old):
        return None
    return score


def zrem(keyspace: Keyspace, command: Command) -> object:
    """Execute ZREM. Operands: key, member, ..."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    before = sorted_set_of(entry)
    gone = [member for member in dict_from_keys(command[2:]) if before.get(member) is not None]
    if gone:
        change(keyspace, key, entry, before.without(gone, _update(keyspace)))
    return len(gone)


def _popped(
    keyspace: Keyspace, value: SortedSet, count: int, end: int
) -> tuple[list[Ranked], SortedSet]:
    """Pop up to `count` members from `end`; return them in pop order, and the remaining set."""
    size = value.size
    count = min(count, size)
    charge(keyspace, 2 * count)
    first, stop = (0, count) if end == LOWEST else (size - count, size)
    ranked = value.part(first, stop)
    rest = value.without_ranks(first, stop)
    return (ranked if end == LOWEST else ranked[::-1]), rest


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
    before = sorted_set_of(entry)
    if entry is None or count == 0:
        return []
    ranked, value = _popped(keyspace, before, 1 if count is None else count, end)
    change(keyspace, key, entry, value)
    return list(couples(ranked)) if count is None else couples(ranked)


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
        before = sorted_set_of(entry)
        if entry is not None:
            ranked, value = _popped(keyspace, before, count, end)
            change(keyspace, key, entry, value)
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
    value = sorted_set_of(keyspace.find(command[1]))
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
    score = value.get(member)
    if score is None:
        return None if opcode == Opcode.ZRANK else NullArray()
    rank = persistent_list.rank_of(value.order, (score, member))
    if end != LOWEST:
        rank = value.size - 1 - rank
    return rank if opcode == Opcode.ZRANK else [rank, score]


def zscan(keyspace: Keyspace, command: Command) -> object:
    """Execute ZSCAN. Operands: key, cursor, pattern or nil, count, error text or nil.

    The error text reports invalid options, and is raised only if the key exists.
    """
    value = sorted_set_of(keyspace.find(command[1]))
    cursor, members = scan_page(value.root, command)
    ranked = sorted(
        (persistent_map.leaf_of(value.root, member)[member], member) for member in members
    )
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
    ranked = [persistent_list.element_at(value.order, position) for position in positions]
    if with_scores:
        return couples(ranked)
    members = [member for _, member in ranked]
    return members[0] if count is None else members


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.ZADD: zadd,
    Opcode.ZREM: zrem,
    Opcode.ZPOP: zpop,
    Opcode.ZMPOP: zmpop,
    Opcode.ZPOP_FIRST: zpop_first,
    Opcode.ZSCORE: zscore,
    Opcode.ZMSCORE: zmscore,
    Opcode.ZCARD: zcard,
    Opcode.ZRANK: zrank,
    Opcode.ZRANK_WITHSCORE: zrank,
    Opcode.ZSCAN: zscan,
    Opcode.ZRANDMEMBER: zrandmember,
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"ZADD": _parse_zadd(0),
    b"ZINCRBY": _parse_zadd(int(ZaddFlag.INCR)),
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
