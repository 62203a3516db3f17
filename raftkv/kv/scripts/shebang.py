"""Parses the optional first line of a script: `#!lua flags=no-writes,...`."""

from __future__ import annotations

import shlex
from typing import Final, NamedTuple

from raftkv.errors import CommandError

# The server version that clients and scripts see. It names the Redis release whose commands and
# replies are reproduced; docs/reference/redis-differences.md lists the differences.
REDIS_VERSION: Final = "7.4.0"

_MARK: Final = b"#!"
_ENGINE: Final = b"lua"
# Limit: length of a first line with quotes, which is slow to split.
_QUOTED_BYTES_MAX: Final = 4096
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
    words = split_shebang(line)
    if words is None:
        raise CommandError("ERR Invalid engine in script shebang")
    engine, *options = words
    if engine != _ENGINE:
        raise CommandError(f"ERR Unexpected engine in script shebang: #!{_shown(engine)}")
    flags: set[bytes] = set()
    for option in options:
        name, _, value = option.partition(b"=")
        if name != b"flags":
            raise CommandError(f"ERR Unknown lua shebang option: {_shown(option)}")
        flags.update(filter(None, value.split(b",")))
    for flag in flags - _FLAGS:
        raise CommandError(f"ERR Unexpected flag in script shebang: {_shown(flag)}")
    return Shebang(end + code, frozenset(flags))


def split_shebang(line: bytes) -> list[bytes] | None:
    """Return the engine and the options of a first line, without quotes; None if it is invalid."""
    line = line.removeprefix(_MARK)
    if b'"' not in line and b"'" not in line:
        return line.split() or [b""]
    if len(line) > _QUOTED_BYTES_MAX:
        return None
    try:
        return [word.encode("latin-1") for word in shlex.split(line.decode("latin-1"))]
    except ValueError:
        return None


def _shown(word: bytes) -> str:
    return word.decode("utf-8", "replace")
