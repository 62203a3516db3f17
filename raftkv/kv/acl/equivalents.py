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


def with_implied_denials(user: User) -> User:
    """Return the user whose rules are to be enforced."""
    return user._replace(selectors=tuple(map(_extended, user.selectors)))


def with_implied_grants(user: User) -> User:
    """Allow MODULE LIST wherever FT.SEARCH is allowed, unless it is denied by name.

    Libraries send it to detect search. It is in @admin, although HELLO returns the same list.
    """
    return user._replace(selectors=tuple(map(_with_module_list, user.selectors)))


def _with_module_list(selector: Selector) -> Selector:
    rules = [rule.decode("utf-8", "replace") for rule in selector.commands]
    names, _ = selector.allowed()
    if (
        "module|list" in names
        or "ft.search" not in names
        or _is_denied_by_name("module|list", rules)
    ):
        return selector
    return selector._replace(commands=(*selector.commands, b"+module|list"))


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
