"""Requests as people are shown them: what is inside, cut, and without passwords.

Pure. Callers: `slow_log`, `monitors`.
"""

from __future__ import annotations

from typing import Final

_HIDDEN: Final = b"(redacted)"
# ACL SETUSER name ...
_RULES_AT: Final = 3
# In the names of Redis' settings that are secret, such as `requirepass`.
_SECRETS: Final = (b"pass", b"auth")
# KV ONCE session number lowest command ...
_ONCE_WORDS: Final = 5
# Limits of the slow log of Redis.
_WORDS_MAX: Final = 32
_WORD_BYTES_MAX: Final = 128


def inside(words: list[bytes]) -> list[bytes]:
    """Return the write that a request wraps, or the request itself."""
    if len(words) > _ONCE_WORDS and words[0].upper() == b"KV" and words[1].upper() == b"ONCE":
        return words[_ONCE_WORDS:]
    return words


def without_secrets(words: list[bytes]) -> list[bytes]:
    """Return a request with a mark in the place of each password."""
    name = words[0].upper()
    if name == b"AUTH":
        return [words[0], *[_HIDDEN] * (len(words) - 1)]
    if name == b"ACL" and len(words) > _RULES_AT and words[1].upper() == b"SETUSER":
        return [*words[:_RULES_AT], *[_HIDDEN] * (len(words) - _RULES_AT)]
    if name == b"CONFIG":
        # There is no such setting, but who writes it believes so.
        return [
            _HIDDEN if place and any(one in words[place - 1].lower() for one in _SECRETS) else word
            for place, word in enumerate(words)
        ]
    if name == b"HELLO":
        shown = list(words)
        for position, word in enumerate(words):
            if word.upper() == b"AUTH":
                for secret in range(position + 1, min(position + 3, len(words))):
                    shown[secret] = _HIDDEN
                break
        return shown
    return words


def cut(words: list[bytes], size_max: int = _WORD_BYTES_MAX) -> list[bytes]:
    """Return a request with long words cut, and with the number of bytes that are missing."""
    return [
        word
        if len(word) <= size_max
        else b"%b... (%d more bytes)" % (word[:size_max], len(word) - size_max)
        for word in words
    ]


def summary(requests: list[list[bytes]]) -> list[bytes]:
    """Return the first of requests, cut as in the slow log of Redis, and how many follow it."""
    words = inside(requests[0])
    shown = cut(
        without_secrets(words[: _WORDS_MAX if len(words) <= _WORDS_MAX else _WORDS_MAX - 1])
    )
    if len(words) > _WORDS_MAX:
        shown.append(b"... (%d more arguments)" % (len(words) - _WORDS_MAX + 1))
    if len(requests) > 1:
        shown.append(b"... (%d more requests of the same batch)" % (len(requests) - 1))
    return shown
