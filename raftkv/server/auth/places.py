"""Shares a node's places for connections among users.

The user of a new connection is not known yet, so a user that has its share is refused at its
login. Two kinds of connections cannot be refused there, so the newest connections of the largest
holder are closed instead:

* A gateway resumes a client that an earlier leader has admitted. Idle clients are resumed late, so
  a leak may have taken their places by then.
* Connections never log in. They count as one more user, unless the cluster has only `default` and
  that needs no password.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import islice
from typing import Any, Final

from raftkv.server.auth.accounts import UNAUTHENTICATED, Accounts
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

    def __init__(self, clients: ClientRegistry[Any], accounts: Accounts) -> None:
        self._clients = clients
        self._accounts = accounts
        self.budgets: list[Budget[bytes]] = [
            Budget("connections", clients.clients_max),
            Budget("file descriptors for connections", clients.clients_possible),
        ]
        self._taken: dict[Any, tuple[bytes, list[Budget[bytes]]]] = {}
        # The connections of each user that may be closed for others, oldest first.
        self._closable: defaultdict[bytes, dict[Any, None]] = defaultdict(dict)

    def take(self, client: Any, *, is_resumed: bool) -> bool:
        """Count a connection for its current user; return False if that user has its share."""
        user = client.settings.user if client.settings.is_logged_in else NO_LOGIN
        if client in self._taken and self._taken[client][0] == user:
            return True
        self.free(client)
        if self._clients.by_number.get(client.number) is not client:
            return True  # It has closed, so nothing would free its place.
        self._follow_limits()
        budgets = self.budgets[:1] if client in self._clients.streams else self.budgets
        if user and is_resumed:
            self._displace_one()
        elif user and not all(budget.admits(user, 1) for budget in budgets):
            return False
        else:
            self._closable[user][client] = None
        for budget in budgets:
            budget.add(user, 1)
        self._taken[client] = user, budgets
        return True

    def free(self, client: Any) -> None:
        if client not in self._taken:
            return
        user, budgets = self._taken.pop(client)
        for budget in budgets:
            budget.add(user, -1)
        self._closable[user].pop(client, None)
        if not self._closable[user]:
            del self._closable[user]

    def _follow_limits(self) -> None:
        self.budgets[0].resize(self._clients.clients_max)
        self.budgets[1].resize(self._clients.clients_possible)

    def _close(self, client: Any) -> None:
        self.free(client)
        client.pipeline.quit()
        client.pipeline.flush_soon()

    def _displace_one(self) -> None:
        """Close the newest connection of the largest holder, if that user has its share."""
        budget = self.budgets[0]
        if budget.used < budget.user_max:
            return
        user = budget.largest()
        if user and user in self._closable and not budget.admits(user, 1):
            self._close(next(reversed(self._closable[user])))

    def tick(self) -> None:
        """Close a few connections that never log in, if they take the places of others."""
        self._follow_limits()
        is_alone = self._accounts.is_open and len(self._accounts.users.by_name) == 1
        if is_alone or NO_LOGIN not in self._closable or not self._are_too_many():
            return
        overdue = filter(self._is_overdue, reversed(self._closable[NO_LOGIN]))
        for client in [*islice(overdue, CLOSES_PER_ITERATION)]:
            if self._are_too_many():
                self._close(client)

    def _are_too_many(self) -> bool:
        return any(budget.is_over_share(NO_LOGIN) for budget in self.budgets)

    def _is_overdue(self, client: Any) -> bool:
        is_logging_in = client.settings.acl_checker is UNAUTHENTICATED and not client.is_unused
        age_seconds: int = self._clients.seconds - client.usage.opened_second
        return age_seconds > _LOGIN_SECONDS and not is_logging_in
