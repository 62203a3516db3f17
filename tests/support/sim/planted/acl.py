"""Planted bugs in the leader's ACL check."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.server.auth.accounts import Accounts
from raftkv.server.cluster.leader_tracker import LeaderTracker
from tests.support.sim.planted.registry import patch_bug


def _catch_up_at_once(self: LeaderTracker) -> bool:
    self.is_catching_up = False
    return True


def _follow_late(self: Accounts, follow: Callable[[Accounts], None] = Accounts.follow) -> None:
    """Load changed users only at the second call."""
    users = self._replica.store.users
    before, self.__dict__["late"] = self.__dict__.get("late", users), users
    if before is users:
        follow(self)


patch_bug("rights of before", "a new leader applies its log before any ACL check",
          LeaderTracker, catch_up=_catch_up_at_once)  # fmt: skip
patch_bug("rights late", "an ACL change takes effect in the turn that applies it",
          Accounts, follow=_follow_late)  # fmt: skip
