"""Union, intersection and difference of sorted sets.

A plain set counts as a sorted set whose scores are all 1. Scores are added from the smallest set to
the largest, as in Redis, because floating-point sums depend on the order.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import isnan, nan
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.catalog.arguments import (
    NEGATIVE_LIMIT,
    SYNTAX_ERROR,
    Parser,
    check_key,
    integer_argument,
    not_negative,
)
from raftkv.kv.catalog.opcodes import Aggregate, Command, Opcode
from raftkv.kv.commands.events import emits_for_target
from raftkv.kv.commands.operation import Keys, Operation
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet, couples
from raftkv.kv.state.collection import WRONG_TYPE, charge, store_result
from raftkv.kv.state.entries import VALUE
from raftkv.kv.state.keyspace import Keyspace

NOT_A_WEIGHT: Final = "ERR weight value is not a float"

# AGGREGATE COUNT is logged as a SUM, with an opcode that takes every score to be 1.
_COUNT: Final = -1
_COUNTING: Final = {
    Opcode.ZUNION: Opcode.ZUNION_COUNT,
    Opcode.ZINTER: Opcode.ZINTER_COUNT,
    Opcode.ZUNIONSTORE: Opcode.ZUNIONSTORE_COUNT,
    Opcode.ZINTERSTORE: Opcode.ZINTERSTORE_COUNT,
}
_AGGREGATES: Final = {one.name.encode(): int(one) for one in Aggregate} | {b"COUNT": _COUNT}


class WeightedSet(NamedTuple):
    """An input set and its weight."""

    value: SortedSet | Set
    weight: float
    ignores_scores: bool = False
    # What `score` returns for infinity times zero. NaN loses in MIN and MAX, and resets a sum.
    undefined: float = 0.0

    def score(self, member: bytes) -> float | None:
        """Return a member's weighted score, or None if it is not in this set."""
        value = self.value
        if type(value) is SortedSet:
            score = value.get(member)
            return None if score is None else self._weighted(score, self.undefined)
        return self.weight if value.has(member) else None  # type: ignore[union-attr]

    def scores(self) -> Iterator[tuple[bytes, float]]:
        """Yield each member with its weighted score."""
        if type(self.value) is SortedSet:
            for leaf in persistent_list.leaves(self.value.as_sequence()):
                for score, member in leaf:
                    yield member, self._weighted(score)
        else:
            for member in persistent_map.keys(self.value.as_map()):
                yield member, self.weight

    def _weighted(self, score: float, undefined: float = 0.0) -> float:
        product = self.weight if self.ignores_scores else score * self.weight
        return undefined if isnan(product) else product


def _sources(
    keyspace: Keyspace, keys: tuple[bytes, ...], weights: list[float]
) -> list[WeightedSet]:
    """Look up the input sets. Type errors take precedence over errors in the options."""
    sources = []
    for key, weight in zip(keys, weights, strict=True):
        entry = keyspace.find(key)
        value = SortedSet.empty() if entry is None else entry[VALUE]
        if type(value) is not SortedSet and type(value) is not Set:
            raise CommandError(WRONG_TYPE)
        sources.append(WeightedSet(value, weight))
    return sources


def _aggregated(aggregate: int, first: float, second: float) -> float:
    if aggregate == Aggregate.SUM:
        total = first + second
        return 0.0 if isnan(total) else total
    return min(first, second) if aggregate == Aggregate.MIN else max(first, second)


def _union(sources: list[WeightedSet], aggregate: int) -> dict[bytes, float]:
    scores: dict[bytes, float] = {}
    for source in sorted(sources, key=lambda one: one.value.size):
        for member, score in source.scores():
            before = scores.get(member)
            scores[member] = score if before is None else _aggregated(aggregate, before, score)
    return scores


def _intersection(sources: list[WeightedSet], aggregate: int, limit: int = 0) -> dict[bytes, float]:
    smallest, *others = sorted(sources, key=lambda one: one.value.size)
    scores: dict[bytes, float] = {}
    for member, first in smallest.scores():
        total = first
        for other in others:
            score = other.score(member)
            if score is None:
                break
            total = _aggregated(aggregate, total, score)
        else:
            scores[member] = total
            if len(scores) == limit:
                break
    return scores


