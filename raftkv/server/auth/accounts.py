"""Who each client of this node is, and what he may do.

`Accounts` follows the users that this node has applied, and makes one `Judge` for each that is
connected; a client who may do everything has none, and costs nothing. Whoever has not logged in is
the user `default`, as long as that one needs no password.

Rights count from the turn on in which their change is applied. On the leader that is before
anybody is told of it (`Situation.leads`), so that no later write passes against them.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.kv.acl.checker import Stranger
from raftkv.kv.acl.checker_cache import Judges
from raftkv.kv.acl.users import DEFAULT, User, Users
from raftkv.server.auth.initial_password import FirstPassword
from raftkv.server.clients.session import Session
from raftkv.server.ports import Replica

STRANGER: Final = Stranger()
# Number of whoever has proved to a node that he knows the secret of the nodes; of no user.
OPERATOR: Final = (1 << 64) - 2


def _nothing() -> None:
    """Nobody is connected yet."""


class Accounts:
    """The users as this node knows them.

    Attributes:
        on_change: Hears that they have changed, and admits all clients anew.
    """

    def __init__(self, replica: Replica, first_password: FirstPassword) -> None:
        """Begin with what the store holds, or with the first password."""
        self.on_change: Callable[[], None] = _nothing
        self._replica = replica
        self._first_password = first_password
        self._judges = Judges()
        self._judges.follow(first_password.applied_to(replica.store.users))

    def follow(self) -> None:
        """Take over the users that are applied, if they have changed."""
        if self._judges.follow(self._first_password.applied_to(self._replica.store.users)):
            self.on_change()

    @property
    def users(self) -> Users:
        """All of them."""
        return self._judges.users

    @property
    def is_open(self) -> bool:
        """Whether anybody may connect and be the user `default`."""
        user = self.users.by_name[DEFAULT]
        return user.is_on and user.needs_no_password

    def find(self, name: bytes) -> User | None:
        """Return a user."""
        return self.users.by_name.get(name)

    def name_of(self, number: int) -> bytes | None:
        """Return the name of a user; None for one that is gone."""
        return self._judges.name_of(number)

    def log_in(self, session: Session, name: bytes, number: int) -> None:
        """Let a client be a user who has proved it, from now on."""
        session.user, session.user_number, session.is_logged_in = name, number, True
        self.admit(session)

    def admit(self, session: Session) -> bool:
        """Give a client the rights that it has now; return whether its user is still there."""
        number = session.user_number
        if number == OPERATOR:
            return True
        if session.is_logged_in:
            is_there = self.name_of(number) == session.user
        else:
            number, is_there = self.users.by_name[DEFAULT].number, self.is_open
        judge = self._judges.find(number) if is_there else STRANGER
        session.judge = None if judge is None or judge.is_free else judge
        return is_there or not session.is_logged_in
