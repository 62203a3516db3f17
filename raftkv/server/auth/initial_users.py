"""Reads `security.users_file`, which has the format of Redis' ACL file."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.passwords import SALT_BYTES
from raftkv.kv.acl.selectors import RuleError
from raftkv.kv.acl.setuser import prepared
from raftkv.kv.acl.users import DEFAULT, User, joined_selectors, shown_rule, wrong_rule
from raftkv.system.secret_files import is_comment, read_node_file
from raftkv.system.text_files import why_wide

_PERMISSIONS: Final = (b"+", b"-", b"~", b"%", b"&", b"(", b"db=")


def read_users_file(path: str) -> dict[bytes, list[bytes]]:
    """Return each user's rules as the log holds them. Hashing takes 60 ms for each password.

    Raises:
        ConfigError: The file cannot be read, or a line is invalid. The line is not quoted, because
            it may hold a password.
    """
    file = read_node_file("security.users_file", path)
    users: dict[bytes, list[bytes]] = {}
    for number, line in enumerate(file.text.splitlines(), start=1):
        words = line.split()
        if not words or is_comment(line):
            continue
        if words[0] != b"user" or len(words) < 2 or b"\0" in line:
            raise file.error(why_wide(file.text) or f"line {number}: expected `user NAME RULE...`")
        if words[1] == DEFAULT:
            raise file.error(f"line {number}: `default` is set by security.password_file")
        if words[1] in users:
            raise file.error(f"line {number}: this user is listed twice")
        try:
            users[words[1]] = prepared(User(0), words[2:], secrets.token_bytes(SALT_BYTES))
        except CommandError:
            raise file.error(f"line {number}: {_why_refused(words[2:])}") from None
    return users


def _why_refused(words: Sequence[bytes]) -> str:
    """Name the first invalid rule by its number; quote it unless it may be part of a password."""
    try:
        rules = list(joined_selectors(words))
    except CommandError:
        return "Unmatched parenthesis in a selector"
    for number, rule in enumerate(rules, start=1):
        try:
            prepared(User(0), rules[:number], bytes(SALT_BYTES))
        except CommandError as error:
            # A password with a space in it continues in the next word.
            may_be_secret = number > 1 and rules[number - 2].startswith((b">", b"<"))
            is_shown = rule.startswith(_PERMISSIONS) and not may_be_secret
            text = shown_rule(rule).encode(errors="replace").decode()
            reason = error.message.removeprefix(wrong_rule(rule, RuleError("")).message)
            return f"rule {number}, `{text}`: {reason}" if is_shown else f"rule {number}: {reason}"
    return "ACL SETUSER would refuse these rules"
