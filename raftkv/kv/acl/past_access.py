"""Decides how far back a user may read: to where it was last unable to send the same request.

The history still holds the values of a database's previous owner. So a read of an earlier revision
must pass each set of permissions that the user has had since (`User.earlier`). Access that the user
had all along keeps its whole history, so a watch can resume after its user has gained other keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.equivalents import with_implied_denials, with_implied_grants
from raftkv.kv.acl.selectors import Selector
from raftkv.kv.acl.users import User, Users


def oldest_readable(users: Users, name: bytes, args: Sequence[bytes], revision: int) -> int:
    """Return `revision` if the request may read it, or else the first one that it may.

    Args:
        users: Those of the store that serves the request.
        name: The user, whose current permissions allow the request.
        args: The request, with the stored names of its keys.
        revision: The revision whose state the request reads, or after which a watch begins.
    """
    user = users.by_name.get(name)
    for changed_at, selectors in reversed(user.earlier if user else ()):
        if changed_at <= revision:
            break
        if not selectors or _checker_of(selectors).refusal(args) is not None:
            return changed_at
    return revision


@lru_cache(maxsize=64)
def _checker_of(selectors: tuple[Selector, ...]) -> AclChecker:
    return AclChecker(with_implied_grants(with_implied_denials(User(0, selectors=selectors))))
