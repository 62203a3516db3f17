"""Planted bugs in the leader's ACL check; see `consensus`."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.server.auth.accounts import Accounts
from raftkv.server.cluster.leader_tracker import LeaderTracker


def _catch_up_at_once(self: LeaderTracker) -> bool:
    self.is_catching_up = False
    return True


def _follow_late(self: Accounts, follow: Callable[[Accounts], None] = Accounts.follow) -> None:
    """Load changed users only at the second call."""
    users = self._replica.store.users
    before, self.__dict__["late"] = self.__dict__.get("late", users), users
    if before is users:
        follow(self)


def plant_all(mutant: Callable[..., Any], patched: Callable[..., Any]) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""

    def plant(name: str, rule: str, owner: Any, **replacements: Any) -> None:
        @mutant(name, rule)
        @contextlib.contextmanager
        def planted() -> Iterator[type[RaftCore]]:
            with patched(owner, **replacements) as core_class:
                yield core_class

    plant(
        "rights of before", "a new leader applies its log before any ACL check",
        LeaderTracker, catch_up=_catch_up_at_once,
    )  # fmt: skip
    plant(
        "rights late", "an ACL change takes effect in the turn that applies it",
        Accounts, follow=_follow_late,
    )  # fmt: skip