def _difference(sources: list[WeightedSet], _aggregate: int) -> dict[bytes, float]:
    first, *others = sources
    others = list({other.value: other for other in others}.values())
    # Build the union of the other sets or probe each of them, whichever takes fewer steps.
    if sum(other.value.size for other in others) < first.value.size * len(others):
        unwanted = {
            member for other in others for member, _ in persistent_map.items(other.value.as_map())
        }
        return {member: score for member, score in first.scores() if member not in unwanted}
    return {
        member: score
        for member, score in first.scores()
        if all(other.score(member) is None for other in others)
    }


_COMBINATIONS: Final = {
    Opcode.ZUNION: _union,
    Opcode.ZINTER: _intersection,
    Opcode.ZDIFF: _difference,
    Opcode.ZUNIONSTORE: _union,
    Opcode.ZINTERSTORE: _intersection,
    Opcode.ZDIFFSTORE: _difference,
}
_COMBINATIONS.update({counting: _COMBINATIONS[plain] for plain, counting in _COUNTING.items()})


def _combined(keyspace: Keyspace, command: Command, undefined: float) -> dict[bytes, float]:
    """Compute the result for `combine` and `combine_and_store`; ignores the first operand."""
    opcode, _, aggregate, error_text, count = command[:5]
    keys, weights = command[5 : 5 + count], command[5 + count :]
    read = [parse_double(text) for text in weights] or [1.0] * count
    if None in read:
        raise CommandError(NOT_A_WEIGHT)
    sources = _sources(keyspace, keys, [weight or 0.0 for weight in read])
    if error_text is not None:
        raise CommandError(error_text.decode())
    if opcode in _COUNTING.values():
        sources = [source._replace(ignores_scores=True) for source in sources]
    elif weights:
        sources = [source._replace(undefined=undefined) for source in sources]
    return _COMBINATIONS[Opcode(opcode)](sources, aggregate)


# ------------------------------------------------------------ several keys


def _parse_combination(opcode: Opcode, name: str) -> Parser:
    """Return a parser for ZUNION, ZINTER, ZDIFF or one of their STORE variants.

    Source: zunionInterDiffGenericCommand() of Redis 7.
    """
    stores = name.endswith("store")
    only_scores = name.startswith("zdiff")

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        position = 2 if stores else 1
        keys, position = _input_keys(arguments, position, name, limits)
        try:
            weights, aggregate, with_scores = _options(
                arguments[position:], len(keys), stores=stores, only_scores=only_scores
            )
            error_text = None
        except CommandError as error:
            # Redis validates the options only if the keys have the right types.
            weights, aggregate, with_scores = [], int(Aggregate.SUM), 0
            error_text = error.message.encode()
        if stores:
            check_key(arguments[1], limits)
        first = arguments[1] if stores else with_scores
        logged = opcode
        if aggregate == _COUNT:
            logged, aggregate = _COUNTING[opcode], int(Aggregate.SUM)
        return (int(logged), first, aggregate, error_text, len(keys), *keys, *weights)

    return parse


def _input_keys(
    arguments: list[bytes], position: int, name: str, limits: Limits
) -> tuple[list[bytes], int]:
    """Parse `numkeys key ...`; return the keys and the position after them."""
    count = integer_argument(arguments[position])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    end = position + 1 + count
    if end > len(arguments):
        raise CommandError(SYNTAX_ERROR)
    keys = arguments[position + 1 : end]
    for key in keys:
        check_key(key, limits)
    return keys, end


def _options(
    args: list[bytes], count: int, *, stores: bool, only_scores: bool
) -> tuple[list[bytes], int, int]:
    """Parse WEIGHTS, AGGREGATE and WITHSCORES."""
    weights: list[bytes] = []
    aggregate, with_scores = int(Aggregate.SUM), 0
    position = 0
    while position < len(args):
        option, left = args[position].upper(), len(args) - position - 1
        if option == b"WEIGHTS" and not only_scores and left >= count:
            weights = args[position + 1 : position + 1 + count]
            if any(parse_double(weight) is None for weight in weights):
                raise CommandError(NOT_A_WEIGHT)
            position += 1 + count
        elif option == b"AGGREGATE" and not only_scores and left:
            chosen = _AGGREGATES.get(args[position + 1].upper())
            if chosen is None:
                raise CommandError(SYNTAX_ERROR)
            aggregate = chosen
            position += 2
        elif option == b"WITHSCORES" and not stores:
            with_scores = 1
            position += 1
        else:
            raise CommandError(SYNTAX_ERROR)
    return weights, aggregate, with_scores


