"""What ACL SETUSER is given, made ready for the log: checked, and without a password in it.

A password that is added twice is kept once, and one that is removed has to be there; so those of
the user are looked at. Slow where there is a password: for a thread of its own, if so.

Pure. Caller: the server, on the node of the client.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from raftkv.kv.acl.passwords import derive, is_redis_hash, redis_hash, salt_of
from raftkv.kv.acl.selectors import RuleError
from raftkv.kv.acl.users import (
    NO_SUCH_PASSWORD,
    User,
    joined_selectors,
    wrong_rule,
)

_SIGNS: Final = (b">", b"<", b"#", b"!")
_WRONG_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
    "characters"
)


def has_password(rules: Iterable[bytes]) -> bool:
    """Whether one of the rules has a password, or Redis' hash of one, in it."""
    return any(rule.startswith(_SIGNS) and not rule.startswith(b"!$") for rule in rules)


def prepared(user: User, rules: Iterable[bytes], salt: bytes) -> list[bytes]:
    """Return rules for the log.

    Args:
        user: As he is now; a new one where there is none.
        rules: As a client has sent them.
        salt: For the passwords of a user that has none yet.

    Raises:
        CommandError: Redis' text for the first rule that is wrong.
    """
    found: list[bytes] = []
    for rule in joined_selectors(rules):
        try:
            ready = _without_password(user, rule, salt) if has_password((rule,)) else rule
            user = user.with_rule(ready, checks_names=True)
        except RuleError as error:
            raise wrong_rule(rule, error) from None
        found.append(ready)
    return found


def _without_password(user: User, rule: bytes, salt: bytes) -> bytes:
    """Return a rule with the record of the password in its place.

    Raises:
        RuleError: It is no hash, or the password to be removed is not there.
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
        salt = salt_of(user.passwords[0]) if user.passwords else salt
        known = derive(text if sign == b"#" else redis_hash(text), salt)
    return b"$" + known


def find_password(user: User, hashed: bytes) -> bytes | None:
    """Return the record of a password that the user has, if it is one of his.

    Args:
        user: Who.
        hashed: What Redis would keep of the password.
    """
    for salt in dict.fromkeys(map(salt_of, user.passwords)):
        record = derive(hashed, salt)
        if record in user.passwords:
            return record
    return None
