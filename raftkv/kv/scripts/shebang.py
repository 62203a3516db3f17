"""What a script says about itself in its first line: `#!lua flags=no-writes name=...`.

Pure. Used by `scripting`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.errors import CommandError

# What clients and scripts take for the version of the server. It is that of the Redis whose
# commands, replies and error texts are reproduced.
REDIS_VERSION: Final = "7.0.15"

_MARK: Final = b"#!"
_ENGINE: Final = b"lua"
# Those of Redis. But for the first two, each allows something that is allowed here anyway.
_FLAGS: Final = frozenset(
    (b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")
)


class Shebang(NamedTuple):
    """The first line of a script, and the rest.

    Attributes:
        code: The script, with an empty line in the place of it.
        flags: What it declares; None without such a line.
    """

    code: bytes
    flags: frozenset[bytes] | None = None


def read_shebang(text: bytes) -> Shebang:
    """Separate a script from what it says about itself, if it does.

    Raises:
        CommandError: It is for something else than Lua, or says what nobody knows.
    """
    if not text.startswith(_MARK):
        return Shebang(text)
    line, end, code = text.partition(b"\n")
    engine, *options = line[len(_MARK) :].split()
    if engine != _ENGINE:
        raise CommandError(f"ERR Unexpected engine in script shebang: {_shown(line)}")
    flags: set[bytes] = set()
    for option in options:
        name, _, value = option.partition(b"=")
        if name != b"flags":
            raise CommandError(f"ERR Unknown lua shebang option: {_shown(option)}")
        flags.update(filter(None, value.split(b",")))
    for flag in flags - _FLAGS:
        raise CommandError(f"ERR Unexpected flag in script shebang: {_shown(flag)}")
    return Shebang(end + code, frozenset(flags))


def _shown(word: bytes) -> str:
    return word.decode("utf-8", "replace")
