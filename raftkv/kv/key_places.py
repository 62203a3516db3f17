"""Where in a request the names of keys are, and the same request in another database.

For most commands that follows from their syntax in the catalogue; those whose keys have no
fixed place have a rule of their own here.

Pure. Used for what clients have selected.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from raftkv.kv.catalog import ROWS
from raftkv.kv.databases import prefix_of
from raftkv.kv.syntax import Shape, shape_of

Words = list[bytes]

# Groups whose words are channels, or names of something else than keys.
_WITHOUT_KEYS: Final = frozenset(("pubsub", "cluster", "sentinel", "raft", "connection"))
_SHAPES: Final[dict[bytes, Shape]] = {
    row.name.encode(): shape_of(row)
    for row in ROWS
    if row.group not in _WITHOUT_KEYS and not row.is_container
}
# Words that an option of XREAD and XREADGROUP takes, with its name.
_READ_OPTIONS: Final = {b"GROUP": 3, b"COUNT": 2, b"BLOCK": 2}
# What asks about a whole database, and what runs in one.
_WHOLE: Final = {b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"}
# Words of KV ONCE in front of the request that it holds.
_ONCE_HEAD: Final = 5
# What holds counted requests: words of each watch or compare in front of them.
_COUNTED: Final = {b"EXEC": 2, b"TXN": 4}
_SCRIPTS: Final = {
    **dict.fromkeys((b"EVAL", b"EVALSHA", b"FCALL"), b"EVAL"),
    **dict.fromkeys((b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"), b"EVAL_RO"),
}


def key_places(words: Sequence[bytes]) -> list[int]:
    """Return the positions of the keys that a request names; none for one that is wrong."""
    name = words[0].upper()
    rule = _RULES.get(name)
    if rule is not None:
        return rule(words)
    shape = _SHAPES.get(name)
    if shape is None and len(words) > 1:
        shape = _SHAPES.get(b"%b|%b" % (name, words[1].upper()))
    return [] if shape is None else _by_shape(shape, words)


def has_one_key(name: bytes) -> bool:
    """Whether a command names one key, its first argument, whatever else is in the request.

    Args:
        name: In capitals.
    """
    shape = None if name in _RULES else _SHAPES.get(name)
    return shape is not None and shape[1:] == (1, 1, 1, 0)


def _by_shape(shape: Shape, words: Sequence[bytes]) -> list[int]:
    _, first, last, step, count_at = shape
    if count_at:
        places = [first] if first else []
        number = words[count_at] if count_at < len(words) else b""
        count = int(number) if number.isdigit() and len(number) < 10 else 0
        return [*places, *range(count_at + 1, min(count_at + 1 + count, len(words)))]
    if not first:
        return []
    end = last if last >= 0 else len(words) + last
    return [*range(first, min(end + 1, len(words)), step)]


def _of_streams(words: Sequence[bytes]) -> list[int]:
    """XREAD and XREADGROUP: the first half of what is behind STREAMS."""
    position = 1
    while position < len(words) and (option := words[position].upper()) != b"STREAMS":
        position += _READ_OPTIONS.get(option, 1)
    count = (len(words) - position - 1) // 2
    return [*range(position + 1, position + 1 + count)]


def _of_sort(words: Sequence[bytes]) -> list[int]:
    """SORT: the key, the patterns that lead to others, and where the result goes."""
    places = [1]
    for position in range(2, len(words) - 1):
        option, word = words[position].upper(), words[position + 1]
        if option == b"STORE" or (option in (b"BY", b"GET") and word != b"#" and b"*" in word):
            places.append(position + 1)
    return places


def _of_radius(words: Sequence[bytes]) -> list[int]:
    """GEORADIUS and GEORADIUSBYMEMBER: the key, and where the result goes."""
    stores = [
        position + 1
        for position in range(4, len(words) - 1)
        if words[position].upper() in (b"STORE", b"STOREDIST")
    ]
    return [1, *stores]


def _of_kv(words: Sequence[bytes]) -> list[int]:
    """KV, but for those that hold other requests."""
    subcommand = words[1].upper() if len(words) > 1 else b""
    if subcommand == b"LEASE":
        binds = len(words) > 4 and words[2].upper() in (b"ATTACH", b"DETACH")
        # DETACH has keys only, ATTACH the lease in front of them.
        first = 4 if binds and words[2].upper() == b"ATTACH" else 3
        return [*range(first, len(words))] if binds or words[2:3] == [b"DETACH"] else []
    if subcommand == b"RANGE":
        return _of_range(words)
    if subcommand == b"WATCH":
        return [3]
    return [*range(2, len(words))] if subcommand == b"REVISIONS" else [2][: subcommand in _ONE_KEY]


_ONE_KEY: Final = (b"GET", b"SET")


def _of_range(words: Sequence[bytes]) -> list[int]:
    """KV RANGE: both ends, and where to go on."""
    places = [3] if words[2:3] and words[2].upper() == b"PREFIX" else [2, 3]
    places += [
        position + 1 for position in range(4, len(words) - 1) if words[position].upper() == b"FROM"
    ]
    return places


_RULES: Final[dict[bytes, Callable[[Sequence[bytes]], list[int]]]] = {
    b"XREAD": _of_streams,
    b"XREADGROUP": _of_streams,
    b"SORT": _of_sort,
    b"SORT_RO": _of_sort,
    b"GEORADIUS": _of_radius,
    b"GEORADIUSBYMEMBER": _of_radius,
    b"KV": _of_kv,
}


def qualify(words: Words, database: int) -> Words:
    """Return a request of a client that has selected a database other than 0."""
    name = words[0].upper()
    number = b"%d" % database
    if name in _WHOLE:
        return [b"KV", name, number, *words[1:]]
    if name in _SCRIPTS:
        return [b"KV", _SCRIPTS[name], number, name, *words[1:]]
    if name == b"KV" and len(words) > _ONCE_HEAD:
        subcommand = words[1].upper()
        if subcommand == b"ONCE":
            return words[:_ONCE_HEAD] + qualify(words[_ONCE_HEAD:], database)
        if subcommand in _COUNTED:
            return _transaction_in(words, _COUNTED[subcommand], database)
    prefix = prefix_of(database)
    if name == b"KEYS":
        return [words[0], *(prefix + word for word in words[1:])]
    if name == b"SCAN":
        return _scan_in(words, prefix)
    qualified = list(words)
    for place in key_places(words):
        qualified[place] = prefix + words[place]
    if name == b"KV" and words[1:2] and words[1].upper() == b"RANGE":
        _end_range(qualified, words, database)
    return qualified


def _transaction_in(words: Words, width: int, database: int) -> Words:
    """Qualify counted watches or compares, and the counted commands behind them."""
    qualified, rest = words[:3], iter(words[3:])
    prefix = prefix_of(database)
    try:
        for _ in range(int(words[2])):
            qualified.append(prefix + next(rest))
            qualified += islice(rest, width - 1)
        for count in rest:
            qualified.append(count)
            for _ in range(int(count)):
                inner = [*islice(rest, int(next(rest)))]
                inner = qualify(inner, database) if inner else inner
                qualified += (b"%d" % len(inner), *inner)
    except (ValueError, StopIteration):
        # The parser says what is wrong with it.
        return words
    return qualified


def _scan_in(words: Words, prefix: bytes) -> Words:
    """SCAN finds the keys of one database by a pattern."""
    qualified = list(words)
    for position in range(2, len(words) - 1, 2):
        if words[position].upper() == b"MATCH":
            qualified[position + 1] = prefix + words[position + 1]
            return qualified
    return [*qualified, b"MATCH", prefix + b"*"]


def _end_range(qualified: Words, words: Words, database: int) -> None:
    """Let a range without an end stop behind the last key of its database."""
    if words[2].upper() != b"PREFIX" and len(words) > 3 and not words[3]:
        prefix = prefix_of(database)
        qualified[3] = prefix[:-1] + bytes((prefix[-1] + 1,))
