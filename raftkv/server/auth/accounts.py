"""Maps each client of this node to its user and permissions.

`Accounts` tracks the users that this node has applied, and creates one `AclChecker` per connected
user. A client with all permissions has no checker, so its requests are not checked. A client that
has not logged in acts as `default`, as long as that user needs no password.

A permission change takes effect in the replica turn that applies it. On the leader, that is
before any client learns of the change (`LeaderTracker.leads`), so no later write can bypass it.

After a restart, the log may end with changes of users that the node does not know to be committed.
Until it knows, logins are checked against those newer users, and none of them is confirmed.

A node that began with an empty directory replays users that may be long gone. Until it has caught
up, every client is provisional, whether it has logged in or not.

In protected mode, a client from another machine has no permissions while `default` needs no
password, even after a login as another user.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.kv.acl.checker import CheckerCache, UnauthenticatedChecker
from raftkv.kv.acl.users import DEFAULT, User, Users
from raftkv.server.auth.initial_password import InitialPassword
from raftkv.server.auth.known_passwords import KnownPasswords
from raftkv.server.auth.provisional import ProvisionalChecker
from raftkv.server.clients.settings import ConnectionSettings, UnconfirmedLogin
from raftkv.server.ports import Replica

UNAUTHENTICATED: Final = UnauthenticatedChecker()
# User number of a caller who has proved knowledge of the peer secret; no real user has it.
OPERATOR: Final = (1 << 64) - 2


def _nothing() -> None:
    """Do nothing; this is the default callback for a change of users."""


class Accounts:
    """This node's view of the ACL users.

    Attributes:
        on_change: Called when the users change, to update the permissions of all clients.
        known: The passwords that this node or another has verified.
        has_provisional: A provisional login may be waiting for its second check.
        may_have_passwords: False on a node without a peer secret; see `peer_secret_rule`.
    """

    def __init__(
        self, replica: Replica, first_password: InitialPassword, *, protected_mode: bool = True
    ) -> None:
        """Load the users from the store, with the initial password applied."""
        self.on_change: Callable[[], None] = _nothing
        self._replica = replica
        self._protected_mode = protected_mode
        self.first_password = first_password
        self._checkers = CheckerCache()
        self.known = KnownPasswords()
        self.has_provisional = False
        self.may_have_passwords = True
        self._logged = replica.logged_users()
        self._is_new = True
        self._disabled: set[int] = set()
        self.follow()

    def follow(self) -> None:
        """Reload the ACL users from the store if they have changed."""
        replica, logged = self._replica, self._logged
        is_replaying = logged is not None or self._is_new
        if logged is not None and (
            replica.store.applied_index >= logged.entry_index
            or replica.applied_term > logged.entry_term
        ):
            # The entry has been applied, or replaced by a later leader.
            logged = self._logged = None
        users = replica.store.users if logged is None else logged.users
        has_caught_up = self._is_new and not replica.is_new
        if has_caught_up:
            self._is_new = False
        if self._checkers.follow(self.first_password.applied_to(users)) or has_caught_up:
            # A user may have been turned off and on again since the last call.
            disabled = replica.store.take_disabled()
            self._disabled = set() if is_replaying else disabled
            self.on_change()
            self._disabled = set()

    @property
    def are_committed(self) -> bool:
        """Whether `users` has only committed changes, and all that are older than this disk."""
        return self._logged is None and not self._is_new

    @property
    def users(self) -> Users:
        return self._checkers.users

    @property
    def is_open(self) -> bool:
        """Whether clients can run commands as the `default` user without a password."""
        return _is_open(self.users) and (self.are_committed or _is_open(self._applied))

    @property
    def looks_protected(self) -> bool:
        """Whether protected mode applies, judging by users that may still be incomplete."""
        return self._protected_mode and self.is_open

    @property
    def is_protected(self) -> bool:
        """Whether clients from other machines are refused.

        A node that began empty may yet find a password in the log. It shows only its status.
        """
        return self.looks_protected and not self._is_new

    def keeps_out(self, settings: ConnectionSettings) -> bool:
        return settings.is_outside and self.is_protected

    @property
    def _applied(self) -> Users:
        return self.first_password.applied_to(self._replica.store.users)

    def find(self, name: bytes) -> User | None:
        return self.users.by_name.get(name)

    def name_of(self, number: int) -> bytes | None:
        """Return the name for a user number; None if the user was deleted."""
        return self._checkers.name_of(number)

    def log_in(
        self,
        settings: ConnectionSettings,
        name: bytes,
        number: int,
        unconfirmed: UnconfirmedLogin | None = None,
    ) -> None:
        """Switch a client to an authenticated user; provisionally if `unconfirmed` is given."""
        settings.user, settings.user_number, settings.is_logged_in = name, number, True
        settings.unconfirmed = unconfirmed
        self.has_provisional |= unconfirmed is not None
        self.admit(settings)

    def admit(self, settings: ConnectionSettings) -> bool:
        """Update a client's permissions; return False if its connection must close.

        That is so if its user is deleted or turned off, or if protected mode keeps it out.
        """
        number = settings.user_number
        if number == OPERATOR:
            return True
        if self.keeps_out(settings):
            settings.acl_checker = UNAUTHENTICATED
            return False
        if settings.is_logged_in:
            user = self.find(settings.user)
            is_there = user is not None and user.number == number and user.is_on
            is_there = is_there and number not in self._disabled
        else:
            number, is_there = self.users.by_name[DEFAULT].number, self.is_open
        acl_checker = self._checkers.find(number) if is_there else UNAUTHENTICATED
        if is_there and acl_checker is not None and self._is_provisional(settings):
            acl_checker = ProvisionalChecker(acl_checker)
        settings.acl_checker = None if acl_checker is None or acl_checker.is_free else acl_checker
        return is_there or not settings.is_logged_in

    def would_admit_again(self, settings: ConnectionSettings) -> bool:
        """Whether the password or certificate of a client would still log in as its user."""
        if not settings.is_logged_in:
            return self.is_open
        user, record = self.find(settings.user), settings.password_record
        if user is None or user.number != settings.user_number or not user.is_on:
            return False
        return record is None or user.needs_no_password or record in user.passwords

    def _is_provisional(self, settings: ConnectionSettings) -> bool:
        if self._is_new:
            return True
        if settings.is_logged_in or self.are_committed:
            return settings.unconfirmed is not None
        return self.users.by_name[DEFAULT] != self._applied.by_name[DEFAULT]


def _is_open(users: Users) -> bool:
    user = users.by_name[DEFAULT]
    return user.is_on and user.needs_no_password
