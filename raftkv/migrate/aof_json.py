"""The JSON commands of an append-only file whose effect depends on the server that ran them.

Servers log these commands as the client sent them. Where the effect is not certain, the replay
fails, so the key is reported instead of imported with a wrong value.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from itertools import pairwise, takewhile
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.json.paths import INDEX, NAME, unpack_path
from raftkv.migrate.redis_records import Command

DELETIONS: Final = (b"JSON.DEL", b"JSON.FORGET")
# Redis repeats these for a value that their path matches twice; raftkv does not.
_CUMULATIVE: Final = b"""JSON.NUMINCRBY JSON.NUMMULTBY JSON.TOGGLE JSON.STRAPPEND JSON.ARRAPPEND
    JSON.ARRINSERT JSON.ARRPOP JSON.ARRTRIM""".split()
_ROOTS: Final = (b"$", b".")


class JsonDialect(enum.Enum):
    """The JSON module of the source. Before Redis 8, the server's version does not tell."""

    UNKNOWN = enum.auto()
    REDIS_8 = enum.auto()
    VALKEY = enum.auto()

    @classmethod
    def of(cls, versions: Mapping[bytes, bytes]) -> JsonDialect:
        """Identify it by the auxiliary fields of the RDB preamble."""
        if b"valkey-ver" in versions:
            return cls.VALKEY
        major = parse_integer(versions.get(b"redis-ver", b"").partition(b".")[0]) or 0
        return cls.REDIS_8 if major >= 8 else cls.UNKNOWN

    def equivalent(self, command: Command) -> list[Command]:
        """Return the commands that have the effect of a logged one."""
        name = command[0].upper()
        if name in DELETIONS and command[2:] in ((), (b"$",), (b".",)):
            return [(b"DEL", *command[1:2])]
        if self is JsonDialect.VALKEY and name in (b"JSON.SET", b"JSON.MSET"):
            # Valkey replaces the key, and so drops its TTL.
            if keys := [key for key, path in _targets(command) if path in _ROOTS]:
                return [(b"DEL", *keys), command[:4] if name == b"JSON.SET" else command]
        return [command]

    def check_result(self, name: bytes, command: Command, result: object) -> None:
        """Raise `CommandError` unless a replayed command did what it had done in the source."""
        # Redis logs these only if they changed something.
        if (name in (b"JSON.SET", b"JSON.MERGE") and result is None) or (
            name in DELETIONS and not result and self is not JsonDialect.VALKEY
        ):
            raise CommandError("it changes nothing in raftkv")
        # Redis resolves all paths before the first assignment.
        if name == b"JSON.MSET" and _may_overlap(_targets(command)):
            raise CommandError("servers differ on paths that may overlap")
        has_path = len(command) > 2 + (name == b"JSON.STRAPPEND")
        if name in _CUMULATIVE and has_path and _may_match_twice(command[2]):
            raise CommandError("servers differ on paths that may match a value twice")

    def deletes_key(self, remaining: bytes | None) -> bool:
        """Whether the key goes when JSON.DEL leaves this text; raises `CommandError` if unknown."""
        is_empty = remaining in (b"{}", b"[]")
        if is_empty and self is JsonDialect.UNKNOWN:
            raise CommandError("only some servers delete a document that becomes empty")
        return is_empty and self is JsonDialect.REDIS_8


def _targets(command: Command) -> list[tuple[bytes, bytes]]:
    return list(zip(command[1::3], command[2::3], strict=False))


def _may_match_twice(text: bytes) -> bool:
    steps = unpack_path(parse_path(text)).steps
    for _, *selectors in steps:
        distinct = {
            one[1] for one in selectors if one[0] == NAME or (one[0] == INDEX and one[1] >= 0)
        }
        if len(selectors) > max(1, len(distinct)):
            return True
    return len([step for step in steps if step[0]]) > 1


def _may_overlap(targets: list[tuple[bytes, bytes]]) -> bool:
    keys = {key for key, path in targets if path not in _ROOTS}
    places = sorted([key, *_fixed_steps(path)] for key, path in targets if key in keys)
    return any(later[: len(one)] == one for one, later in pairwise(places))


def _fixed_steps(text: bytes) -> list[Any]:
    """Return the names and indexes that lead to everything that a path reads."""
    path = unpack_path(parse_path(text))
    selectors = [step[1] for step in path.steps] if path.is_static else []
    return list(takewhile(lambda one: one[0] == NAME or one[1] >= 0, selectors))
