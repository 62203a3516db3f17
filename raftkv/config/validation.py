"""Validation of individual settings and of the relations between them, for the loader.

Invariant: every error starts with the setting's key and says what is allowed, so that users can fix
it without opening the manual.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from raftkv.config.event_flags import parse_event_flags
from raftkv.config.limit_relations import check_limits
from raftkv.config.limits import parse_user_overrides
from raftkv.config.schema import (
    Address,
    Choice,
    FilePath,
    Name,
    Number,
    NumberPair,
    SettingKind,
    is_loopback,
    is_node_id,
    split_address,
)
from raftkv.config.value_types import ClusterId, EventFlags, Switch, UserOverrides
from raftkv.types import Configuration, Member
from raftkv.types.cluster_ids import is_cluster_id

MEMBERS = "members"

# ------------------------------------------------------------- single values


def check_value(kind: SettingKind, value: object) -> str:
    """Return why `value` is invalid for `kind`, or an empty string if it is valid."""
    if isinstance(kind, Number):
        return _check_number(kind.low, kind.high, value)
    if isinstance(kind, NumberPair):
        if not isinstance(value, list | tuple) or len(value) != 2:
            return f"{_short_repr(value)} is not a pair of numbers"
        problem = _check_number(kind.low, kind.high, value[0]) or _check_number(
            kind.low, kind.high, value[1]
        )
        if problem:
            return problem
        return "" if value[0] < value[1] else f"{_short_repr(value)} is not in ascending order"
    if isinstance(kind, Switch):
        is_valid = isinstance(value, bool) or (kind.may_be_unset and value is None)
        return "" if is_valid else f"{_short_repr(value)} is {type_name(value)}, not a boolean"
    if not isinstance(value, str):
        return f"{_short_repr(value)} is {type_name(value)}, not a string"
    return _check_text(kind, value)


def _check_text(kind: SettingKind, value: str) -> str:
    if isinstance(kind, Choice):
        return _check_choice(kind, value)
    if isinstance(kind, Address):
        if not value and kind.may_be_empty:
            return ""
        try:
            split_address(value)
        except ValueError as error:
            return f"{value!r} {error}"
        return ""
    if isinstance(kind, UserOverrides):
        try:
            parse_user_overrides(value)
        except ValueError as error:
            return str(error)
        return ""
    if isinstance(kind, EventFlags):
        try:
            parse_event_flags(value)
        except ValueError:
            return f"{_short_repr(value)} contains an unknown flag"
        return ""
    if isinstance(kind, ClusterId):
        return (
            "" if not value or is_cluster_id(value) else f"{_short_repr(value)} is not a cluster id"
        )
    if isinstance(kind, Name):
        is_valid = is_node_id(value) if value else kind.may_be_empty
        return "" if is_valid else f"{value!r} is not a valid name"
    assert isinstance(kind, FilePath)
    return _check_path(kind, value)


def _check_number(low: int, high: int, value: object) -> str:
    # bool is an int in Python, and `true` in TOML is never meant as 1.
    if isinstance(value, bool) or not isinstance(value, int):
        return f"{_short_repr(value)} is {type_name(value)}, not an integer"
    return "" if low <= value <= high else f"{value} is out of range"


def _check_choice(kind: Choice, value: str) -> str:
    if value in kind.values:
        return ""
    return f"{value!r} is not a valid choice{did_you_mean(value, list(kind.values))}"


def _check_path(kind: FilePath, value: str) -> str:
    if "\0" in value:
        return "contains a NUL byte"
    return "" if value or kind.may_be_empty else "is empty"


def _short_repr(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 80 else text[:77] + "..."


def one_line(problem: str) -> str:
    """Escape non-printable characters, so that a message prints as one literal line."""
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in problem
    )


def type_name(value: object) -> str:
    """Return the user-facing name of a TOML value's type."""
    names = {bool: "a boolean", dict: "a table", list: "an array", str: "a string"}
    names |= {int: "an integer", float: "a float"}
    return names.get(type(value), f"a {type(value).__name__}")


def did_you_mean(word: str, known: list[str]) -> str:
    """Return `; did you mean X?` for the closest match, or an empty string."""
    close = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return f"; did you mean {close[0]}?" if close else ""


# ----------------------------------------------------------------- relations


