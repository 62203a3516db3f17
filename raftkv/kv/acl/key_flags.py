"""What a request does to each of the keys that it names: reads it, writes it, both or neither.

Of the first key the flags in the catalogue say it; of the others it follows from what the syntax
calls them. Where the names are is the work of `key_places`.

Pure. Caller: `judge`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.kv.acl.selectors import Use
from raftkv.kv.catalog.key_specs import has_one_key, key_places
from raftkv.kv.catalog.table import ROWS, Row

_READS: Final = frozenset(("access",))
_WRITES: Final = frozenset(("insert", "delete", "update"))
_KEY_WORD: Final = re.compile(r"\b(?:key|source|destination|[a-z]+-key)\b")


class KeyUse(NamedTuple):
    """One key of a request.

    Attributes:
        place: Its position among the words.
        uses: What is done to it, a sum of `Use`; 0 where only something about it is asked.
    """

    place: int
    uses: int


def _uses_of(flags: Sequence[str]) -> int:
    reads = Use.READ if not _READS.isdisjoint(flags) else 0
    writes = Use.WRITE if not _WRITES.isdisjoint(flags) else 0
    return int(reads | writes)


def _uses_in_order(row: Row) -> tuple[int, int]:
    """Return what a command does to its first key, and what to those behind it."""
    first = _uses_of(row.key_flags)
    words = _KEY_WORD.findall(row.syntax)
    if len(words) > 1 and (words[1] == "destination" or words[1].endswith("-key")):
        return first, int(Use.WRITE)
    return first, int(Use.READ) if words[:1] == ["destination"] else first


_USES: Final = {row.name.encode(): _uses_in_order(row) for row in ROWS}


def key_uses(name: bytes, words: Sequence[bytes]) -> Iterator[KeyUse]:
    """Yield the keys of a request in the order of its words.

    Args:
        name: Of the command in capitals; a subcommand is `CONTAINER|SUBCOMMAND`.
        words: The request.
    """
    places = key_places(words)
    special = _SPECIAL.get(name)
    if special is not None:
        yield from special(words, places)
        return
    first, others = _USES[name]
    for number, place in enumerate(places):
        yield KeyUse(place, others if number else first)


def _of_set(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """SET reads only where it has to return or compare something."""
    reads = any(word.upper() in (b"GET", b"IFEQ", b"IFNE") for word in words[3:])
    for place in places:
        yield KeyUse(place, int(Use.READ | Use.WRITE if reads else Use.WRITE))


def _of_bitfield(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """BITFIELD writes only with SET and INCRBY."""
    writes = any(word.upper() in (b"SET", b"INCRBY") for word in words[2:])
    for place in places:
        yield KeyUse(place, int(Use.READ | Use.WRITE if writes else Use.READ))


def _of_delex(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """DELEX reads where it compares."""
    for place in places:
        yield KeyUse(place, int(Use.READ | Use.WRITE if len(words) > 2 else Use.WRITE))


def _with_store(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """SORT and GEORADIUS read their key, and write where an option says so.

    The patterns of SORT are no keys: `judge` asks for the right to read all.
    """
    for place in places:
        yield KeyUse(place, int(Use.READ if place == 1 else Use.WRITE))


def _of_watch(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """KV WATCH is told the values of a key; of a prefix, `judge` looks at all its keys."""
    for place in places:
        yield KeyUse(place, int(Use.READ))


def _of_leases(words: Sequence[bytes], places: list[int]) -> Iterator[KeyUse]:
    """KV LEASE ATTACH and DETACH decide how long keys live."""
    for place in places:
        yield KeyUse(place, int(Use.WRITE))


_SPECIAL: Final[dict[bytes, Callable[[Sequence[bytes], list[int]], Iterator[KeyUse]]]] = {
    b"SET": _of_set,
    b"KV|SET": _of_set,
    b"BITFIELD": _of_bitfield,
    b"DELEX": _of_delex,
    b"SORT": _with_store,
    b"SORT_RO": _with_store,
    b"GEORADIUS": _with_store,
    b"GEORADIUSBYMEMBER": _with_store,
    b"KV|LEASE": _of_leases,
    b"KV|WATCH": _of_watch,
}
# Some of what is special is no more than reading and writing one key.
_AT_MOST_BOTH: Final = frozenset((b"SET", b"BITFIELD", b"DELEX"))
# What a request does, at most, whose first argument is its only key.
USES_OF_ONE_KEY: Final[dict[bytes, int]] = {
    name: int(Use.READ | Use.WRITE) if name in _AT_MOST_BOTH else first
    for name, (first, _) in _USES.items()
    if has_one_key(name) and (name in _AT_MOST_BOTH or name not in _SPECIAL)
}
