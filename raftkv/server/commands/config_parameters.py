"""The parameters of CONFIG GET and CONFIG SET, by their Redis names.

A parameter is listed only if raftkv has an equivalent, and it reports the real value. There are
four kinds:

* mutable: changes last until the node stops, because no file is rewritten, except that
  `notify-keyspace-events` goes through the log (`pipeline.shared_settings`);
* ignored: clients cannot observe them, so any value valid in Redis is accepted and has no effect;
* derived: clients may rely on them, so only the current value is accepted, and the error names what
  controls it;
* immutable, as in Redis.

Redis has no per-user or per-address limits. They use raftkv's setting names, with `-` for `_`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftkv.config.event_flags import normalize_event_flags
from raftkv.config.limits import QuotaLimits, parse_user_overrides
from raftkv.config.schema import Config
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.state.collection import LISTPACK_BYTES_MAX, LISTPACK_ENTRIES_MAX
from raftkv.server.auth.quotas import Quotas
from raftkv.server.clients.registry import ClientRegistry
from raftkv.server.diagnostics.node_info import NodeInfo
from raftkv.server.diagnostics.slowlog_sampler import SlowlogSampler
from raftkv.server.ports import ReplicaControl
from raftkv.server.push.keyspace_events import KeyspaceEvents

# Applies a validated value.
Change = Callable[[], None]
_LONG_MAX: Final = 2**63 - 1
_SLOW_LOG_MAX: Final = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterOwners:
    """The components that hold the parameters' values."""

    config: Config
    replica: ReplicaControl
    clients: ClientRegistry[Any]
    quotas: Quotas
    slow_requests: SlowlogSampler
    info: NodeInfo
    keyspace_events: KeyspaceEvents


class ConfigParameters:
    """Reads and changes the parameters in `SETTINGS` by name."""

    def __init__(self, owners: ParameterOwners) -> None:
        self._owners = owners

    def get(self, name: str) -> str:
        return SETTINGS[name].value(self._owners)

    def prepare(self, name: str, value: str) -> Change:
        """Validate a new value and return the function that applies it.

        Raises:
            ValueError: The value is rejected; the message gives the reason.
        """
        return SETTINGS[name].prepare(self._owners, value)


class Setting(NamedTuple):
    """One parameter.

    Attributes:
        value: Returns the current value.
        prepare: Validates a new value and returns the function that applies it. Raises ValueError
            with the reason for a rejection.
    """

    value: Callable[[ParameterOwners], str]
    prepare: Callable[[ParameterOwners, str], Change]


# Python refuses to convert integers with thousands of digits.
_DIGITS_MAX: Final = 100


def _no_change() -> None:
    """Change nothing."""


def _parse_number(text: str, low: int, high: int) -> int:
    if not text.removeprefix("-").isdecimal() or not text.isascii() or len(text) > _DIGITS_MAX:
        raise ValueError("argument couldn't be parsed into an integer")
    if not low <= int(text) <= high:
        raise ValueError(f"argument must be between {low} and {high} inclusive")
    return int(text)


def _number(
    owner: Callable[[ParameterOwners], object], attribute: str, low: int, high: int
) -> Setting:
    """Return a mutable integer parameter that is stored in an attribute of its owner."""

    def prepare(owners: ParameterOwners, text: str) -> Change:
        number = _parse_number(text, low, high)
        return lambda: setattr(owner(owners), attribute, number)

    return Setting(lambda owners: str(getattr(owner(owners), attribute)), prepare)


def _ignored_number(value: int, low: int = 0, high: int = _LONG_MAX) -> Setting:
    """Return an integer parameter that is validated and then ignored."""

    def prepare(_: ParameterOwners, text: str) -> Change:
        _parse_number(text, low, high)
        return _no_change

    return Setting(lambda _: str(value), prepare)


def _ignored_switch(value: str) -> Setting:
    """Return a yes/no parameter that is validated and then ignored."""

    def prepare(_: ParameterOwners, text: str) -> Change:
        if text.lower() not in ("yes", "no"):
            raise ValueError("argument must be 'yes' or 'no'")
        return _no_change

    return Setting(lambda _: value, prepare)