@dataclass(frozen=True, slots=True)
class _Relation:
    """A constraint between two or more settings.

    Attributes:
        keys: The settings involved. Errors are reported against the first.
        holds: Predicate, called with the values of `keys`.
        rule: The constraint as shown to users.
    """

    keys: tuple[str, ...]
    holds: Callable[..., bool]
    rule: str


_RELATIONS = (
    _Relation(
        ("timing.election_timeout_ms", "timing.heartbeat_ms"),
        lambda election, heartbeat: election[0] >= 3 * heartbeat,
        "must start at three times timing.heartbeat_ms or more, "
        "or a single late heartbeat starts an election",
    ),
    _Relation(
        ("timing.election_timeout_ms", "timing.heartbeat_ms"),
        lambda election, heartbeat: election[1] - election[0] >= heartbeat,
        "must be a range at least timing.heartbeat_ms wide, "
        "or elections keep ending in split votes",
    ),
    _Relation(
        ("timing.leader_wait_ms", "timing.request_timeout_ms"),
        lambda wait, timeout: wait < timeout,
        "must be below timing.request_timeout_ms, which includes this wait",
    ),
)


def check_relations(values: Mapping[str, Any]) -> list[str]:
    """Check the constraints that involve several settings.

    Args:
        values: Settings by key, with `members` as a tuple of `Member`. A constraint is skipped if
            one of its keys is absent.

    Returns:
        One message per problem, starting with the key.
    """
    problems = []
    for relation in _RELATIONS:
        if all(key in values for key in relation.keys):
            found = [values[key] for key in relation.keys]
            if not relation.holds(*found):
                shown = [list(value) if isinstance(value, tuple) else value for value in found]
                others = ", ".join(
                    f"{key} = {value}"
                    for key, value in zip(relation.keys[1:], shown[1:], strict=True)
                )
                problems.append(f"{relation.keys[0]}: {shown[0]} {relation.rule} ({others})")
    problems += [f"{key}: {problem}" for key, problem in check_limits(values)]
    problems += _check_addresses(values)
    problems += _check_members(values)
    problems += _check_secret(values)
    problems += _check_users_file(values)
    problems += _check_tls(values)
    return problems


def _check_addresses(values: Mapping[str, Any]) -> list[str]:
    listening = [key for key in values if key.startswith("listen.") and values[key]]
    problems = _check_unique((key, values[key]) for key in listening)
    if not values.get("listen.client", "unknown") and not values.get("listen.client_tls"):
        problems.append(
            "listen.client: is missing; allowed: host:port, or listen.client_tls instead"
        )
    return problems


def _check_members(values: Mapping[str, Any]) -> list[str]:
    members: tuple[Member, ...] | None = values.get(MEMBERS)
    if members is None:
        return []
    problems = _check_unique(
        (f"{MEMBERS}[{position}].id", member.id) for position, member in enumerate(members)
    )
    problems += _check_unique(
        (f"{MEMBERS}[{position}].{name}", getattr(member, name))
        for position, member in enumerate(members)
        for name in ("client", "peer")
    )
    problems += check_roles(members)
    known = [str(member.id) for member in members]
    node_id = values.get("node.id")
    if node_id is not None and node_id not in known:
        advice = did_you_mean(node_id, known) or f"; the members are {', '.join(known)}"
        problems.append(f"node.id: {node_id!r} is not one of the members{advice}")
    return problems


def check_roles(members: Iterable[Member]) -> list[str]:
    """Return why these members cannot form a cluster, if they cannot."""
    configuration = Configuration("", tuple(members))
    if not configuration.voters:
        return [f"{MEMBERS}: at least one must be a voter, but all are observers"]
    return [f"{MEMBERS}: {configuration.shortage}"] if configuration.shortage else []


def _check_unique(pairs: Iterable[tuple[str, str]]) -> list[str]:
    problems = []
    owners: dict[str, str] = {}
    for key, value in pairs:
        if value in owners:
            problems.append(f"{key}: {value!r} is already used by {owners[value]}")
        owners.setdefault(value, key)
    return problems


def _check_secret(values: Mapping[str, Any]) -> list[str]:
    if values.get("security.peer_secret_file", "unknown"):
        return []
    addresses = [values["listen.peer"]] if "listen.peer" in values else []
    addresses += [member.peer for member in values.get(MEMBERS, ())]
    outside = [address for address in addresses if not is_loopback(address)]
    if outside:
        reason = f"the peer address {outside[0]} is not a loopback address"
    elif values.get("security.password_file"):
        reason = "of security.password_file"
    elif (
        values.get("tls.client_certificates") == "required"
        and values.get("tls.peers") != "required"
    ):
        reason = 'of tls.client_certificates = "required"'
    else:
        return []
    advice = (
        "`raftkv init` writes such a file"
        if outside
        else 'see "Add a secret" in docs/reference/security.md'
    )
    return [f"security.peer_secret_file: is missing; it is required because {reason} ({advice})"]


