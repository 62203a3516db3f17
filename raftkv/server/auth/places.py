"""Shares a node's places for connections among users.

The user of a new connection is not known yet, so a user that has its share is refused at its
login. Connections that have not logged in count as one more user. While they exceed their share,
the oldest of those that need a password are closed.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from raftkv.server.auth.accounts import UNAUTHENTICATED
from raftkv.server.clients.registry import CLOSES_PER_ITERATION, ClientRegistry
from raftkv.system.fair_share import Budget

NO_LOGIN: Final = b""
# A connection has at least this long to log in, also on a full node.
_LOGIN_SECONDS: Final = 2


class Places:
    """Which user each connection of a node counts for.

    Attributes:
        budgets: For all connections, and for those that need a file descriptor.
    """

    def __init__(self, clients: ClientRegistry[Any]) -> None:
        self._clients = clients
        self.budgets: list[Budget[bytes]] = [
            Budget("connections", clients.clients_max),
            Budget("file descriptors for connections", clients.clients_possible),
        ]
        self._taken: dict[Any, tuple[bytes, list[Budget[bytes]]]] = {}
        self._locked_out: OrderedDict[Any, None] = OrderedDict()  # oldest first

    def take(self, client: Any, *, always: bool) -> bool:
        """Count a connection for its current user; return False if that user has its share."""
        settings = client.settings
        user = settings.user if settings.is_logged_in else NO_LOGIN
        is_locked_out = settings.acl_checker is UNAUTHENTICATED
        self._leave(client)
        if not is_locked_out:
            self._locked_out.pop(client, None)
        if self._clients.by_number.get(client.number) is not client:
            return True  # It has closed, so nothing would free its place.
        self._follow_limits()
        budgets = self.budgets[:1] if client in self._clients.streams else self.budgets
        if user and not always and not all(budget.admits(user, 1) for budget in budgets):
            return False
        for budget in budgets:
            budget.add(user, 1)
        self._taken[client] = user, budgets
        if is_locked_out:
            self._locked_out[client] = None
        return True

    def free(self, client: Any) -> None:
        self._leave(client)
        self._locked_out.pop(client, None)

    def _leave(self, client: Any) -> None:
        user, budgets = self._taken.pop(client, (NO_LOGIN, ()))
        for budget in budgets:
            budget.add(user, -1)

    def _follow_limits(self) -> None:
        self.budgets[0].resize(self._clients.clients_max)
        self.budgets[1].resize(self._clients.clients_possible)

    def tick(self) -> None:
        """Close a few connections that never log in, if they take the places of others."""
        self._follow_limits()
        for _ in range(min(len(self._locked_out), CLOSES_PER_ITERATION)):
            oldest = next(iter(self._locked_out))
            is_old = self._clients.seconds - oldest.usage.opened_second > _LOGIN_SECONDS
            if not is_old or all(budget.admits(NO_LOGIN, 1) for budget in self.budgets):
                return
            if oldest.is_unused:
                self.free(oldest)
                oldest.close()
            else:
                self._locked_out.move_to_end(oldest)
