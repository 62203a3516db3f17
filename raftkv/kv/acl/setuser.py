"""Prepares the rules of ACL SETUSER for the log: validates them and hashes their passwords.

This needs the user's current passwords, because a password that is added twice is stored once, and
one that is removed must exist. It runs on the client's node. Hashing is slow, so rules with a
password belong on a worker thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from raftkv.kv.acl.passwords import derive, is_redis_hash, redis_hash, salt_of
from raftkv.kv.acl.selectors import RuleError
from raftkv.kv.acl.users import (
    NO_SUCH_PASSWORD,
    User,
    UserDraft,
    joined_selectors,
    wrong_rule,
)

_SIGNS: Final = (b">", b"<", b"#", b"!")
_WRONG_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
    "characters"
)


def has_password(rules: Iterable[bytes]) -> bool:
    """Whether any rule contains a password or Redis' SHA-256 hash of one."""
    return any(rule.startswith(_SIGNS) and not rule.startswith(b"!$") for rule in rules)


def prepared(user: User, rules: Iterable[bytes], salt: bytes) -> list[bytes]:
    """Validate ACL SETUSER rules, and return them with their passwords hashed for the log.

    Args:
        user: The user's current state; a new user if there is none.
        rules: The rules as the client sent them.
        salt: Used if the user has no password yet.

    Raises:
        CommandError: Redis' error for the first invalid rule.
    """
    found: list[bytes] = []
    draft = UserDraft(user)
    for rule in joined_selectors(rules):
        try:
            ready = _without_password(draft, rule, salt) if has_password((rule,)) else rule
            draft.add(ready, checks_names=True)
        except RuleError as error:
            raise wrong_rule(rule, error) from None
        found.append(ready)
    return found


def _without_password(user: UserDraft, rule: bytes, salt: bytes) -> bytes:
    """Return the rule with its password replaced by a password record.

    Raises:
        RuleError: The hash is malformed, or the password to remove does not exist.
    """
    sign, text = rule[:1], rule[1:]
    if sign in (b"#", b"!") and not is_redis_hash(text):
        raise RuleError(_WRONG_HASH)
    known = find_password(user, text if sign in (b"#", b"!") else redis_hash(text))
    if sign in (b"<", b"!"):
        if known is None:
            raise RuleError(NO_SUCH_PASSWORD)
        return b"!$" + known
    if known is None:
        salt = salt_of(next(iter(user.passwords))) if user.passwords else salt
        known = derive(text if sign == b"#" else redis_hash(text), salt)
    return b"$" + known


def find_password(user: User | UserDraft, hashed: bytes) -> bytes | None:
    """Return the user's password record that matches the SHA-256 hash `hashed`, or None."""
    for salt in dict.fromkeys(map(salt_of, user.passwords)):
        record = derive(hashed, salt)
        if record in user.passwords:
            return record
    return None