def _check_users_file(values: Mapping[str, Any]) -> list[str]:
    if values.get("security.users_file") and not values.get("security.password_file", "unknown"):
        return ["security.password_file: is missing; it is required because of security.users_file"]
    return []


def _check_tls(values: Mapping[str, Any]) -> list[str]:
    """Report certificate files that are missing although a TLS setting needs them."""
    needing = {"tls.cert_file": _uses_tls(values), "tls.ca_file": _uses_ca(values)}
    needing["tls.key_file"] = needing["tls.cert_file"]
    return [
        f"{key}: is missing; it is required because of {users[0]}"
        for key, users in needing.items()
        if users and not values.get(key, "unknown")
    ]


def plain_ports(values: Mapping[str, Any]) -> dict[str, str]:
    """Find the ports that would carry data or passwords in plain text, although clients may not.

    Returns:
        For the TLS setting of each such port, the setting of its address.
    """
    if values.get("listen.client", "unknown") or not values.get("listen.client_tls"):
        return {}
    return {
        key: port
        for key, port in (("tls.peers", "listen.peer"), ("tls.admin", "listen.admin"))
        if values.get(key) == "off" and port in values and not is_loopback(values[port])
    }


def check_plain_ports(values: Mapping[str, Any], given: Container[str]) -> list[str]:
    """Report the `plain_ports` that nobody has chosen; `given` has the keys that were set."""
    return [
        f'{key}: is missing; clients must use TLS, but {port} would not; allowed: "required", or '
        '"off" for plain text'
        for key, port in plain_ports(values).items()
        if key not in given
    ]


def _uses_tls(values: Mapping[str, Any]) -> list[str]:
    users = ["listen.client_tls"] if values.get("listen.client_tls") else []
    return users + _enabled(values, "tls.peers", "tls.admin")


def _uses_ca(values: Mapping[str, Any]) -> list[str]:
    """Return the enabled settings that verify the other side's certificate."""
    return _enabled(values, "tls.client_certificates", "tls.peers")


def _enabled(values: Mapping[str, Any], *keys: str) -> list[str]:
    """Return `key = "value"` for each setting in `keys` whose value is not `off`."""
    return [f'{key} = "{values[key]}"' for key in keys if values.get(key, "off") != "off"]


def find_warnings(values: Mapping[str, Any], given: Container[str]) -> Iterator[str]:
    """Find settings that are valid but probably unintended.

    Args:
        values: Every setting, as in `check_relations`.
        given: Keys that were set explicitly.

    Yields:
        One message per warning, starting with the key.
    """
    members: tuple[Member, ...] = values[MEMBERS]
    voters = sum(member.voter for member in members)
    if voters % 2 == 0:
        counted = "" if voters == len(members) else " voters"
        yield (
            f"{MEMBERS}: a cluster of {voters}{counted} tolerates no more failures "
            f"({voters // 2 - 1}) than a cluster of {voters - 1}; use an odd number"
        )
    if values["tls.peers"] == "optional":
        yield (
            'tls.peers: "optional" accepts peers without TLS; switch to "required" once '
            "every node uses TLS"
        )
    sync = values["durability.sync"]
    if sync != "always":
        yield f'durability.sync: "{sync}" may lose acknowledged writes in a power cut'
    if sync != "interval" and "durability.sync_interval_ms" in given:
        yield 'durability.sync_interval_ms: has no effect without durability.sync = "interval"'
    own = next(member for member in members if member.id == values["node.id"])
    if not values["listen.client"] and not values["tls.client_address"]:
        bound = values["listen.client_tls"]
        if split_address(bound)[1] != split_address(own.client)[1]:
            yield (
                f"listen.client_tls: {bound} is the only client port, but {own.client} is "
                "advertised; set tls.client_address"
            )
    for name in ("client", "peer"):
        bound, advertised = values[f"listen.{name}"], getattr(own, name)
        if bound and is_loopback(bound) and not is_loopback(advertised):
            yield (
                f"listen.{name}: {bound} cannot be reached from other machines, "
                f"although {advertised} is advertised"
            )
