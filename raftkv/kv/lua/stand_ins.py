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
    )[ ]""",
    re.VERBOSE,
)
# Whatever could yield a long string that the host has not passed.
_BUILDS: Final = re.compile(rb" (?:\.\.|:|string|concat|'long') |\w{%d}" % _HASHED_BYTES)
# `tonumber` might accept such a string, but returns nil for a stand-in.
_NUMBER: Final = re.compile(rb"\s*+[+-]?(?:inf|nan|[\da-fpx.+-]++\s*+(?:\0|\Z))", re.IGNORECASE)

# What a script does with its strings.
LOOKS: Final = 0
PASSES_ON: Final = 1
EQUATES: Final = 2


class RepeatError(UndoneError):
    """A stand-in may have changed what a script did, so it must run again without any."""


def use_of(source: bytes) -> int:
    """Return `LOOKS`, `PASSES_ON` or `EQUATES` for a script that has compiled."""
    if not 0 < len(source) <= _SOURCE_BYTES_MAX:
        return LOOKS
    tokens = [_simplified(one) for one in _TOKEN.finditer(source) if not one["comment"]]
    rest = _HARMLESS.sub(b" _", b" %b " % b" ".join(tokens))
    if _LOOKS.search(rest):
        return LOOKS
    if b" == " not in rest and b" ~= " not in rest:
        return PASSES_ON
    return LOOKS if _BUILDS.search(rest) else EQUATES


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

    Lua compares userdata by identity. So for a script that tests equality, no text may be both a
    stand-in and a string.

    Attributes:
        by_text: All that it has been given.
        held_bytes: The total length of their strings.
        longest_bytes: The length of the longest reply that has entered Lua without `replace`.
    """

    def __init__(self) -> None:
        self.by_text: dict[bytes, StandIn] = {}
        self.held_bytes = self.longest_bytes = 0
        self._source = b""
        self._args: tuple[bytes, ...] = ()
        self._use: int | None = None
        # Hashes of the strings that `replace` has let through.
        self._entered: set[int] = set()

    def begin(self, source: bytes, args: tuple[bytes, ...]) -> None:
        """Note the script that runs next, and its arguments; an empty `source` gets no stand-in."""
        self._source, self._args, self._use, self.longest_bytes = source, args, None, 0
        if self._entered:
            self._entered = set()

    def are_possible(self) -> bool:
        """Whether the running script may get stand-ins."""
        use = self._use
        if use is None:
            use = self._use = use_of(self._source)
            if use == EQUATES:
                self._entered.update(map(hash, self._args))
        return use != LOOKS

    def may_have_misled(self) -> bool:
        """Whether the script may have compared a stand-in with its own string."""
        if self._use != EQUATES or not self.by_text:
            return False
        return self.longest_bytes >= min(map(len, self.by_text))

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
                if count > CROWD and hash(value) not in self._entered and not _NUMBER.match(value):
                    added.append(self.by_text.setdefault(value, StandIn(value)))
                    self.held_bytes += len(value)
                    yield added[-1]
                    continue
                if self._use == EQUATES:
                    self._entered.add(hash(value))
                yield value
