"""Decides whom a password names, for clients that cannot send a user: `user:password`."""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.kv.acl.users import DEFAULT, User

# A user's name and a password.
Credentials = tuple[bytes, bytes]


def may_name_user(text: bytes) -> bool:
    """Whether a password has the form `user:password`."""
    return b":" in text


def meanings(name: bytes, text: bytes, users: Mapping[bytes, User]) -> tuple[Credentials, ...]:
    """Return what a login may stand for; the first that is valid counts.

    While `default` accepts any password, a text with a colon is never tried for `default`: a
    mistyped name or password would log in the administrator. The result does not depend on which
    users exist, so that a refusal reveals none.
    """
    whole = (name, text)
    if name != DEFAULT or not may_name_user(text):
        return (whole,)
    user, _, password = text.partition(b":")
    default = users[DEFAULT]
    if default.is_on and default.needs_no_password:
        return ((user, password),)
    return whole, (user, password)
