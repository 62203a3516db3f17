"""The one rule by which users share a limited resource, and the accounts that it needs.

A user may take more of a budget only while a proportionate part stays free: by default, one unit
for every nine that the user then holds. So a single user can take nine tenths, the user who holds
the most is always the first to be refused, and the next user can take nine tenths of the rest.

There are two ways to use a `Budget`. To refuse, ask `admits` before taking and call `add`
afterwards, with a negative amount when the resource is freed. To evict, take from `largest` while
`is_exceeded`. Either way, `take_culprit` tells whom a warning should name.

The store decides by this rule from cluster version 9, so it is part of the log format.
`tests/house/test_budgets.py` fails if a shared limit does not go through this module.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final

# This part of a budget is kept from a single user.
_RESERVE_DIVISOR: Final = 10
# A user is reported once it could not take this part of what it holds again.
_NEAR_DIVISOR: Final = 10


def user_limit(limit: int) -> int:
    """Return how much of a budget a user can take if nobody else holds any."""
    return limit - limit // _RESERVE_DIVISOR


def is_fair(held: int, used: int, limit: int, user_max: int) -> bool:
    """Whether a user may hold `held` while all together hold `used`, which includes it."""
    return used <= limit and held * (limit - user_max) <= user_max * (limit - used)


def may_hold(held: int, used: int, limit: int) -> bool:
    """Like `is_fair`, for a budget of which one user can take nine tenths."""
    return is_fair(held, used, limit, user_limit(limit))


class Budget[U: Hashable]:
    """One limited resource, and how much of it each user holds.

    Attributes:
        name: What it consists of, as a warning says it, such as `connections`.
        limit: The most that all users together may hold.
        user_max: The most that one user may hold.
        used: What all users hold.
        held: What each user holds, for those that hold anything.
    """

    __slots__ = ("_culprits", "held", "limit", "name", "used", "user_max")

    def __init__(self, name: str, limit: int, user_max: int = 0) -> None:
        self.name = name
        self.limit = limit
        self.user_max = user_max or user_limit(limit)
        self.used = 0
        self.held: dict[U, int] = {}
        self._culprits: list[U] = []

    def resize(self, limit: int) -> None:
        """Change the limit. Users keep what they hold."""
        self.limit, self.user_max = limit, user_limit(limit)

    def allows(self, user: U, amount: int) -> bool:
        """Whether a user may take so much more."""
        held = self.held.get(user, 0) + amount
        return amount <= 0 or is_fair(held, self.used + amount, self.limit, self.user_max)

    def admits(self, user: U, amount: int) -> bool:
        """Like `allows`, for a caller that will refuse the request otherwise."""
        if self.allows(user, amount):
            return True
        # A request that is merely too large is no sign that the budget is scarce.
        if amount <= self.user_max:
            self.blame_largest()
        return False

    def add(self, user: U, amount: int) -> None:
        """Record that a user has taken so much, or has freed it if it is negative."""
        self.used += amount
        if held := self.held.get(user, 0) + amount:
            self.held[user] = held
        else:
            self.held.pop(user, None)

    def clear(self) -> None:
        self.used, self.held = 0, {}

    @property
    def is_exceeded(self) -> bool:
        return self.used > self.limit

    def is_over_share(self, user: U) -> bool:
        """Whether a user holds more than it could take now."""
        return not is_fair(self.held.get(user, 0), self.used, self.limit, self.user_max)

    def largest(self) -> U:
        """Return the user who holds the most; somebody must hold something."""
        return max(self.held, key=self.held.__getitem__)

    def blame_largest(self) -> None:
        """Have `take_culprit` name the largest holder, because somebody was refused or evicted."""
        if self.held and not self._culprits:
            self._culprits.append(self.largest())

    def take_culprit(self) -> list[U]:
        """Return the user who has exhausted the budget since the last call, or is about to.

        Returns:
            That user, or no element. A list, because None can stand for a user.
        """
        if self.held and not self._culprits:
            user = self.largest()
            if not self.allows(user, self.held[user] // _NEAR_DIVISOR):
                return [user]
        culprits, self._culprits = self._culprits, []
        return culprits


def budget_of[U: Hashable](name: str, limit: int, amounts: Iterable[tuple[U, int]]) -> Budget[U]:
    """Return a budget of which users hold these amounts; a user may occur several times."""
    budget: Budget[U] = Budget(name, limit)
    for user, amount in amounts:
        budget.add(user, amount)
    return budget


class Holding:
    """What one connection holds of a budget. All of it counts for the user who took more last."""

    __slots__ = ("_budget", "_user", "amount")

    def __init__(self, budget: Budget[bytes]) -> None:
        self._budget = budget
        self._user = b""
        self.amount = 0

    def admits(self, user: bytes, amount: int) -> bool:
        """Whether the connection may take so much more as this user."""
        self.move_to(user)
        return self._budget.admits(user, amount)

    def move_to(self, user: bytes) -> None:
        """Count all that the connection holds for this user, whatever its share."""
        if user != self._user:
            self._budget.add(self._user, -self.amount)
            self._budget.add(user, self.amount)
            self._user = user

    def add(self, amount: int) -> None:
        """Take an amount that `admits` has allowed, or free a negative one."""
        self.amount += amount
        self._budget.add(self._user, amount)


def warning_text(name: str, culprit: str) -> str:
    """Return the warning about the culprit of a budget, such as `the user shop`."""
    return f"the largest share of the {name} went to {culprit}, so look for a leak there"
