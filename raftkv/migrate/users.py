"""Copies the users of a running Redis into the cluster.

A user that the cluster already has is never changed, with one exception: `default` gains Redis'
passwords if it has the same rights and needs a password on both sides. So every login that worked
before still works, and an application that knows only `requirepass` gets in too.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

from raftkv import Client
from raftkv.encoding.text import printable
from raftkv.errors import CommandError, RequestError
from raftkv.kv.acl.setuser import find_password
from raftkv.kv.acl.users import DEFAULT, User
from raftkv.migrate.redis_source import RedisSource
from raftkv.migrate.staging import repeated
from raftkv.migrate.user_rules import SourceCatalog, Translated, cluster_user, name_in, translate


@dataclass
class UserReport:
    """The result of copying users. It holds no password and no hash.

    Attributes:
        copied: The names of the users that were created, or that gained a password.
        unchanged: The names of those that needed no change.
        left_out: A sentence for each user or rule that was not carried over.
    """

    copied: list[str] = field(default_factory=list)
    unchanged: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)


def copy_users(source: RedisSource, client: Client[bytes], *, is_trial: bool = False) -> UserReport:
    """Give the cluster the users of the source, or with `is_trial` only report. It can be repeated.

    Raises:
        RaftKvError: A connection failed. What either side refuses is in the report instead.
    """
    report = UserReport()
    if isinstance(users := read_users(source), str):
        return UserReport(left_out=[f"all users: {users}"])
    try:
        existing = {name_in(line): cluster_user(line) for line in client.execute("ACL", "LIST")}
    except CommandError as error:
        return UserReport(left_out=[f"all users: the cluster refuses ACL LIST: {error}"])
    for name, theirs in users.items():
        shown = printable(name)
        if isinstance(theirs, str):
            report.left_out.append(f"the user {shown}: {theirs}")
            continue
        if name == DEFAULT:
            rules, problem = _default_change(theirs, existing[name])
        else:
            rules, problem = _change(theirs, existing.get(name))
        try:
            if rules:
                if not is_trial:
                    repeated(partial(client.execute, "ACL", "SETUSER", name, *rules))
                report.copied.append(shown)
            elif not problem:
                report.unchanged.append(shown)
        except CommandError as error:
            problem = f"the cluster refuses it: {error}"
        report.left_out += [f"the user {shown}: {one}" for one in (problem, lost(theirs)) if one]
    return report


def read_users(source: RedisSource) -> dict[bytes, Translated | str] | str:
    """Return each user of the source or why it cannot be copied; or why none can be read."""
    replies = source.execute_all([("ACL", "LIST"), ("ACL", "CAT"), ("COMMAND", "LIST")])
    for reply in replies:
        if isinstance(reply, RequestError):
            return f"this needs Redis 7 or later, and +acl|list +acl|cat +command|list: {reply}"
    lines, categories, enabled = replies
    members = {one.decode(): _lower(source.execute("ACL", "CAT", one)) for one in categories}
    catalog = SourceCatalog(members, _lower(enabled))
    users: dict[bytes, Translated | str] = {}
    for line in lines:
        try:
            users[name_in(line)] = translate(line, catalog)
        except CommandError as error:
            users[name_in(line)] = f"raftkv refuses one of its rules: {error}"
    return users


def lost(theirs: Translated) -> str:
    """Name the grants that a user loses; empty if there are none."""
    return f"raftkv lacks what {' '.join(theirs.dropped)} allows" if theirs.dropped else ""


def _lower(names: list[bytes]) -> list[str]:
    return [name.decode(errors="replace").lower() for name in names]


def _missing_passwords(theirs: Translated, ours: User) -> list[bytes]:
    return [
        rule for rule in theirs.passwords
        if rule[1:] not in ours.passwords and find_password(ours, rule[1:]) is None
    ]  # fmt: skip


def _change(theirs: Translated, ours: User | None) -> tuple[list[bytes], str]:
    """Return the rules to send for a named user, and what is left out."""
    locked = "it has no password, so it is off until you send ACL SETUSER NAME on >PASSWORD"
    if ours is None:
        return [b"reset", *theirs.passwords, *theirs.rules], locked if theirs.was_open else ""
    if ours.selectors != theirs.user.selectors:
        difference = "other rules"
    elif theirs.was_open:
        return [], "" if ours.is_on else locked
    elif ours.is_on != theirs.user.is_on:
        difference = "the flag on" if ours.is_on else "the flag off"
    elif ours.needs_no_password or _missing_passwords(theirs, ours):
        difference = "other passwords"
    else:
        return [], ""
    return [], (
        f"the cluster has a user of this name with {difference}; if nothing needs that user, "
        "remove it with ACL DELUSER and import again"
    )


def _default_change(theirs: Translated, ours: User) -> tuple[list[bytes], str]:
    """Return the passwords to add to `default`, and what is left out."""
    is_open = ours.is_on and ours.needs_no_password
    is_alike = ours.selectors == theirs.user.selectors
    if theirs.was_open:
        problem = "" if is_open and is_alike else (
            "Redis lets it in without a password; give applications a login for the cluster"
        )  # fmt: skip
    elif is_open:
        problem = (
            "unlike Redis, the cluster lets everybody in without a password; set one for "
            "default, add it to your profiles, and import again"
        )
    elif not (theirs.user.is_on and theirs.passwords):
        problem = ""  # Nobody can log in to Redis with it.
    elif ours.is_on and is_alike:
        return _missing_passwords(theirs, ours), ""
    else:
        problem = (
            "in the cluster it is off or has other rules, so it did not get Redis' password; "
            "once your profiles name another user, give it the rules "
            f"`{printable(theirs.user.rules())}`, and import again"
        )
    return [], problem
