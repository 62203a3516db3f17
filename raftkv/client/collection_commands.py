"""Typed builders for hash, list, set, sorted set and bitmap commands.

As in `client.commands`, a builder `build_x` becomes the method `x` of both clients and of
pipelines. Commands without a builder can be sent with `execute`.

Source: names, arguments and replies are documented at redis.io/commands.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from raftkv.client.calls import Call
from raftkv.client.commands import Text, make_call, unpacked
from raftkv.client.protocol import Argument
from raftkv.client.replies import (
    to_bool,
    to_bools,
    to_decimal,
    to_fields,
    to_fields_page,
    to_integer,
    to_list,
    to_members,
    to_nothing,
    to_optional,
    to_optional_decimal,
    to_optional_decimals,
    to_optional_integer,
    to_optional_list,
    to_page,
    to_popped,
    to_popped_member,
    to_scores,
    to_scores_page,
)


def _non_empty(name: str, elements: tuple[Argument, ...]) -> tuple[Argument, ...]:
    if not elements:
        raise ValueError(f"{name} needs at least one element")
    return elements


def _flat(name: str, mapping: Mapping[Any, Argument]) -> list[Argument]:
    if not mapping:
        raise ValueError(f"{name} needs at least one element")
    return [arg for pair in mapping.items() for arg in pair]


def _page_options(match: Text | None, count: int | None) -> list[Argument]:
    options: list[Argument] = []
    if match is not None:
        options += ["MATCH", match]
    if count is not None:
        options += ["COUNT", count]
    return options


# ----------------------------------------------------------------- hashes


def build_hset(
    key: Text, mapping: Mapping[Any, Argument] | Argument, value: Argument | None = None
) -> Call[int]:
    """Set fields of a hash, given as a mapping or as one field and value; count the new ones."""
    if isinstance(mapping, Argument):
        if value is None:
            raise TypeError("hset() needs a value: write hset(key, field, value)")
        return make_call(to_integer, "HSET", key, mapping, value)
    if value is not None:
        raise TypeError("hset() takes either a mapping, or a field and a value")
    return make_call(to_integer, "HSET", key, *_flat("HSET", mapping))


def build_hsetnx(key: Text, field: Argument, value: Argument) -> Call[bool]:
    """Set a hash field only if it does not exist; return whether it was set."""
    return make_call(to_bool, "HSETNX", key, field, value)


def build_hget(key: Text, field: Argument) -> Call[bytes | None]:
    """Return the value of a field, or None."""
    return make_call(to_optional, "HGET", key, field, holds_text=True)


def build_hmget(key: Text, *fields: Argument | Iterable[Argument]) -> Call[list[bytes | None]]:
    """Return the values of several fields, None for each missing one."""
    return make_call(
        to_optional_list, "HMGET", key, *_non_empty("HMGET", unpacked(fields)), holds_text=True
    )


def build_hgetall(key: Text) -> Call[dict[bytes, bytes]]:
    """Return all fields and values of a hash."""
    return make_call(to_fields, "HGETALL", key, holds_text=True)


def build_hdel(key: Text, *fields: Argument) -> Call[int]:
    """Delete fields of a hash and return how many existed."""
    return make_call(to_integer, "HDEL", key, *_non_empty("HDEL", fields))


def build_hexists(key: Text, field: Argument) -> Call[bool]:
    """Return whether a hash has a field."""
    return make_call(to_bool, "HEXISTS", key, field)


def build_hlen(key: Text) -> Call[int]:
    """Return the number of fields; 0 for a missing key."""
    return make_call(to_integer, "HLEN", key)


def build_hkeys(key: Text) -> Call[list[bytes]]:
    """Return all fields of a hash."""
    return make_call(to_list, "HKEYS", key, holds_text=True)


def build_hvals(key: Text) -> Call[list[bytes]]:
    """Return all values of a hash."""
    return make_call(to_list, "HVALS", key, holds_text=True)


def build_hincrby(key: Text, field: Argument, amount: int = 1) -> Call[int]:
    """Add to an integer field and return the new value; a missing field counts as 0."""
    return make_call(to_integer, "HINCRBY", key, field, amount)


def build_hincrbyfloat(key: Text, field: Argument, amount: float | str) -> Call[float]:
    """Add to a floating-point field and return the new value."""
    return make_call(to_decimal, "HINCRBYFLOAT", key, field, amount)


def build_hscan(
    key: Text, cursor: int = 0, *, match: Text | None = None, count: int | None = None
) -> Call[tuple[int, dict[bytes, bytes]]]:
    """Return the next cursor (0 at the end) and one page of a hash's fields and values."""
    options = _page_options(match, count)
    return make_call(to_fields_page, "HSCAN", key, cursor, *options, holds_text=True)


