"""Settings under the names of Redis: what each is here, and what becomes of another value.

A name appears only where something here corresponds to it, and its value is the truth. There are
four kinds:

* numbers that change while the node runs, until it stops, as no file is rewritten;
* those that change nothing that a client could notice: any value that Redis takes is accepted, and
  what is in force stays as it is;
* those that somebody would rely on: only the value in force is accepted, and the error says what
  decides instead;
* those that Redis itself does not change.

Redis has no limits for single users and addresses. Theirs have the names of the config, with `-`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftkv.config.limits import Caps, exceptions_in
from raftkv.config.schema import Config
from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.state.collection import LISTPACK_BYTES_MAX, LISTPACK_ENTRIES_MAX
from raftkv.server.auth.quotas import Quotas
from raftkv.server.clients.registry import Clients
from raftkv.server.diagnostics.node_info import NodeInfo
from raftkv.server.diagnostics.slowlog_sampler import SlowRuns
from raftkv.server.ports import ReplicaControl
from raftkv.server.push.keyspace_events import KeyspaceEvents, parse_flags, show_flags

# Puts a new value in force.
Change = Callable[[], None]
_LONG_MAX: Final = 2**63 - 1
_SLOW_LOG_MAX: Final = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterOwners:
    """The components that hold the parameters' values."""

    config: Config
    replica: ReplicaControl
    clients: Clients[Any]
    quotas: Quotas
    slow_runs: SlowRuns
    info: NodeInfo
    keyspace_events: KeyspaceEvents
    set_notify_flags: Callable[[frozenset[str]], None]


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
    """One name.

    Attributes:
        value: Returns what is in force.
        prepare: Checks another value and returns what puts it in force; raises ValueError
            with the reason why it is refused.
    """

    value: Callable[[ParameterOwners], str]
    prepare: Callable[[ParameterOwners, str], Change]


# Python does not convert thousands of digits.
_DIGITS_MAX: Final = 100


def _keep() -> None:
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
    """Return a number that is an attribute of a part of the service."""

    def prepare(owners: ParameterOwners, text: str) -> Change:
        number = _parse_number(text, low, high)
        return lambda: setattr(owner(owners), attribute, number)

    return Setting(lambda owners: str(getattr(owner(owners), attribute)), prepare)


def _idle_number(value: int, low: int = 0, high: int = _LONG_MAX) -> Setting:
    """Return a number without meaning here."""

    def prepare(_: ParameterOwners, text: str) -> Change:
        _parse_number(text, low, high)
        return _keep

    return Setting(lambda _: str(value), prepare)


def _idle_switch(value: str) -> Setting:
    """Return a switch without meaning here."""

    def prepare(_: ParameterOwners, text: str) -> Change:
        if text.lower() not in ("yes", "no"):
            raise ValueError("argument must be 'yes' or 'no'")
        return _keep

    return Setting(lambda _: value, prepare)


def _given(value: Callable[[ParameterOwners], str], reason: str) -> Setting:
    """Return a setting that clients may rely on, and that something else decides."""

    def prepare(owners: ParameterOwners, text: str) -> Change:
        if text.lower() != value(owners).lower():
            raise ValueError(reason)
        return _keep

    return Setting(value, prepare)


def _fixed(value: Callable[[ParameterOwners], str]) -> Setting:
    """Return a setting that does not change in Redis either."""

    def prepare(_owners: ParameterOwners, _text: str) -> Change:
        raise ValueError("can't set immutable config")

    return Setting(value, prepare)


def _listen_host(owners: ParameterOwners) -> str:
    return owners.config.listen.client.rpartition(":")[0].strip("[]")


def _sync(owners: ParameterOwners) -> str:
    words = {"always": "always", "interval": "everysec", "never": "no"}
    return words[owners.config.durability.sync]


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
    try:
        flags = parse_flags(text)
    except CommandError as error:
        raise ValueError(error.message.removeprefix("ERR ")) from None
    return lambda: owners.set_notify_flags(flags)


_OF_DATASET: Final = "set limits.maxmemory in the config file; the leader's value applies"
_OF_LOG: Final = "every write is logged before its reply and synced according to durability.sync"


def _change_exceptions(owners: ParameterOwners, text: str) -> Change:
    exceptions_in(text)
    return lambda: owners.quotas.change_exceptions(text, owners.clients.all())


def _cap(owner: str, name: str) -> Setting:
    """Return a limit of every user or address, which Redis does not have."""
    high = 1_000_000 if name == "clients_max" else 1 << 50

    def prepare(owners: ParameterOwners, text: str) -> Change:
        number = _parse_number(text, 0, high)
        return lambda: owners.quotas.change(owner, name, number, owners.clients.all())

    return Setting(lambda owners: str(getattr(owners.quotas.of_all[owner], name)), prepare)


