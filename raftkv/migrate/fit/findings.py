"""Judges what a Redis has told about itself. Nothing here does I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final, Literal, NamedTuple

from raftkv.config.event_flags import parse_event_flags
from raftkv.encoding.text import count_of, printable
from raftkv.kv.acl.command_sets import CONTAINERS, NAMES
from raftkv.kv.acl.users import DEFAULT
from raftkv.migrate.fit.memory import Footprint
from raftkv.migrate.user_rules import Translated
from raftkv.migrate.users import lost
from raftkv.types.status import size_text

# Redis does not flag these as administrative, but only its own tools and the import send them.
_OF_TOOLS: Final = ("cluster|", "restore-asking", "_", "ft.syndump")


class FitFinding(NamedTuple):
    """One result of the check; `todo` means that the source fits after the step in `detail`."""

    topic: str
    status: Literal["ok", "todo", "misfit", "unchecked"]
    detail: str


def lacking_commands(info: Mapping[str, str]) -> dict[str, int]:
    """Return the number of calls of each command in INFO commandstats that raftkv lacks."""
    lacking = {}
    for field, text in info.items():
        name = field.removeprefix("cmdstat_").lower()
        is_known = name in NAMES or name.partition("|")[0] in NAMES - CONTAINERS
        if field.startswith("cmdstat_") and not (is_known or name.startswith(_OF_TOOLS)):
            lacking[name] = int(text.removeprefix("calls=").partition(",")[0])
    return {name: calls for name, calls in lacking.items() if calls}


def judge_commands(
    info: Mapping[str, str], administrative: Collection[str] | None
) -> Iterator[FitFinding]:
    """Judge the commands in use. `administrative` is None if the source did not tell."""
    if not any(field.startswith("cmdstat_") for field in info):
        yield FitFinding("commands", "unchecked", "Redis does not show INFO commandstats")
        return
    lacking = [
        f"{name.upper().replace('|', ' ')} ({count_of(calls, 'call')})"
        for name, calls in sorted(lacking_commands(info).items())
        if name not in (administrative or ())
    ]
    if lacking and administrative is None:
        text = f"without +command|info, it is unknown who needs {', '.join(lacking)}"
        yield FitFinding("commands", "unchecked", f"{text}, which raftkv lacks")
    elif lacking:
        yield FitFinding("commands", "misfit", f"raftkv lacks {', '.join(lacking)}")
    elif info.get("role") != "slave":
        text = "raftkv has all that applications sent since Redis started or reset its statistics"
        yield FitFinding("commands", "ok", text)
    if info.get("role") == "slave":
        yield FitFinding("commands", "unchecked", "a replica does not see all; check its master")


def judge_eviction(
    info: Mapping[str, str], footprint: Footprint, into: int | None
) -> Iterator[FitFinding]:
    """Say what replaces `maxmemory`, with sizes that hold about as many keys as in Redis."""
    if "maxmemory" not in info:
        yield FitFinding("eviction", "unchecked", "Redis does not show INFO memory")
        return
    limit, policy = int(info["maxmemory"]), info.get("maxmemory_policy", "noeviction")
    if not limit:
        yield FitFinding("eviction", "ok", "Redis has no maxmemory, and raftkv evicts nothing")
        return
    total = footprint.counted.total()
    limit = max(limit, limit * total // int(info["used_memory"]))
    if policy == "noeviction":
        step = f"raftkv exec CONFIG SET maxmemory {-(-limit >> 20)}mb"
        yield FitFinding("eviction", "todo", f"for noeviction, run `{step}`")
        return
    said = f"for {policy}" if policy.endswith("-lru") else f"for LRU in place of {policy}"
    for database, keys in sorted(footprint.keys.items()) or [(0, 0)]:
        size = limit * footprint.counted[database] // total if total else limit
        step = (
            f"raftkv cache add --db {database if into is None else into} --size {-(-size >> 20)}mb"
        )
        lasting = 0 if policy.startswith("allkeys") else keys - footprint.expiring[database]
        if not lasting:
            also = "" if policy.startswith("allkeys") else ", which evicts keys without a TTL too"
            yield FitFinding("eviction", "todo", f"{said}, run `{step}`{also}")
        elif lasting == keys:
            text = f"{policy} evicts nothing from database {database}, whose keys have no TTL"
            yield FitFinding("eviction", "ok", text)
        else:
            yield FitFinding(
                "eviction", "misfit",
                f"{policy} spares {count_of(lasting, 'key')} without a TTL in database {database}, "
                f"but raftkv evicts by prefix; use `{step} --prefix TEXT` for the cached keys",
            )  # fmt: skip


def judge_events(flags: str | None) -> FitFinding:
    """Judge `notify-keyspace-events`, which is None if the source did not tell."""
    if flags is None:
        return FitFinding("events", "unchecked", "Redis does not answer CONFIG GET")
    if not {"K", "E"} & set(flags):
        return FitFinding("events", "ok", "keyspace events are off, as in a new cluster")
    lacking = "".join(flag for flag in flags if not _is_event_flag(flag))
    kept = "".join(filter(_is_event_flag, flags))
    step = f"run `raftkv exec CONFIG SET notify-keyspace-events '{kept}'`"
    if lacking:
        return FitFinding("events", "misfit", f"raftkv lacks the classes {lacking}; {step}")
    return FitFinding("events", "todo", step)


def _is_event_flag(flag: str) -> bool:
    try:
        parse_event_flags(flag)
    except ValueError:
        return False
    return True


def judge_users(users: Mapping[bytes, Translated | str] | str) -> Iterator[FitFinding]:
    """Say what `raftkv import --users` would do with the result of `read_users`."""
    if isinstance(users, str):
        yield FitFinding("users", "unchecked", users)
        return
    copied = 0
    for name, user in users.items():
        problem = user if isinstance(user, str) else lost(user)
        if not isinstance(user, str) and name == DEFAULT:
            if user.was_open:
                text = "default has no password, but a cluster needs one to serve other machines"
                yield FitFinding("users", "todo", f"{text}; give applications a login")
            elif user.user.is_on and user.passwords:
                text = "`raftkv import --users` adds the password of default to the cluster's"
                yield FitFinding("users", "todo", f"{text}, if both have the same rules")
        elif not isinstance(user, str):
            copied += 1
            problem = "it has no password, so it would be off" if user.was_open else problem
        if problem:
            yield FitFinding("users", "misfit", f"{printable(name)}: {problem}")
    if copied:
        yield FitFinding(
            "users", "todo", f"`raftkv import --users` copies {count_of(copied, 'user')}"
        )


def judge_memory(footprint: Footprint, *, is_complete: bool) -> FitFinding:
    """State the memory that the keys need; without `is_complete`, some were not measured."""
    resident = size_text(footprint.resident_bytes())
    if not is_complete:
        text = f"not all data was measured, so a node needs more than {resident}"
        return FitFinding("memory", "unchecked", text)
    limit = size_text(footprint.limit_bytes())
    return FitFinding("memory", "ok", f"a node will use about {resident}; give each one {limit}")
