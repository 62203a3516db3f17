"""Keeps crowds of nearly equal strings out of Lua, for scripts that only pass them on.

Lua 5.1 hashes the length of a string and 32 of its bytes, and compares a new string with all others
of the same hash. The jobs of a queue often differ only in an id, so a backlog takes quadratic time.

A script that cannot look at the contents of a string gets a `StandIn` for most strings of a crowd.
Lua sees it as userdata with a length, and every other operation on it raises an error.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final

# So many strings with one hash enter Lua from one list.
CROWD: Final = 2000
_HASHED_BYTES: Final = 32
_SOURCE_BYTES_MAX: Final = 16 * 1024

_TOKEN: Final = re.compile(
    rb"""(?P<comment> --\[(=*)\[.*?\]\2\] | --[^\r\n]* )
    | (?P<text> \[(=*)\[.*?\]\4\] | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*' )
    | \w+ | [<>=~]= | \.\. | \S""",
    re.DOTALL | re.VERBOSE,
)
# Whatever could tell a stand-in from its string, in tokens that single spaces separate.
_LOOKS: Final = re.compile(
    rb"""[ ](?:
        \.\. | :
        # The globals, apart from those that only count, iterate or call commands.
        | _G | assert | bit | cjson | cmsgpack | collectgarbage | coroutine | error | gcinfo
        | getmetatable | load | loadstring | os | (?<!\.[ ])pcall | rawequal | rawget | rawset
        | setmetatable | string | struct | tonumber | tostring | type | xpcall
        | (?:redis|server) (?![ ]\.[ ]p?call[ ]) | table (?![ ]\.[ ]insert[ ])
        # A key of a table, and a field of a reply.
        | (?:\]|\.[ ]\w+) (?:[ ],[ ]\w+)* [ ]= | err | ok | big_number | verbatim_string
        | [<>] | [<>=~]=
    )[ ]""",
    re.VERBOSE,
)
# With such an operand, a comparison cannot depend on the contents of a string.
_HARMLESS_COMPARISON: Final = re.compile(
    rb" (?:\d\w*|nil|false|# \w+) (?:[<>=~]=|[<>])(?= )"
    rb"| (?:[<>=~]=|[<>])(?= (?:\d\w*|nil|false|#) )"
)


def only_passes_on(source: bytes) -> bool:
    """Whether a script, which has compiled, certainly ignores the contents of its strings."""
    if not 0 < len(source) <= _SOURCE_BYTES_MAX:
        return False
    tokens = [
        b"''" if one["text"] else one[0] for one in _TOKEN.finditer(source) if not one["comment"]
    ]
    return not _LOOKS.search(_HARMLESS_COMPARISON.sub(b"", b" %b " % b" ".join(tokens)))


class StandIn:
    """What a script has in place of a string."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __call__(self, *_arguments: Any) -> int:
        """Return the length. It must not raise, because lupa would allocate; see `interpreter`."""
        return len(self.text)


class StandIns:
    """The stand-ins of one interpreter.

    Attributes:
        by_text: All that it has been given.
        held_bytes: The total length of their strings.
    """

    def __init__(self) -> None:
        self.by_text: dict[bytes, StandIn] = {}
        self.held_bytes = 0

    def replace(self, values: Iterable[Any], added: list[StandIn]) -> Iterator[Any]:
        """Yield the values, with stand-ins for the strings beyond a crowd; collect the new ones."""
        counts: Counter[tuple[int, bytes]] = Counter()
        for value in values:
            if type(value) is bytes and len(value) >= _HASHED_BYTES:
                step = len(value) // _HASHED_BYTES + 1
                hashed = len(value), value[: step - 2 : -step]
                counts[hashed] += 1
                if counts[hashed] > CROWD:
                    if value not in self.by_text:
                        added.append(self.by_text.setdefault(value, StandIn(value)))
                        self.held_bytes += len(value)
                    yield self.by_text[value]
                    continue
            yield value
