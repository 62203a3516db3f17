"""Determines whether a request reads or writes each key that it names.

The key flags in the command table describe the first key. For the other keys, the access follows
from their names in the syntax. `key_positions` finds the positions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.kv.acl.selectors import Use
from raftkv.kv.catalog.key_specs import has_one_key, key_positions
from raftkv.kv.catalog.table import ROWS, Row

_READS: Final = frozenset(("access",))
_WRITES: Final = frozenset(("insert", "delete", "update"))
_KEY_WORD: Final = re.compile(r"\b(?:key|source|destination|[a-z]+-key)\b")


class KeyUse(NamedTuple):
    """One key of a request.

    Attributes:
        position: The key's position among the arguments.
        uses: `Use` bits; 0 if the command reads only metadata, as EXISTS does.
    """

    position: int
    uses: int


def _uses_of(flags: Sequence[str]) -> int:
    reads = Use.READ if not _READS.isdisjoint(flags) else 0
    writes = Use.WRITE if not _WRITES.isdisjoint(flags) else 0
    return int(reads | writes)


def _uses_in_order(row: Row) -> tuple[int, int]:
    """Return the access (`Use` bits) that a command needs to its first key and to the others."""
    first = _uses_of(row.key_flags)
    names = _KEY_WORD.findall(row.syntax)
    if len(names) > 1 and (names[1] == "destination" or names[1].endswith("-key")):
        return first, int(Use.WRITE)
    return first, int(Use.READ) if names[:1] == ["destination"] else first


_USES: Final = {row.name.encode(): _uses_in_order(row) for row in ROWS}


def key_uses(name: bytes, args: Sequence[bytes]) -> Iterator[KeyUse]:
    """Yield the keys of a request, in argument order.

    Args:
        name: The command name in upper case; a subcommand is `CONTAINER|SUBCOMMAND`.
        args: The request.
    """
    positions = key_positions(args)
    special = _SPECIAL.get(name)
    if special is not None:
        yield from special(args, positions)
        return
    first, others = _USES[name]
    for number, position in enumerate(positions):
        yield KeyUse(position, others if number else first)


def _of_set(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield the access that SET needs: write, and also read with GET, IFEQ or IFNE."""
    reads = any(arg.upper() in (b"GET", b"IFEQ", b"IFNE") for arg in args[3:])
    for position in positions:
        yield KeyUse(position, int(Use.READ | Use.WRITE if reads else Use.WRITE))


def _of_bitfield(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield the access that BITFIELD needs: read, and also write with SET or INCRBY."""
    writes = any(arg.upper() in (b"SET", b"INCRBY") for arg in args[2:])
    for position in positions:
        yield KeyUse(position, int(Use.READ | Use.WRITE if writes else Use.READ))


def _of_delex(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield the access that DELEX or DELIFEQ needs: write, and also read with a condition."""
    for position in positions:
        yield KeyUse(position, int(Use.READ | Use.WRITE if len(args) > 2 else Use.WRITE))


def _of_document(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield the access to set or delete JSON: write, and also read for a path below the root.

    Whether such a path matches reveals the content.
    """
    for position in positions:
        is_root = position + 1 == len(args) or args[position + 1] in (b"$", b".")
        yield KeyUse(position, int(Use.WRITE if is_root else Use.READ | Use.WRITE))


def _with_store(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield the access that SORT and GEORADIUS need: read for the key, write for the STORE key.

    The patterns of SORT are not keys: `checker` requires read access to all keys for them.
    """
    for position in positions:
        yield KeyUse(position, int(Use.READ if position == 1 else Use.WRITE))


def _of_watch(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield read access for the key of KV WATCH KEY; `read_ranges` handles a watched prefix."""
    for position in positions:
        yield KeyUse(position, int(Use.READ))


def _of_leases(args: Sequence[bytes], positions: list[int]) -> Iterator[KeyUse]:
    """Yield write access for KV LEASE ATTACH and DETACH, since they change when keys expire."""
    for position in positions:
        yield KeyUse(position, int(Use.WRITE))


_SPECIAL: Final[dict[bytes, Callable[[Sequence[bytes], list[int]], Iterator[KeyUse]]]] = {
    b"SET": _of_set,
    b"KV|SET": _of_set,
    b"BITFIELD": _of_bitfield,
    b"DELEX": _of_delex,
    b"DELIFEQ": _of_delex,
    b"JSON.SET": _of_document,
    b"JSON.MSET": _of_document,
    b"JSON.DEL": _of_document,
    b"JSON.FORGET": _of_document,
    b"SORT": _with_store,
    b"SORT_RO": _with_store,
    b"GEORADIUS": _with_store,
    b"GEORADIUSBYMEMBER": _with_store,
    b"KV|LEASE": _of_leases,
    b"KV|WATCH": _of_watch,
}
# Special cases that need at most read and write access to a single key.
_AT_MOST_BOTH: Final = frozenset(
    (b"SET", b"BITFIELD", b"DELEX", b"DELIFEQ", b"JSON.SET", b"JSON.DEL", b"JSON.FORGET")
)
# The maximum access needed by each command whose only key is its first argument.
USES_OF_ONE_KEY: Final[dict[bytes, int]] = {
    name: int(Use.READ | Use.WRITE) if name in _AT_MOST_BOTH else first
    for name, (first, _) in _USES.items()
    if has_one_key(name) and (name in _AT_MOST_BOTH or name not in _SPECIAL)
}