SETTINGS: Final[dict[str, Setting]] = {
    "activedefrag": _given(lambda _: "no", "active defragmentation is not supported"),
    "activerehashing": _idle_switch("no"),
    "aof-rewrite-incremental-fsync": _idle_switch("yes"),
    "appendfsync": _given(_sync, "set durability.sync in each node's config file"),
    # Every write is in a log on disk before it is acknowledged as `appendfsync` says.
    "appendonly": _given(lambda _: "yes", _OF_LOG),
    "auto-aof-rewrite-min-size": _idle_number(0),
    "auto-aof-rewrite-percentage": _idle_number(0),
    "bind": _fixed(_listen_host),
    # No command holds up others until it is ended by hand.
    "busy-reply-threshold": _idle_number(0),
    "client-output-buffer-limit": _given(
        _buffer_limits,
        "set limits.output_buffer_bytes_max and limits.push_buffer_bytes_max in the config file",
    ),
    "cluster-allow-reads-when-down": _fixed(lambda _: "no"),
    "cluster-enabled": _fixed(lambda _: "yes"),
    "cluster-node-timeout": _fixed(lambda owners: str(owners.config.timing.election_timeout_ms[0])),
    "cluster-require-full-coverage": _fixed(lambda _: "yes"),
    "databases": _fixed(lambda _: str(DATABASES)),
    "dir": _fixed(lambda owners: owners.config.node.data_dir),
    "dynamic-hz": _idle_switch("no"),
    "hash-max-listpack-entries": _idle_number(LISTPACK_ENTRIES_MAX),
    "hash-max-listpack-value": _idle_number(LISTPACK_BYTES_MAX),
    "hash-max-ziplist-entries": _idle_number(LISTPACK_ENTRIES_MAX),
    "hash-max-ziplist-value": _idle_number(LISTPACK_BYTES_MAX),
    "hll-sparse-max-bytes": _idle_number(0),
    # Timers that fire 20 times a second.
    "hz": _idle_number(20, 1, 2**31 - 1),
    "io-threads": _fixed(lambda _: "1"),
    "latency-monitor-threshold": _number(lambda owners: owners.slow_runs, "spike_ms", 0, _LONG_MAX),
    "latency-tracking": _given(
        lambda _: "no", "commands run in batches and are not timed individually"
    ),
    "lazyfree-lazy-eviction": _idle_switch("yes"),
    "lazyfree-lazy-expire": _idle_switch("yes"),
    "lazyfree-lazy-server-del": _idle_switch("yes"),
    "lazyfree-lazy-user-del": _idle_switch("yes"),
    "lazyfree-lazy-user-flush": _idle_switch("yes"),
    "list-compress-depth": _idle_number(0),
    "list-max-listpack-size": _idle_number(LISTPACK_ENTRIES_MAX, -(2**31)),
    "list-max-ziplist-size": _idle_number(LISTPACK_ENTRIES_MAX, -(2**31)),
    "lua-time-limit": _idle_number(0),
    "maxclients": Setting(lambda owners: str(owners.clients.places), _change_clients_max),
    # The one in force, which the log has set; another leader may have another setting.
    "maxmemory": _given(lambda owners: str(owners.replica.status().dataset_bytes_max), _OF_DATASET),
    "maxmemory-clients": _number(lambda owners: owners.clients, "clients_memory_max", 0, 1 << 50),
    "maxmemory-policy": _given(
        lambda _: "noeviction",
        "eviction is not supported: writes are rejected above limits.maxmemory",
    ),
    "maxmemory-samples": _idle_number(5, 1, 2**31 - 1),
    "min-replicas-to-write": _given(
        lambda owners: str(owners.replica.configuration.quorum - 1),
        "a write is always acknowledged once a majority of the voters has it",
    ),
    "no-appendfsync-on-rewrite": _idle_switch("no"),
    "notify-keyspace-events": Setting(
        lambda owners: show_flags(owners.keyspace_events.flags), _change_events
    ),
    "port": _fixed(lambda owners: str(owners.info.port)),
    "proto-max-bulk-len": _fixed(lambda owners: str(owners.config.limits.request_bytes_max)),
    "rdb-save-incremental-fsync": _idle_switch("yes"),
    "rdbchecksum": _fixed(lambda _: "yes"),
    "rdbcompression": _idle_switch("yes"),
    "repl-backlog-size": _idle_number(0),
    "save": _given(lambda _: "", f"{_OF_LOG}; limits.snapshot_log_bytes controls snapshots"),
    "set-max-intset-entries": _idle_number(512),
    "slowlog-log-slower-than": _number(
        lambda owners: owners.slow_runs, "log_slower_than_us", -1, _LONG_MAX
    ),
    "slowlog-max-len": _number(lambda owners: owners.slow_runs.log, "length_max", 0, _SLOW_LOG_MAX),
    "stream-node-max-bytes": _idle_number(0),
    "stream-node-max-entries": _idle_number(0),
    # Linux takes no more than 32,767 seconds.
    "tcp-keepalive": _number(lambda owners: owners.clients, "keepalive_seconds", 0, 32_767),
    "timeout": _number(lambda owners: owners.clients, "idle_seconds_max", 0, 31_536_000),
    "zset-max-listpack-entries": _idle_number(LISTPACK_ENTRIES_MAX),
    "zset-max-listpack-value": _idle_number(LISTPACK_BYTES_MAX),
    "zset-max-ziplist-entries": _idle_number(LISTPACK_ENTRIES_MAX),
    "zset-max-ziplist-value": _idle_number(LISTPACK_BYTES_MAX),
}
SETTINGS["user-exceptions"] = Setting(lambda owners: owners.quotas.exceptions, _change_exceptions)
SETTINGS.update(
    {
        f"{owner}_{name}".replace("_", "-"): _cap(owner, name)
        for owner in ("address", "user")
        for name in Caps._fields
    }
)
