"""Redacts passwords and truncates requests for the audit log, SLOWLOG and MONITOR."""

from __future__ import annotations

from typing import Final

from raftkv.kv.acl.requests import MALFORMED, requests_in
from raftkv.kv.acl.selectors import RuleError
from raftkv.kv.acl.users import User, shown_rule
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.remote_commands import ON_ARGS, is_remote_command
from raftkv.server.clients.multi import TransactionRequest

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


def inside(args: list[bytes]) -> list[bytes]:
    """Return the write wrapped in a KV ONCE request, or any other request unchanged."""
    if len(args) > _ONCE_ARGUMENTS and args[0].upper() == b"KV" and args[1].upper() == b"ONCE":
        return args[_ONCE_ARGUMENTS:]
    return args


def without_secrets(args: list[bytes]) -> list[bytes]:
    """Redact every argument that may be part of a password.

    A password with a space, typed without quotes, spans several arguments.
    """
    if isinstance(args, TransactionRequest) and args.is_plain:
        return args
    name = name_of(args)
    if name == b"AUTH":
        return _hidden_from(1, args)
    if name == b"ACL|SETUSER":
        return _hidden_from(_RULES_AT, args)
    if name.startswith(b"CONFIG|"):
        return _config_without_secrets(args)
    if name == b"RAFT|ON" and not is_remote_command(args[ON_ARGS:]):
        return _hidden_from(2, args)
    if name == b"HELLO":
        return _hello_without_secrets(args)
    if name.startswith(b"KV|") and any(
        inner in _WITH_SECRETS for inner, _ in requests_in(name, args)
    ):
        return _hidden_from(2, args)
    return args


def _hidden_from(start: int, args: list[bytes]) -> list[bytes]:
    return [*args[:start], *[HIDDEN] * (len(args) - start)]


def _config_without_secrets(args: list[bytes]) -> list[bytes]:
    """Redact the values of Redis' password settings, which raftkv lacks but a user may send."""
    for position, arg in enumerate(args):
        if any(one in arg.lower() for one in _SECRETS):
            is_only_a_name = arg.replace(b"-", b"").isalpha()
            return _hidden_from(position + 1 if is_only_a_name else position, args)
    return args


def _hello_without_secrets(args: list[bytes]) -> list[bytes]:
    """Redact a HELLO request, except for the protocol version, option names and client name."""
    return [
        arg
        if position == 0
        or (position == 1 and arg.isdigit())
        or arg.upper() in (b"AUTH", b"SETNAME")
        or (args[position - 1].upper() == b"SETNAME" and args[position - 2].upper() != b"AUTH")
        else HIDDEN
        for position, arg in enumerate(args)
    ]


def rules_without_secrets(args: list[bytes]) -> list[bytes]:
    """Return an ACL SETUSER request, redacted from the first possible password on.

    In an accepted request, passwords have already been replaced by hashes. A plain password occurs
    only in a rejected request, where the arguments after it may be part of it.
    """
    shown = args[: _RULES_AT - 1]
    for position, arg in enumerate(args[_RULES_AT - 1 :], start=_RULES_AT - 1):
        text = shown_rule(arg).encode("utf-8", "surrogateescape")
        if text != arg and not arg.startswith((b"$", b"!$")):
            return [*shown, text, *[HIDDEN] * (len(args) - position - 1)]
        if position >= _RULES_AT and not _looks_like_a_rule(arg):
            return [*shown, *[HIDDEN] * (len(args) - position)]
        shown.append(text)
    return shown


def _looks_like_a_rule(arg: bytes) -> bool:
    arg = arg.strip(b"()")
    if arg.startswith((b"+", b"-", b"~", b"%", b"&", b"$", b"!$")):
        return True
    try:
        User(0).with_rule(arg, checks_names=False)
    except RuleError:
        return False
    return True


def cut(args: list[bytes], size_max: int = _ARGUMENT_BYTES_MAX) -> list[bytes]:
    """Truncate long arguments, appending the number of omitted bytes."""
    return [
        arg
        if len(arg) <= size_max
        else b"%b... (%d more bytes)" % (arg[:size_max], len(arg) - size_max)
        for arg in args
    ]


def summary(args: list[bytes], others: int) -> list[bytes]:
    """Truncate a redacted request for SLOWLOG, and add the number of `others` in its batch."""
    shown = cut(args if len(args) <= _ARGUMENTS_MAX else args[: _ARGUMENTS_MAX - 1])
    if len(args) > _ARGUMENTS_MAX:
        shown.append(b"... (%d more arguments)" % (len(args) - _ARGUMENTS_MAX + 1))
    if others:
        shown.append(b"... (%d more requests of the same batch)" % others)
    return shown