def _derived(value: Callable[[ParameterOwners], str], reason: str) -> Setting:
    """Return a parameter that accepts only its current value, and otherwise fails with `reason`."""

    def prepare(owners: ParameterOwners, text: str) -> Change:
        if text.lower() != value(owners).lower():
            raise ValueError(reason)
        return _no_change

    return Setting(value, prepare)


def _immutable(value: Callable[[ParameterOwners], str]) -> Setting:
    """Return a parameter that is immutable in Redis too."""

    def prepare(_owners: ParameterOwners, _text: str) -> Change:
        raise ValueError("can't set immutable config")

    return Setting(value, prepare)


def _listen_host(owners: ParameterOwners) -> str:
    return owners.config.listen.client.rpartition(":")[0].strip("[]")


def _sync(owners: ParameterOwners) -> str:
    names = {"always": "always", "interval": "everysec", "never": "no"}
    return names[owners.config.durability.sync]


def _buffer_limits(owners: ParameterOwners) -> str:
    limits = owners.config.limits
    return (
        f"normal {limits.output_buffer_bytes_max} 0 0 slave 0 0 0 "
        f"pubsub {limits.push_buffer_bytes_max} 0 0"
    )


def _change_clients_max(owners: ParameterOwners, text: str) -> Change:
    number = _parse_number(text, 1, 1_000_000)
    possible = owners.clients.clients_possible
    if number > possible:
        raise ValueError(
            f"the file descriptor limit allows at most {possible} clients, got {number}"
        )
    return lambda: setattr(owners.clients, "clients_max", number)


def _change_events(owners: ParameterOwners, text: str) -> Change:
    flags = normalize_event_flags(text)
    return lambda: owners.keyspace_events.queue.set_override(flags)


_MAXMEMORY_REASON: Final = "set limits.maxmemory in the config file; the leader's value applies"
_LOG_REASON: Final = (
    "every write is logged before its reply and synced according to durability.sync"
)


def _change_exceptions(owners: ParameterOwners, text: str) -> Change:
    parse_user_overrides(text)
    return lambda: owners.quotas.change_exceptions(text, owners.clients.all())


def _cap(owner: str, name: str) -> Setting:
    """Return the CONFIG parameter for a per-user or per-address limit."""
    high = 1_000_000 if name == "clients_max" else 1 << 50

    def prepare(owners: ParameterOwners, text: str) -> Change:
        number = _parse_number(text, 0, high)
        return lambda: owners.quotas.change(owner, name, number, owners.clients.all())

    return Setting(lambda owners: str(getattr(owners.quotas.of_all[owner], name)), prepare)


