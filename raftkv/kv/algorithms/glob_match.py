"""Redis-style glob matching without exponential running time.

Supports `*`, `?`, `[a-c]`, `[^a-c]` and `\\x` like stringmatchlen() of Redis 7, including its
handling of unterminated patterns. A pattern is compiled to a regular expression in which each star
is an atomic group, so matching never backtracks past a star. It takes at most key length times
pattern length steps.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import Final

from raftkv.errors import CommandError

# Limit: longer patterns are costly and have no practical use.
PATTERN_BYTES_MAX: Final = 1024

Matcher = Callable[[bytes], object]


@functools.lru_cache(maxsize=64)
def compile_pattern(pattern: bytes) -> Matcher:
    """Return a predicate for the keys that match the whole pattern.

    Raises:
        CommandError: The pattern is longer than `PATTERN_BYTES_MAX`.
    """
    check_pattern(pattern)
    if pattern == b"*":
        return _matches_all
    if pattern and not pattern.strip(b"*"):
        # In Redis, a pattern of several stars does not match the empty key.
        return bool
    segments = _segments(pattern)
    if len(segments) == 1:
        return re.compile(segments[0], re.DOTALL).fullmatch
    # The leftmost match of a segment between two stars is as good as any other.
    middle = b"".join(b"(?>.*?" + segment + b")" for segment in segments[1:-1])
    expression = segments[0] + middle + b".*" + segments[-1]
    fullmatch = re.compile(expression, re.DOTALL).fullmatch
    if not any(segments[1:]):
        return fullmatch

    def matches(key: bytes) -> object:
        # This may take seconds. The stall timer needs a frame, and a compiled caller has none.
        return fullmatch(key)

    return matches


def check_pattern(pattern: bytes) -> None:
    """Raise `CommandError` if `compile_pattern` would."""
    if len(pattern) > PATTERN_BYTES_MAX:
        raise CommandError(f"ERR pattern exceeds {PATTERN_BYTES_MAX} bytes")


def _matches_all(_key: bytes) -> bool:
    return True


def _segments(pattern: bytes) -> list[bytes]:
    """Translate each segment between `*` wildcards into a regular expression.

    Consecutive wildcards are treated as one.
    """
    segments = [b""]
    position = 0
    while position < len(pattern):
        byte = pattern[position : position + 1]
        position += 1
        if byte == b"*":
            if segments[-1] or len(segments) == 1:
                segments.append(b"")
        elif byte == b"?":
            segments[-1] += b"."
        elif byte == b"[":
            expression, position = _character_class(pattern, position)
            segments[-1] += expression
        else:
            if byte == b"\\" and position < len(pattern):
                byte = pattern[position : position + 1]
                position += 1
            segments[-1] += re.escape(byte)
    return segments


def _character_class(pattern: bytes, position: int) -> tuple[bytes, int]:
    """Translate the character class whose `[` is just before `position`.

    Returns:
        The expression and the position after the class. An unclosed class ends with the pattern.
    """
    negated = pattern[position : position + 1] == b"^"
    position += negated
    members: set[tuple[int, int]] = set()
    size = len(pattern)
    while position < size and pattern[position] != ord("]"):
        if pattern[position] == ord("\\") and position + 1 < size:
            members.add((pattern[position + 1], pattern[position + 1]))
            position += 2
        elif position + 2 < size and pattern[position + 1] == ord("-"):
            first, last = sorted((pattern[position], pattern[position + 2]))
            members.add((first, last))
            position += 3
        else:
            members.add((pattern[position], pattern[position]))
            position += 1
    if not members:
        return (b"." if negated else b"(?!)"), position + 1
    body = b"".join(rb"\x%02x-\x%02x" % span for span in sorted(members))
    return b"[" + (b"^" if negated else b"") + body + b"]", position + 1
