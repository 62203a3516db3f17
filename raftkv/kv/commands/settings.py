"""Commands that change cluster-wide settings; see `state.system.settings`."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

from raftkv.config.event_flags import normalize_event_flags
from raftkv.config.run_time import CLUSTER_WIDE, parse_limit, parse_switch
from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import UNLIMITED
from raftkv.kv.state.system.settings import (
    DURABLE_PUBSUB,
    FROM_FILES,
    KEYSPACE_EVENTS,
    MAXMEMORY,
    UNSET,
    SettingValues,
    checked_value,
    with_setting,
)

_SHOWN_BYTES_MAX: Final = 128


class SettingOrigin(enum.IntEnum):
    """Where a setting's value comes from, in `Opcode.CONFIGURE`; part of the log format."""

    FILE = 0
    RUN_TIME = 1
    BASELINE = 2  # from cluster version 5


def configure(keyspace: Keyspace, command: Command) -> object:
    """Set or reset cluster-wide settings, all or none.

    Operands: SettingOrigin, then one or more of: name, value or nil to reset a run-time value.
    """
    source, names = SettingOrigin(command[1]), command[2::2]
    if not names or (source is SettingOrigin.FILE and (names[1:] or names[0] not in FROM_FILES)):
        raise TypeError("no setting, or one whose file value is logged by another command")
    values = [checked_value(*pair) for pair in zip(names, command[3::2], strict=True)]
    for name, value in zip(names, values, strict=True):
        before = keyspace.system.settings.get(name, UNSET)
        if source is SettingOrigin.FILE:
            setting = before._replace(configured=value or b"")
        elif source is SettingOrigin.BASELINE:
            # A reset may have overtaken this entry.
            setting = before if before.override is None else before._replace(baseline=value)
        elif name == MAXMEMORY:
            configured = before.configured or b"%d" % keyspace.dataset.maxmemory
            keyspace.dataset.set_limit(int(configured if value is None else value))
            setting = UNSET if value is None else SettingValues(configured, value)
        else:
            setting = SettingValues(before.configured, value)
        keyspace.system.settings = with_setting(keyspace.system.settings, name, setting)
    return OK


def limit_dataset(keyspace: Keyspace, command: Command) -> object:
    """Set the dataset's size limit. Operands: `maxmemory` in bytes, 0 for no limit.

    While a run-time value overrides it, the limit is only recorded, for a later reset.
    """
    bytes_max = command[1]
    if bytes_max.__class__ is not int or bytes_max < 0:
        raise TypeError("the logged maxmemory is not a non-negative integer")
    system = keyspace.system
    overridden = system.settings.get(MAXMEMORY)
    if overridden is None:
        keyspace.dataset.set_limit(bytes_max)
    else:
        setting = overridden._replace(configured=b"%d" % bytes_max)
        system.settings = with_setting(system.settings, MAXMEMORY, setting)
    return OK


def limit_memory(keyspace: Keyspace, command: Command) -> object:
    """Set the dataset size that the nodes have memory for.

    Operands: bytes, 0 for no limit; from cluster version 7, the ceiling unless there is none.
    """
    dataset, ceiling = keyspace.dataset, 0
    if len(command) == 3:
        if command[2].__class__ is not int or not 0 < command[2] < UNLIMITED:
            raise TypeError("the logged ceiling is not a positive integer")
        # It is not lowered below the data, which would take the consumers' allowance away.
        ceiling = max(command[2], min(dataset.ceiling, dataset.used))
        command = command[:2]
    _, capacity = command
    if capacity.__class__ is not int or capacity < 0:
        raise TypeError("the logged capacity is not a non-negative integer")
    dataset.set_capacity(capacity, ceiling)
    return OK


def logged_value(name: str, text: str, limits: Limits) -> bytes:
    """Validate a new value of a cluster-wide setting, and return it as the log holds it.

    Raises:
        ValueError: The value is rejected; the message gives the reason.
    """
    if name == KEYSPACE_EVENTS.decode():
        return normalize_event_flags(text).encode()
    if name == DURABLE_PUBSUB.decode():
        return parse_switch(text).encode()
    return b"%d" % parse_limit(name, text, limits)


def parse_raft_config(arguments: list[bytes], limits: Limits) -> Command:
    """RAFT CONFIG SET name value [name value ...] | RESET name [name ...]"""
    action, rest = arguments[2].upper(), arguments[3:]
    pairs: Sequence[tuple[bytes, bytes | None]]
    if action == b"SET" and len(rest) % 2 == 0:
        pairs = [*zip(rest[::2], rest[1::2], strict=True)]
    elif action == b"RESET":
        pairs = [(name, None) for name in rest]
    else:
        raise CommandError("ERR syntax error")
    values: dict[bytes, bytes | None] = {}
    for given, value in pairs:
        name = given[:_SHOWN_BYTES_MAX].decode("utf-8", "backslashreplace").lower()
        if name not in CLUSTER_WIDE:
            raise CommandError(
                f"ERR the settings of the whole cluster are {', '.join(CLUSTER_WIDE)}; got '{name}'"
            )
        try:
            if name.encode() in values:
                raise ValueError("duplicate parameter")
            values[name.encode()] = (
                None if value is None else logged_value(name, value.decode("latin-1"), limits)
            )
        except ValueError as error:
            raise CommandError(f"ERR invalid value for '{name}': {error}") from None
    operands = (one for pair in values.items() for one in pair)
    return (int(Opcode.CONFIGURE), int(SettingOrigin.RUN_TIME), *operands)


OPERATIONS: Final = {
    Opcode.CONFIGURE: Operation(configure, NO_KEYS, Cost.SMALL),
    Opcode.LIMIT_DATASET: Operation(limit_dataset, NO_KEYS, Cost.SMALL),
    Opcode.LIMIT_MEMORY: Operation(limit_memory, NO_KEYS, Cost.SMALL),
}
