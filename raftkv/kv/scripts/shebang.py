"""Parses the optional first line of a script: `#!lua flags=no-writes,...`."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.errors import CommandError

# The server version that clients and scripts see. It names the Redis release whose commands,
# replies and error texts are reproduced.
REDIS_VERSION: Final = "7.0.15"

_MARK: Final = b"#!"
_ENGINE: Final = b"lua"
# Redis' script flags. Only the first two have an effect; the others allow what is allowed anyway.
_FLAGS: Final = frozenset(
    (b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")
)


class Shebang(NamedTuple):
    """A script, split into its code and its flags.

    Attributes:
        code: The script, with the shebang replaced by an empty line.
        flags: The declared flags; None if there is no shebang.
    """

    code: bytes
    flags: frozenset[bytes] | None = None


def read_shebang(text: bytes) -> Shebang:
    """Split off a script's shebang line, if it has one.

    Raises:
        CommandError: The engine is not Lua, or an option or flag is unknown.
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
