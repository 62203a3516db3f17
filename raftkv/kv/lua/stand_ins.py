"""Keeps crowds of nearly equal strings out of Lua, for scripts that only pass them on.

Lua 5.1 hashes the length of a string and 32 of its bytes, and compares a new string with all others
of the same hash. The jobs of a queue often differ only in an id, so a backlog takes quadratic time.

So a script gets a `StandIn` for most strings of a crowd. Lua sees it as userdata with a length.
Most other operations on it raise an error, and the script then runs again with real strings. Its
text must show only that it catches no error, and uses nothing that accepts userdata silently.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from raftkv.kv.scripts.eval import UndoneError

# So many strings with one hash enter Lua from one list.
CROWD: Final = 2000
_HASHED_BYTES: Final = 32
_SOURCE_BYTES_MAX: Final = 16 * 1024

_TOKEN: Final = re.compile(
    rb"""(?P<comment> --\[(=*)\[.*?\]\2\] | --[^\r\n]* )
    | (?P<text> \[(=*)\[.*?\]\4\] | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*' )
    | \w+ | [<>=~]= | \.\.\.? | \S""",
    re.DOTALL | re.VERBOSE,
)
# The next patterns match tokens that single spaces separate.
_HARMLESS: Final = re.compile(
    rb"""[ ](?:redis|server) [ ]\.[ ]p?call (?=[ ])
    # An equality whose one operand cannot be a long string.
    | [ ][=~]= (?=[ ](?:\d\w*|nil|true|false|''|\#[ ]\w+) [ ](?![-+*/%^.:({\[']))
    | (?<![-+*/%^.\#]) [ ](?:\d\w*|nil|true|false|\#[ ]\w+) [ ][=~]= (?=[ ])
    # Appending to a list.
    | (?<![,.]) [ ]\w+ [ ]\[[ ]\#[ ]\w+[ ]\+[ ]1[ ]\][ ]= (?=[ ])""",
    re.VERBOSE,
)
# Whatever could tell a stand-in from its string without ending the script.
_LOOKS: Final = re.compile(
    rb"""[ ](?:
        _G | bit | cjson | cmsgpack | collectgarbage | coroutine | gcinfo | getmetatable | load
        | loadstring | os | pcall | rawequal | rawget | rawset | redis | server | setmetatable
        | struct | tostring | type | xpcall
        # A key of a table, and a field of a reply.
        | (?:\]|\.[ ]\w+) (?:[ ],[ ]\w+)* [ ]= | err | ok | big_number | verbatim_string
        # Lua compares userdata by identity, and a long name may be a key in a table's constructor.
        | [=~]= | \w{32,}
    )[ ]""",
    re.VERBOSE,
)
# `tonumber` might accept such a string, but returns nil for a stand-in.
_NUMBER: Final = re.compile(rb"\s*+[+-]?(?:inf|nan|[\da-fpx.+-]++\s*+(?:\0|\Z))", re.IGNORECASE)


class RepeatError(UndoneError):
    """A stand-in may have changed what a script did, so it must run again without any."""


def may_get_stand_ins(source: bytes) -> bool:
    """Whether a script, which has compiled, would fail if it looked at a stand-in."""
    if not 0 < len(source) <= _SOURCE_BYTES_MAX:
        return False
    tokens = [_simplified(one) for one in _TOKEN.finditer(source) if not one["comment"]]
    return not _LOOKS.search(_HARMLESS.sub(b" _", b" %b " % b" ".join(tokens)))


def _simplified(token: re.Match[bytes]) -> bytes:
    if not token["text"]:
        return token[0]
    return b"''" if len(token[0]) < _HASHED_BYTES else b"'long'"


class StandIn:
    """What a script has in place of a string."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __call__(self, *_arguments: Any) -> int:
        """Return the length. It must not raise, because lupa would allocate; see `interpreter`."""
        return len(self.text)


class StandIns:
    """The stand-ins of one interpreter, which is closed after the first script that gets any.

    Attributes:
        by_text: All that it has been given.
        held_bytes: The total length of their strings.
    """

    def __init__(self) -> None:
        self.by_text: dict[bytes, StandIn] = {}
        self.held_bytes = 0
        self._source = b""
        self._are_possible: bool | None = None

    def begin(self, source: bytes) -> None:
        """Note the script that runs next; an empty `source` gets no stand-in."""
        self._source, self._are_possible = source, None

    def are_possible(self) -> bool:
        """Whether the running script may get stand-ins."""
        are_possible = self._are_possible
        if are_possible is None:
            are_possible = self._are_possible = may_get_stand_ins(self._source)
        return are_possible

    def replace(self, values: Iterable[Any], added: list[StandIn]) -> Iterator[Any]:
        """Yield the values, with stand-ins for the strings beyond a crowd; collect the new ones."""
        counts: dict[tuple[int, bytes], int] = {}
        for value in values:
            if type(value) is not bytes or len(value) < _HASHED_BYTES:
                yield value
            elif self.by_text and value in self.by_text:
                yield self.by_text[value]
            else:
                step = len(value) // _HASHED_BYTES + 1
                hashed = len(value), value[: step - 2 : -step]
                count = counts[hashed] = counts.get(hashed, 0) + 1
                if count > CROWD and not _NUMBER.match(value):
                    added.append(self.by_text.setdefault(value, StandIn(value)))
                    self.held_bytes += len(value)
                    yield added[-1]
                    continue
                yield value