def combine(keyspace: Keyspace, command: Command, undefined: float = nan) -> object:
    """Execute ZUNION, ZINTER or ZDIFF.

    Operands: WITHSCORES (0 or 1), Aggregate, error text or nil, numkeys, keys, weights.

    The error text reports invalid options, and is raised only if the types are right. Weights are
    text; there is either one per key or none.
    """
    scores = _combined(keyspace, command, undefined)
    charge(keyspace, 2 * len(scores), sum(map(len, scores)))
    ranked = in_order((score, member) for member, score in scores.items())
    return couples(ranked) if command[1] else [member for _, member in ranked]


def combine_and_store(keyspace: Keyspace, command: Command, undefined: float = nan) -> object:
    """Execute ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE.

    Operands: target, Aggregate, error text or nil, numkeys, keys, weights.
    """
    return store_result(keyspace, command[1], SortedSet.of(_combined(keyspace, command, undefined)))


def parse_zintercard(arguments: list[bytes], limits: Limits) -> Command:
    """ZINTERCARD numkeys key ... [LIMIT limit]"""
    keys, position = _input_keys(arguments, 1, "zintercard", limits)
    limit, error_text = 0, None
    try:
        while position < len(arguments):
            if arguments[position].upper() != b"LIMIT" or position + 1 >= len(arguments):
                raise CommandError(SYNTAX_ERROR)
            limit = not_negative(arguments[position + 1], NEGATIVE_LIMIT)
            position += 2
    except CommandError as error:
        error_text = error.message.encode()
    return (int(Opcode.ZINTERCARD), limit, error_text, *keys)


def zintercard(keyspace: Keyspace, command: Command) -> object:
    """Execute ZINTERCARD. Operands: limit (0 for none), error message (nil for none), keys."""
    _, limit, error_text, *keys = command
    sources = _sources(keyspace, tuple(keys), [1.0] * len(keys))
    if error_text is not None:
        raise CommandError(error_text.decode())
    return len(_intersection(sources, Aggregate.SUM, limit))


OPERATIONS: Final = {
    Opcode.ZUNION: Operation(combine, Keys(count_at=4)),
    Opcode.ZINTER: Operation(combine, Keys(count_at=4)),
    Opcode.ZDIFF: Operation(combine, Keys(count_at=4)),
    Opcode.ZUNIONSTORE: Operation(
        combine_and_store, Keys(1, 1, count_at=4), events=emits_for_target("z", b"zunionstore")
    ),
    Opcode.ZINTERSTORE: Operation(
        combine_and_store, Keys(1, 1, count_at=4), events=emits_for_target("z", b"zinterstore")
    ),
    Opcode.ZDIFFSTORE: Operation(
        combine_and_store, Keys(1, 1, count_at=4), events=emits_for_target("z", b"zdiffstore")
    ),
    Opcode.ZINTERCARD: Operation(zintercard, Keys(3, -1)),
}
OPERATIONS.update({counting: OPERATIONS[plain] for plain, counting in _COUNTING.items()})
PARSERS: Final[dict[bytes, Parser]] = {
    b"ZUNION": _parse_combination(Opcode.ZUNION, "zunion"),
    b"ZINTER": _parse_combination(Opcode.ZINTER, "zinter"),
    b"ZDIFF": _parse_combination(Opcode.ZDIFF, "zdiff"),
    b"ZUNIONSTORE": _parse_combination(Opcode.ZUNIONSTORE, "zunionstore"),
    b"ZINTERSTORE": _parse_combination(Opcode.ZINTERSTORE, "zinterstore"),
    b"ZDIFFSTORE": _parse_combination(Opcode.ZDIFFSTORE, "zdiffstore"),
    b"ZINTERCARD": parse_zintercard,
}
