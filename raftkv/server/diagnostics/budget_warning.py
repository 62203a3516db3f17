"""Names the user who exhausts a shared budget, for the node's status.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from raftkv.kv.acl.users import Users
from raftkv.kv.state.owners import NO_OWNER
from raftkv.server.auth.places import NO_LOGIN
from raftkv.system.fair_share import Budget, warning_text

# A warning lasts this long after its cause, so that a periodic check sees a short refusal.
QUIET_MS: Final = 60_000


class BudgetWarning:
    """The latest culprit of each budget."""

    def __init__(self) -> None:
        self._culprits: dict[str, tuple[str, int]] = {}  # by budget; with the time of the last look

    def look(self, budgets: Iterable[Budget[Any]], users: Users, now_ms: int) -> str:
        """Examine the budgets, and return `Status.budget_warning`; call it once per second."""
        culprits = {name: one for name, one in self._culprits.items() if now_ms - one[1] < QUIET_MS}
        for budget in budgets:
            for holder in budget.take_culprit():
                culprits[budget.name] = _described(holder, users), now_ms
        self._culprits = culprits
        return "; ".join(warning_text(name, who) for name, (who, _) in sorted(culprits.items()))


def _described(holder: bytes | int | None, users: Users) -> str:
    """Describe a user by its name, or by its number as the store does."""
    if holder == NO_LOGIN:
        return "clients without a login"
    if holder in (None, NO_OWNER):
        return "users with all permissions"
    if not isinstance(holder, bytes):
        holder = next((name for name, one in users.by_name.items() if one.number == holder), None)
    if holder is None:
        return "a deleted user"
    return f"the user {holder.decode(errors='backslashreplace')}"