# ------------------------------------------------------------------ lists


def build_lpush(key: Text, *elements: Argument) -> Call[int]:
    """Insert elements one by one at the head of a list and return its new length."""
    return make_call(to_integer, "LPUSH", key, *_non_empty("LPUSH", elements))


def build_rpush(key: Text, *elements: Argument) -> Call[int]:
    """Append elements to a list and return its new length."""
    return make_call(to_integer, "RPUSH", key, *_non_empty("RPUSH", elements))


def build_lpop(key: Text) -> Call[bytes | None]:
    """Remove and return the first element, or None."""
    return make_call(to_optional, "LPOP", key, holds_text=True)


def build_rpop(key: Text) -> Call[bytes | None]:
    """Remove and return the last element, or None."""
    return make_call(to_optional, "RPOP", key, holds_text=True)


def build_llen(key: Text) -> Call[int]:
    """Return the length of a list; 0 for a missing key."""
    return make_call(to_integer, "LLEN", key)


def build_lrange(key: Text, first: int = 0, last: int = -1) -> Call[list[bytes]]:
    """Return the elements from `first` to `last` inclusive; negative indexes count from the end."""
    return make_call(to_list, "LRANGE", key, first, last, holds_text=True)


def build_lindex(key: Text, position: int) -> Call[bytes | None]:
    """Return the element at an index, or None; negative indexes count from the end."""
    return make_call(to_optional, "LINDEX", key, position, holds_text=True)


def build_lset(key: Text, position: int, element: Argument) -> Call[None]:
    """Replace the element at an index."""
    return make_call(to_nothing, "LSET", key, position, element)


def build_lrem(key: Text, count: int, element: Argument) -> Call[int]:
    """Remove matches of `element`: the first `count`, the last `-count`, or all if `count` is 0."""
    return make_call(to_integer, "LREM", key, count, element)


def build_ltrim(key: Text, first: int, last: int) -> Call[None]:
    """Keep only the elements from `first` to `last`, both inclusive."""
    return make_call(to_nothing, "LTRIM", key, first, last)


def build_lmove(
    source: Text, target: Text, take_from: str = "LEFT", add_to: str = "RIGHT"
) -> Call[bytes | None]:
    """Pop an element from `source`, push it to `target` and return it; None if there is none."""
    return make_call(to_optional, "LMOVE", source, target, take_from, add_to, holds_text=True)


def _timeout_arg(timeout_s: float) -> str:
    if not timeout_s > 0:
        raise ValueError(f"timeout_s must be greater than 0, got {timeout_s}")
    return f"{timeout_s:.3f}" if timeout_s >= 0.001 else "0.001"


def build_blpop(*keys: Text | Iterable[Text], timeout_s: float) -> Call[tuple[bytes, bytes] | None]:
    """Pop from the head of the first non-empty list, blocking while all are empty.

    Args:
        keys: Lists to check, in order.
        timeout_s: Seconds to block, rounded to milliseconds. The client's deadline is added.

    Returns:
        The key and the element, or None on timeout.
    """
    args = (*_non_empty("BLPOP", unpacked(keys)), _timeout_arg(timeout_s))
    return make_call(to_popped, "BLPOP", *args, holds_text=True)


def build_brpop(*keys: Text | Iterable[Text], timeout_s: float) -> Call[tuple[bytes, bytes] | None]:
    """Pop from the tail of the first non-empty list, blocking like `blpop`."""
    args = (*_non_empty("BRPOP", unpacked(keys)), _timeout_arg(timeout_s))
    return make_call(to_popped, "BRPOP", *args, holds_text=True)


def build_blmove(
    source: Text, target: Text, take_from: str = "LEFT", add_to: str = "RIGHT", *, timeout_s: float
) -> Call[bytes | None]:
    """Move an element like `lmove`, blocking like `blpop` while `source` is empty."""
    args = (source, target, take_from, add_to, _timeout_arg(timeout_s))
    return make_call(to_optional, "BLMOVE", *args, holds_text=True)


