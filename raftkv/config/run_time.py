"""The settings that CONFIG SET can change, under their Redis names, and the parser for limits.

A setting that Redis lacks has raftkv's name, with `-` for `_`. The reference marks each setting by
this table.
"""

from __future__ import annotations

import enum
from dataclasses import asdict
from typing import Final, NamedTuple, get_type_hints

from raftkv.config.limit_relations import check_limits
from raftkv.config.limits import Limits, QuotaLimits
from raftkv.config.schema import TimingConfig
from raftkv.config.units import parse_quantity

# Python refuses to convert integers with thousands of digits.
_DIGITS_MAX: Final = 100
_LIMIT_TYPES: Final = {
    f"{section}.{name}": kind
    for section, fields in (("limits", Limits), ("timing", TimingConfig))
    for name, kind in get_type_hints(fields, include_extras=True).items()
}


class Scope(enum.Enum):
    """Where a value that is set at run time holds."""

    NODE = "node"  # on one node, until it stops
    CLUSTER = "cluster"  # on all nodes, until it is reset


class Changeable(NamedTuple):
    """A parameter of CONFIG SET.

    Attributes:
        key: Its setting in the config file; empty if it has none.
        scope: Where a change holds.
    """

    key: str
    scope: Scope = Scope.NODE


CHANGEABLE: Final[dict[str, Changeable]] = {
    "maxmemory": Changeable("limits.maxmemory", Scope.CLUSTER),
    "history-revisions": Changeable("limits.history_revisions", Scope.CLUSTER),
    "history-bytes-max": Changeable("limits.history_bytes_max", Scope.CLUSTER),
    "notify-keyspace-events": Changeable("notifications.keyspace_events", Scope.CLUSTER),
    "durable-pubsub": Changeable("notifications.durable_pubsub", Scope.CLUSTER),
    "command-timeout-ms": Changeable("timing.command_timeout_ms", Scope.CLUSTER),
    "script-timeout-ms": Changeable("timing.script_timeout_ms", Scope.CLUSTER),
    "loglevel": Changeable("log.level"),
    "maxclients": Changeable("limits.clients_max"),
    "maxmemory-clients": Changeable("limits.maxmemory_clients"),
    "timeout": Changeable("limits.idle_seconds_max"),
    "client-output-buffer-limit": Changeable("limits.push_buffer_bytes_max"),
    "snapshot-log-bytes": Changeable("limits.snapshot_log_bytes"),
    "snapshot-log-percent": Changeable("limits.snapshot_log_percent"),
    **{
        f"{owner}_{name}".replace("_", "-"): Changeable(f"limits.{owner}_{name}")
        for owner in ("address", "user")
        for name in QuotaLimits._fields
    },
    "user-exceptions": Changeable("limits.user_exceptions"),
    "latency-monitor-threshold": Changeable(""),
    "slowlog-log-slower-than": Changeable(""),
    "slowlog-max-len": Changeable(""),
    "tcp-keepalive": Changeable(""),
}
CLUSTER_WIDE: Final = tuple(name for name, one in CHANGEABLE.items() if one.scope is Scope.CLUSTER)


def parse_number(text: str, low: int, high: int, unit: str = "") -> int:
    """Parse an integer from `low` to `high`; a size or a time may have a suffix, as in the file.

    Raises:
        ValueError: With the reason in Redis' words.
    """
    is_size = unit.startswith("bytes")
    if text.removeprefix("-").isdecimal() and text.isascii() and len(text) <= _DIGITS_MAX:
        number = int(text)
    else:
        try:
            number = parse_quantity(text if text[-1:].isalpha() else "", unit)
        except ValueError:
            expected = "must be a memory value" if is_size else "couldn't be parsed into an integer"
            raise ValueError(f"argument {expected}") from None
    if not low <= number <= high:
        raise ValueError(f"argument must be between {low} and {high} inclusive")
    return number


def parse_switch(text: str) -> str:
    """Return `yes` or `no`; raise `ValueError` in Redis' words for anything else."""
    if text.lower() not in ("yes", "no"):
        raise ValueError("argument must be 'yes' or 'no'")
    return text.lower()


def parse_limit(name: str, text: str, limits: Limits) -> int:
    """Parse a new value of a limit in `[limits]` or `[timing]`, and check it as the loader would.

    Args:
        name: A key of `CHANGEABLE`.
        text: The value.
        limits: The other limits, which it must fit.

    Raises:
        ValueError: The value is malformed, out of range, or conflicts with another limit.
    """
    key = CHANGEABLE[name].key
    (kind,) = _LIMIT_TYPES[key].__metadata__
    number = parse_number(text, kind.low, kind.high, kind.unit)
    values = {f"limits.{field}": value for field, value in asdict(limits).items()}
    for outer, problem in check_limits(values | {key: number}):
        if key == outer or key in problem:
            raise ValueError(f"{outer} = {problem}")
    return number
