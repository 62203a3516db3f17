"""Checks provisional logins again once the node has caught up with a leader.

A connection that passes gets its user's permissions, and one that fails is closed. The password is
kept until then: its stored hash may have been replaced by another hash of the same password.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from raftkv.errors import CommandError
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.logins import WRONG_PASSWORD, LoginAttempt, Logins
from raftkv.server.clients.settings import ConnectionSettings, UnconfirmedLogin


class ConfirmedClient(Protocol):
    """What the confirmation needs from a client connection."""

    settings: ConnectionSettings

    @property
    def client_address(self) -> str: ...


class LoginConfirmation[C: ConfirmedClient]:
    """Confirms or ends the provisional logins of one node."""

    def __init__(
        self,
        accounts: Accounts,
        logins: Logins,
        *,
        clients: Callable[[], Iterable[C]],
        reject: Callable[[C], None],
    ) -> None:
        """Check the connections that `clients` returns; `reject` closes one."""
        self._accounts = accounts
        self._logins = logins
        self._clients = clients
        self._reject = reject

    def tick(self) -> None:
        """Begin the second check of each provisional login, if a leader can be asked."""
        if not self._accounts.has_provisional or not self._logins.can_confirm:
            return
        self._accounts.has_provisional = False
        for client in [*self._clients()]:
            unconfirmed = client.settings.unconfirmed
            if unconfirmed is not None and not unconfirmed.is_being_checked:
                unconfirmed.is_being_checked = True
                address = client.client_address.rpartition(":")[0]
                answer = partial(self._checked, client, unconfirmed)
                user, password = client.settings.user, unconfirmed.password
                self._logins.begin(LoginAttempt(address, user, password, answer, needs_leader=True))

    def _checked(
        self, client: C, unconfirmed: UnconfirmedLogin, outcome: int | CommandError
    ) -> None:
        settings = client.settings
        if settings.unconfirmed is not unconfirmed:
            return  # The client has logged in again, or sent RESET.
        if outcome == settings.user_number:
            self._accounts.log_in(settings, settings.user, settings.user_number)
        elif isinstance(outcome, CommandError) and outcome.message != WRONG_PASSWORD:
            # The leader was lost again.
            unconfirmed.is_being_checked = False
            self._accounts.has_provisional = True
        else:
            self._reject(client)