def build_lpos(key: Text, element: Argument) -> Call[int | None]:
    """Return the index of the first occurrence of an element, or None."""
    return make_call(to_optional_integer, "LPOS", key, element)


# ------------------------------------------------------------------- sets


def build_sadd(key: Text, *members: Argument) -> Call[int]:
    """Add members to a set and return how many are new."""
    return make_call(to_integer, "SADD", key, *_non_empty("SADD", members))


def build_srem(key: Text, *members: Argument) -> Call[int]:
    """Remove members from a set and return how many were removed."""
    return make_call(to_integer, "SREM", key, *_non_empty("SREM", members))


def build_sismember(key: Text, member: Argument) -> Call[bool]:
    """Return whether `member` is in a set."""
    return make_call(to_bool, "SISMEMBER", key, member)


def build_smismember(key: Text, *members: Argument | Iterable[Argument]) -> Call[list[bool]]:
    """Return, for each of `members`, whether it is in a set."""
    return make_call(to_bools, "SMISMEMBER", key, *_non_empty("SMISMEMBER", unpacked(members)))


def build_smembers(key: Text) -> Call[set[bytes]]:
    """Return all members of a set."""
    return make_call(to_members, "SMEMBERS", key, holds_text=True)


def build_scard(key: Text) -> Call[int]:
    """Return the number of members; 0 for a missing key."""
    return make_call(to_integer, "SCARD", key)


def build_spop(key: Text) -> Call[bytes | None]:
    """Remove and return a random member, or None."""
    return make_call(to_optional, "SPOP", key, holds_text=True)


def build_srandmember(key: Text) -> Call[bytes | None]:
    """Return a random member, or None."""
    return make_call(to_optional, "SRANDMEMBER", key, holds_text=True)


def build_smove(source: Text, target: Text, member: Argument) -> Call[bool]:
    """Move a member to another set; return False if it is not in `source`."""
    return make_call(to_bool, "SMOVE", source, target, member)


def build_sinter(*keys: Text | Iterable[Text]) -> Call[set[bytes]]:
    """Return the intersection of the sets."""
    return make_call(to_members, "SINTER", *_non_empty("SINTER", unpacked(keys)), holds_text=True)


def build_sunion(*keys: Text | Iterable[Text]) -> Call[set[bytes]]:
    """Return the union of the sets."""
    return make_call(to_members, "SUNION", *_non_empty("SUNION", unpacked(keys)), holds_text=True)


def build_sdiff(*keys: Text | Iterable[Text]) -> Call[set[bytes]]:
    """Return the members of the first set that are in none of the others."""
    return make_call(to_members, "SDIFF", *_non_empty("SDIFF", unpacked(keys)), holds_text=True)


def build_sscan(
    key: Text, cursor: int = 0, *, match: Text | None = None, count: int | None = None
) -> Call[tuple[int, list[bytes]]]:
    """Return the next cursor (0 at the end) and one page of a set's members."""
    options = _page_options(match, count)
    return make_call(to_page, "SSCAN", key, cursor, *options, holds_text=True)


# ------------------------------------------------------------ sorted sets


def build_zadd(
    key: Text, scores: Mapping[Any, float], *,
    nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False, ch: bool = False,
) -> Call[int]:  # fmt: skip
    """Add members to a sorted set, or update their scores.

    Args:
        key: Name of the key.
        scores: Mapping from member to score.
        nx: Only add new members.
        xx: Only update existing members.
        gt: Only update a score if the new one is higher.
        lt: Only update a score if the new one is lower.
        ch: Include updated members in the count.

    Returns:
        The number of members added.
    """
    flags = (("NX", nx), ("XX", xx), ("GT", gt), ("LT", lt), ("CH", ch))
    args: list[Argument] = [name for name, wanted in flags if wanted]
    for member, score in scores.items():
        args += [score, member]
    return make_call(to_integer, "ZADD", key, *_non_empty("ZADD", tuple(args)))


def build_zincrby(key: Text, amount: float, member: Argument) -> Call[float]:
    """Add `amount` to a member's score and return the new score."""
    return make_call(to_decimal, "ZINCRBY", key, amount, member)


def build_zrem(key: Text, *members: Argument) -> Call[int]:
    """Remove members from a sorted set and return how many were removed."""
    return make_call(to_integer, "ZREM", key, *_non_empty("ZREM", members))


