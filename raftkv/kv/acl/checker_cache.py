"""A cache of ACL checkers, each built on its user's first request.

The server has one cache for its clients, and each store has one for its scripts.
"""

from __future__ import annotations

from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.equivalents import with_implied_denials
from raftkv.kv.acl.users import NO_USERS, Users


class CheckerCache:
    """Caches the ACL checker of each user, by user number.

    Attributes:
        users: The users from which the checkers are built.
    """

    def __init__(self) -> None:
        self.users = NO_USERS
        self._names: dict[int, bytes] = {}
        self._checkers: dict[int, AclChecker] = {}

    def follow(self, users: Users) -> bool:
        """Adopt the current `users`; if they changed, clear the cache and return True."""
        if users is self.users:
            return False
        self.users = users
        self._names = {user.number: name for name, user in users.by_name.items()}
        self._checkers = {}
        return True

    def name_of(self, number: int) -> bytes | None:
        """Return a user's name, or None if the user was deleted."""
        return self._names.get(number)

    def find(self, number: int) -> AclChecker | None:
        """Return a user's checker, or None if the user was deleted."""
        if number not in self._checkers:
            name = self._names.get(number)
            if name is None:
                return None
            self._checkers[number] = AclChecker(with_implied_denials(self.users.by_name[name]))
        return self._checkers[number]
