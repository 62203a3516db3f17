"""The judges of all users, each made when its user does something for the first time.

Owner: the server, one for the clients of a node; and what runs scripts, one for each store.
"""

from __future__ import annotations

from raftkv.kv.acl.checker import Judge
from raftkv.kv.acl.users import NOBODY, Users


class Judges:
    """What judges the requests of each user.

    Attributes:
        users: Those that it knows.
    """

    def __init__(self) -> None:
        """Know nobody."""
        self.users = NOBODY
        self._names: dict[int, bytes] = {}
        self._made: dict[int, Judge] = {}

    def follow(self, users: Users) -> bool:
        """Take over users; return whether they are others than before."""
        if users is self.users:
            return False
        self.users = users
        self._names = {user.number: name for name, user in users.by_name.items()}
        self._made = {}
        return True

    def name_of(self, number: int) -> bytes | None:
        """Return the name of a user; None for one that is gone."""
        return self._names.get(number)

    def find(self, number: int) -> Judge | None:
        """Return what judges a user; None for one that is gone."""
        if number not in self._made:
            name = self._names.get(number)
            if name is None:
                return None
            self._made[number] = Judge(self.users.by_name[name])
        return self._made[number]
