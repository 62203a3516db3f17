"""Commands that change cluster-wide settings; see `state.settings`."""

from __future__ import annotations

import enum
from typing import Final

from raftkv.config.event_flags import normalize_event_flags
from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.settings import KEYSPACE_EVENTS, UNSET, with_setting

_SHOWN_BYTES_MAX: Final = 128


class Source(enum.IntEnum):
    """Where a setting's value comes from, in `Opcode.CONFIGURE`; part of the log format."""

    FILE = 0
    RUN_TIME = 1


def configure(keyspace: Keyspace, command: Command) -> object:
    """Set or reset a cluster-wide setting.

    Operands: Source, name, value or nil to reset a value that was set at run time.
    """
    _, source, name, value = command
    if name != KEYSPACE_EVENTS or not (value is None or type(value) is bytes):
        raise TypeError("unknown setting, or a value of a wrong type")
    text = None if value is None else normalize_event_flags(value.decode()).encode()
    before = keyspace.system.settings.get(name, UNSET)
    if Source(source) is Source.FILE:
        setting = before._replace(configured=text or b"")
    else:
        setting = before._replace(override=text)
    keyspace.system.settings = with_setting(keyspace.system.settings, name, setting)
    return OK


def parse_raft_config(arguments: list[bytes], _limits: Limits) -> Command:
    """RAFT CONFIG SET name value | RESET name"""
    action, name, *values = arguments[2:]
    if (action.upper(), len(values)) not in ((b"SET", 1), (b"RESET", 0)):
        raise CommandError("ERR syntax error")
    if name.lower() != KEYSPACE_EVENTS:
        shown = name[:_SHOWN_BYTES_MAX].decode("utf-8", "backslashreplace")
        raise CommandError(
            f"ERR only {KEYSPACE_EVENTS.decode()} can be set for the whole cluster, got '{shown}'"
        )
    try:
        value = normalize_event_flags(values[0].decode("latin-1")).encode() if values else None
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None
    return (int(Opcode.CONFIGURE), int(Source.RUN_TIME), KEYSPACE_EVENTS, value)


HANDLERS: Final[dict[Opcode, Handler]] = {Opcode.CONFIGURE: configure}
