"""Translates AOF commands of newer Redis versions into commands that raftkv supports."""

from __future__ import annotations

from typing import Final

from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.migrate.jsonl import Command

# These change no key. The last two concern only idempotent producers.
_IGNORED: Final = frozenset(b"PING PUBLISH SPUBLISH SCRIPT REPLCONF XCFGSET XIDMPRECORD".split())
# Options of XTRIM, and of XADD before the id, and their numbers of values.
_XADD_OPTIONS: Final = {
    b"NOMKSTREAM": 0, b"KEEPREF": 0, b"MAXLEN": 1, b"MINID": 1, b"LIMIT": 1, b"IDMP": 2,
    b"IDMPAUTO": 1, b"DELREF": 0, b"ACKED": 0,
}  # fmt: skip


def equivalent(command: Command) -> list[Command]:
    """Translate an AOF command into supported equivalents, or return it unchanged.

    A server logs only commands that took effect, so their conditions need no check.
    """
    name = command[0].upper()
    if name in _IGNORED:
        return []
    if len(command) < 4:
        return [command]
    if name == b"SET" and not {b"IFDEQ", b"IFDNE"}.isdisjoint(map(bytes.upper, command[3:])):
        return [(*command[:3], *_expiry_option(command[3:]))]
    if name == b"MSETEX":
        end = 2 + 2 * max(parse_integer(command[1]) or 0, 0)
        options = _expiry_option(command[end:])
        return [
            (b"SET", *command[at : at + 2], *options) for at in range(2, end, 2)[: len(command)]
        ]
    if name in (b"XADD", b"XTRIM"):
        return [_replayed_options(command)[0]]
    return [command]


def _expiry_option(options: Command) -> Command:
    """Return the last of the options of SET or MSETEX that concerns the TTL, with its value."""
    found: Command = ()
    words = iter(options)
    for option in map(bytes.upper, words):
        if option.startswith(b"IF"):
            next(words, None)
        elif option not in (b"NX", b"XX", b"GET"):
            found = (option,) if option == b"KEEPTTL" else (option, next(words, b""))
    return found


def names_producer(command: Command) -> bool:
    """Whether a command carries an idempotent stream producer's id, which `equivalent` drops."""
    name = command[0].upper()
    return name == b"XIDMPRECORD" or (name == b"XADD" and _replayed_options(command)[1])


def _replayed_options(command: Command) -> tuple[Command, bool]:
    """Strip IDMP options and the LIMIT of an exact trim; also return whether IDMP was used.

    Redis logs an approximate trim as the exact one that it made, and ignores the remaining LIMIT.
    """
    kept, position, has_producer = list(command[:2]), 2, False
    limit: Command = ()
    while position < len(command) and (option := command[position].upper()) in _XADD_OPTIONS:
        end = position + 1 + _XADD_OPTIONS[option]
        if option in (b"MAXLEN", b"MINID") and command[end - 1 : end] in ((b"=",), (b"~",)):
            end += 1
        if option.startswith(b"IDMP"):
            has_producer = True
        elif option == b"LIMIT":
            limit = command[position:end]
        else:
            kept += command[position:end]
        position = end
    if b"~" in kept[2:]:
        kept += limit
    return (*kept, *command[position:]), has_producer