def build_zscore(key: Text, member: Argument) -> Call[float | None]:
    """Return the score of a member, or None."""
    return make_call(to_optional_decimal, "ZSCORE", key, member)


def build_zmscore(key: Text, *members: Argument | Iterable[Argument]) -> Call[list[float | None]]:
    """Return the scores of several members, None for each missing one."""
    return make_call(
        to_optional_decimals, "ZMSCORE", key, *_non_empty("ZMSCORE", unpacked(members))
    )


def build_zcard(key: Text) -> Call[int]:
    """Return the number of members; 0 for a missing key."""
    return make_call(to_integer, "ZCARD", key)


def build_zcount(key: Text, low: Argument, high: Argument) -> Call[int]:
    """Count the members with scores from `low` to `high`; a `(` prefix makes a bound exclusive."""
    return make_call(to_integer, "ZCOUNT", key, low, high)


def build_zrank(key: Text, member: Argument) -> Call[int | None]:
    """Return a member's rank by ascending score, or None."""
    return make_call(to_optional_integer, "ZRANK", key, member)


def build_zrange(
    key: Text, first: Argument, last: Argument, *, by: str | None = None, rev: bool = False
) -> Call[list[tuple[bytes, float]]]:
    """Return the members in a range, with their scores.

    Args:
        key: Name of the key.
        first: First rank or score.
        last: Last rank or score, inclusive.
        by: `BYSCORE` to select by score instead of rank.
        rev: Return the highest score first. With `BYSCORE`, `first` is then the upper bound.
    """
    options: list[Argument] = [] if by is None else [by]
    options += ["REV"] if rev else []
    args = (key, first, last, *options, "WITHSCORES")
    return make_call(to_scores, "ZRANGE", *args, holds_text=True)


def build_bzpopmin(
    *keys: Text | Iterable[Text], timeout_s: float
) -> Call[tuple[bytes, bytes, float] | None]:
    """Pop the lowest-scored member of the first non-empty sorted set, blocking like `blpop`.

    Returns:
        The key, the member and its score, or None on timeout.
    """
    args = (*_non_empty("BZPOPMIN", unpacked(keys)), _timeout_arg(timeout_s))
    return make_call(to_popped_member, "BZPOPMIN", *args, holds_text=True)


def build_bzpopmax(
    *keys: Text | Iterable[Text], timeout_s: float
) -> Call[tuple[bytes, bytes, float] | None]:
    """Pop the highest-scored member of the first non-empty sorted set; see `bzpopmin`."""
    args = (*_non_empty("BZPOPMAX", unpacked(keys)), _timeout_arg(timeout_s))
    return make_call(to_popped_member, "BZPOPMAX", *args, holds_text=True)


def build_zpopmin(key: Text, count: int = 1) -> Call[list[tuple[bytes, float]]]:
    """Remove and return the members with the lowest scores."""
    return make_call(to_scores, "ZPOPMIN", key, count, holds_text=True)


def build_zpopmax(key: Text, count: int = 1) -> Call[list[tuple[bytes, float]]]:
    """Remove and return the members with the highest scores."""
    return make_call(to_scores, "ZPOPMAX", key, count, holds_text=True)


def build_zremrangebyscore(key: Text, low: Argument, high: Argument) -> Call[int]:
    """Remove the members with scores from `low` to `high` and return how many there were."""
    return make_call(to_integer, "ZREMRANGEBYSCORE", key, low, high)


def build_zscan(
    key: Text, cursor: int = 0, *, match: Text | None = None, count: int | None = None
) -> Call[tuple[int, list[tuple[bytes, float]]]]:
    """Return the next cursor (0 at the end) and one page of members with their scores."""
    options = _page_options(match, count)
    return make_call(to_scores_page, "ZSCAN", key, cursor, *options, holds_text=True)


# ------------------------------------------------------------------- bits


def build_setbit(key: Text, position: int, bit: int) -> Call[int]:
    """Set a bit of a string and return its previous value."""
    return make_call(to_integer, "SETBIT", key, position, bit)


def build_getbit(key: Text, position: int) -> Call[int]:
    """Return a bit of a string."""
    return make_call(to_integer, "GETBIT", key, position)


def build_bitcount(key: Text) -> Call[int]:
    """Count the bits of a string that are set."""
    return make_call(to_integer, "BITCOUNT", key)
