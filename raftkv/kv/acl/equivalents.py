"""Adds the rules that a user's rules imply. Stored rules do not change.

Rules that were written for Redis, such as `+@all -config`, know nothing of RAFT. So one that denies
a command also denies the RAFT subcommand that does the same, unless that is granted by name.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.acl.command_sets import covered_by
from raftkv.kv.acl.selectors import Selector
from raftkv.kv.acl.users import User

# Only those in @admin: clients need the others to find the leader and to set up a connection.
EQUIVALENTS: Final = {
    "raft|config": ("config|set",),
    "raft|cache": ("config|set",),
    "raft|dblimit": ("config|set",),
    "raft|moveset": ("config|set",),
    "raft|mover": ("config|set",),
    "raft|movestate": ("config|get",),
    "raft|caches": ("config|get",),
    "raft|settings": ("config|get",),
    "raft|snapshot": ("save", "bgsave"),
    "raft|top": ("client|list",),
    "raft|busy": ("slowlog|get",),
    "raft|kill": ("client|kill", "script|kill", "function|kill"),
    "raft|backup": ("sync", "psync"),
    "raft|transfer": ("failover", "cluster|failover"),
    "raft|member": ("replicaof", "slaveof", "cluster|meet", "cluster|forget"),
}
_COMPANIONS: Final = {
    # Libraries send it to detect search. It is in @admin, although HELLO returns the same list.
    "module|list": "ft.search",
    # Every gateway's user has the latter.
    "raft|moveroute": "raft|status",
}


def with_implied_denials(user: User) -> User:
    """Return the user whose rules are to be enforced."""
    return user._replace(selectors=tuple(map(_extended, user.selectors)))


def with_implied_grants(user: User) -> User:
    """Allow each command of `_COMPANIONS` beside the other, unless it is denied by name."""
    return user._replace(selectors=tuple(map(_with_companions, user.selectors)))


def _with_companions(selector: Selector) -> Selector:
    rules = [rule.decode("utf-8", "replace") for rule in selector.commands]
    names, _ = selector.allowed()
    grants = [
        f"+{name}".encode()
        for name, other in _COMPANIONS.items()
        if other in names and name not in names and not _is_denied_by_name(name, rules)
    ]
    return selector._replace(commands=(*selector.commands, *grants)) if grants else selector


def _extended(selector: Selector) -> Selector:
    rules = [rule.decode("utf-8", "replace") for rule in selector.commands]
    denials = (
        f"-{own}".encode()
        for own, names in EQUIVALENTS.items()
        if f"+{own}" not in rules and any(_is_denied_by_name(name, rules) for name in names)
    )
    return selector._replace(commands=(*selector.commands, *denials))


def _is_denied_by_name(name: str, rules: list[str]) -> bool:
    """Whether a rule denies the command or its container, and no later one grants it."""
    for rule in reversed(rules):
        is_grant, operand = rule.startswith("+"), rule[1:]
        if operand in (name, name.partition("|")[0]):
            return not is_grant
        if is_grant and name in covered_by(operand):
            return False
    return False
