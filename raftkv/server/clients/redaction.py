"""Redacts passwords and truncates requests for the audit log, SLOWLOG and MONITOR."""

from __future__ import annotations

from typing import Final

from raftkv.kv.acl.requests import MALFORMED, requests_in
from raftkv.kv.acl.selectors import RuleError
from raftkv.kv.acl.users import User, shown_rule
from raftkv.kv.catalog.key_specs import name_of

HIDDEN: Final = b"(redacted)"
_WITH_SECRETS: Final = (b"AUTH", b"HELLO", b"ACL|SETUSER", b"CONFIG|SET", MALFORMED)
# ACL SETUSER name ...
_RULES_AT: Final = 3
# Substrings that identify Redis' secret settings, such as `requirepass`.
_SECRETS: Final = (b"pass", b"auth")
# KV ONCE session number lowest command ...
_ONCE_ARGUMENTS: Final = 5
# The limits of Redis' SLOWLOG.
_ARGUMENTS_MAX: Final = 32
_ARGUMENT_BYTES_MAX: Final = 128


def inside(words: list[bytes]) -> list[bytes]:
    """Return the write wrapped in a KV ONCE request, or any other request unchanged."""
    if len(words) > _ONCE_ARGUMENTS and words[0].upper() == b"KV" and words[1].upper() == b"ONCE":
        return words[_ONCE_ARGUMENTS:]
    return words


def without_secrets(words: list[bytes]) -> list[bytes]:
    """Redact every argument that may be part of a password.

    A password with a space, typed without quotes, spans several arguments.
    """
    name = name_of(words)
    if name == b"AUTH":
        return _hidden_from(1, words)
    if name == b"ACL|SETUSER":
        return _hidden_from(_RULES_AT, words)
    if name.startswith(b"CONFIG|"):
        return _config_without_secrets(words)
    if name == b"HELLO":
        return _hello_without_secrets(words)
    if name.startswith(b"KV|") and any(
        inner in _WITH_SECRETS for inner, _ in requests_in(name, words)
    ):
        return _hidden_from(2, words)
    return words


def _hidden_from(start: int, words: list[bytes]) -> list[bytes]:
    return [*words[:start], *[HIDDEN] * (len(words) - start)]


def _config_without_secrets(words: list[bytes]) -> list[bytes]:
    """Redact Redis' secret settings; raftkv has none, but a user may still try to set one."""
    for place, word in enumerate(words):
        if any(one in word.lower() for one in _SECRETS):
            is_only_a_name = word.replace(b"-", b"").isalpha()
            return _hidden_from(place + 1 if is_only_a_name else place, words)
    return words


def _hello_without_secrets(words: list[bytes]) -> list[bytes]:
    """Redact all but the protocol version, the option names and the client name."""
    return [
        word
        if place == 0
        or (place == 1 and word.isdigit())
        or word.upper() in (b"AUTH", b"SETNAME")
        or (words[place - 1].upper() == b"SETNAME" and words[place - 2].upper() != b"AUTH")
        else HIDDEN
        for place, word in enumerate(words)
    ]


def rules_without_secrets(words: list[bytes]) -> list[bytes]:
    """Return an ACL SETUSER request, redacted from the first possible password on.

    In an accepted request, passwords have already been replaced by hashes. A plain password occurs
    only in a rejected request, where the arguments after it may be part of it.
    """
    shown = words[: _RULES_AT - 1]
    for place, word in enumerate(words[_RULES_AT - 1 :], start=_RULES_AT - 1):
        text = shown_rule(word).encode("utf-8", "surrogateescape")
        if text != word and not word.startswith((b"$", b"!$")):
            return [*shown, text, *[HIDDEN] * (len(words) - place - 1)]
        if place >= _RULES_AT and not _looks_like_a_rule(word):
            return [*shown, *[HIDDEN] * (len(words) - place)]
        shown.append(text)
    return shown


def _looks_like_a_rule(word: bytes) -> bool:
    word = word.strip(b"()")
    if word.startswith((b"+", b"-", b"~", b"%", b"&", b"$", b"!$")):
        return True
    try:
        User(0).with_rule(word, checks_names=False)
    except RuleError:
        return False
    return True


def cut(words: list[bytes], size_max: int = _ARGUMENT_BYTES_MAX) -> list[bytes]:
    """Truncate long arguments, appending the number of omitted bytes."""
    return [
        word
        if len(word) <= size_max
        else b"%b... (%d more bytes)" % (word[:size_max], len(word) - size_max)
        for word in words
    ]


def summary(requests: list[list[bytes]]) -> list[bytes]:
    """Return the first request, truncated as in Redis' SLOWLOG, and a count of the others."""
    words = inside(requests[0])
    shown = cut(
        without_secrets(words)[
            : _ARGUMENTS_MAX if len(words) <= _ARGUMENTS_MAX else _ARGUMENTS_MAX - 1
        ]
    )
    if len(words) > _ARGUMENTS_MAX:
        shown.append(b"... (%d more arguments)" % (len(words) - _ARGUMENTS_MAX + 1))
    if len(requests) > 1:
        shown.append(b"... (%d more requests of the same batch)" % (len(requests) - 1))
    return shown