SETTINGS: Final[dict[str, Setting]] = {
    "activedefrag": _derived(lambda _: "no", "active defragmentation is not supported"),
    "activerehashing": _ignored_switch("no"),
    "aof-rewrite-incremental-fsync": _ignored_switch("yes"),
    "appendfsync": _derived(_sync, "set durability.sync in each node's config file"),
    # Every write is logged before it is acknowledged, and synced according to `appendfsync`.
    "appendonly": _derived(lambda _: "yes", _LOG_REASON),
    "auto-aof-rewrite-min-size": _ignored_number(0),
    "auto-aof-rewrite-percentage": _ignored_number(0),
    "bind": _immutable(_listen_host),
    # No command can block the node indefinitely, so there is no BUSY state.
    "busy-reply-threshold": _ignored_number(0),
    "client-output-buffer-limit": _derived(
        _buffer_limits,
        "set limits.output_buffer_bytes_max and limits.push_buffer_bytes_max in the config file",
    ),
    "cluster-allow-reads-when-down": _immutable(lambda _: "no"),
    "cluster-enabled": _immutable(lambda _: "yes"),
    "cluster-node-timeout": _immutable(
        lambda owners: str(owners.config.timing.election_timeout_ms[0])
    ),
    "cluster-require-full-coverage": _immutable(lambda _: "yes"),
    "databases": _immutable(lambda _: str(DATABASES)),
    "dir": _immutable(lambda owners: owners.config.node.data_dir),
    "dynamic-hz": _ignored_switch("no"),
    "hash-max-listpack-entries": _ignored_number(LISTPACK_ENTRIES_MAX),
    "hash-max-listpack-value": _ignored_number(LISTPACK_BYTES_MAX),
    "hash-max-ziplist-entries": _ignored_number(LISTPACK_ENTRIES_MAX),
    "hash-max-ziplist-value": _ignored_number(LISTPACK_BYTES_MAX),
    "hll-sparse-max-bytes": _ignored_number(0),
    # The server's timer fires 20 times per second.
    "hz": _ignored_number(20, 1, 2**31 - 1),
    "io-threads": _immutable(lambda _: "1"),
    "latency-monitor-threshold": _number(
        lambda owners: owners.slow_requests, "latency_threshold_ms", 0, _LONG_MAX
    ),
    "latency-tracking": _derived(
        lambda _: "no", "commands run in batches and are not timed individually"
    ),
    "lazyfree-lazy-eviction": _ignored_switch("yes"),
    "lazyfree-lazy-expire": _ignored_switch("yes"),
    "lazyfree-lazy-server-del": _ignored_switch("yes"),
    "lazyfree-lazy-user-del": _ignored_switch("yes"),
    "lazyfree-lazy-user-flush": _ignored_switch("yes"),
    "list-compress-depth": _ignored_number(0),
    "list-max-listpack-size": _ignored_number(LISTPACK_ENTRIES_MAX, -(2**31)),
    "list-max-ziplist-size": _ignored_number(LISTPACK_ENTRIES_MAX, -(2**31)),
    "lua-time-limit": _ignored_number(0),
    "maxclients": Setting(lambda owners: str(owners.clients.places), _change_clients_max),
    # The effective limit, set through the log; another leader may be configured differently.
    "maxmemory": _derived(
        lambda owners: str(owners.replica.status().dataset_bytes_max), _MAXMEMORY_REASON
    ),
    "maxmemory-clients": _number(lambda owners: owners.clients, "clients_memory_max", 0, 1 << 50),
    "maxmemory-policy": _derived(
        lambda _: "noeviction",
        "eviction is not supported: writes are rejected above limits.maxmemory",
    ),
    "maxmemory-samples": _ignored_number(5, 1, 2**31 - 1),
    "min-replicas-to-write": _derived(
        lambda owners: str(owners.replica.configuration.quorum - 1),
        "a write is always acknowledged once a majority of the voters has it",
    ),
    "no-appendfsync-on-rewrite": _ignored_switch("no"),
    "notify-keyspace-events": Setting(
        lambda owners: owners.keyspace_events.setting, _change_events
    ),
    "port": _immutable(lambda owners: str(owners.info.port)),
    "proto-max-bulk-len": _immutable(lambda owners: str(owners.config.limits.request_bytes_max)),
    "rdb-save-incremental-fsync": _ignored_switch("yes"),
    "rdbchecksum": _immutable(lambda _: "yes"),
    "rdbcompression": _ignored_switch("yes"),
    "repl-backlog-size": _ignored_number(0),
    "save": _derived(lambda _: "", f"{_LOG_REASON}; limits.snapshot_log_bytes controls snapshots"),
    "set-max-intset-entries": _ignored_number(512),
    "slowlog-log-slower-than": _number(
        lambda owners: owners.slow_requests, "log_slower_than_us", -1, _LONG_MAX
    ),
    "slowlog-max-len": _number(
        lambda owners: owners.slow_requests.log, "length_max", 0, _SLOW_LOG_MAX
    ),
    "stream-node-max-bytes": _ignored_number(0),
    "stream-node-max-entries": _ignored_number(0),
    # Linux accepts at most 32,767 seconds.
    "tcp-keepalive": _number(lambda owners: owners.clients, "keepalive_seconds", 0, 32_767),
    "timeout": _number(lambda owners: owners.clients, "idle_seconds_max", 0, 31_536_000),
    "zset-max-listpack-entries": _ignored_number(LISTPACK_ENTRIES_MAX),
    "zset-max-listpack-value": _ignored_number(LISTPACK_BYTES_MAX),
    "zset-max-ziplist-entries": _ignored_number(LISTPACK_ENTRIES_MAX),
    "zset-max-ziplist-value": _ignored_number(LISTPACK_BYTES_MAX),
}
SETTINGS["user-exceptions"] = Setting(lambda owners: owners.quotas.exceptions, _change_exceptions)
SETTINGS.update(
    {
        f"{owner}_{name}".replace("_", "-"): _cap(owner, name)
        for owner in ("address", "user")
        for name in QuotaLimits._fields
    }
)
