"""Cluster-wide settings, stored as replicated state.

The leader logs the value in its config file. A value that was set at run time overrides it until it
is reset. A setting that has neither is absent, and its value is empty.

The file values of the limits are logged by LIMIT_DATASET and COMPACT, which older versions have
too, and those of the time limits not at all. A limit therefore appears here only while it is
overridden. What this module accepts is part of the log format.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from raftkv.config.event_flags import normalize_event_flags

KEYSPACE_EVENTS: Final = b"notify-keyspace-events"
DURABLE_PUBSUB: Final = b"durable-pubsub"
MAXMEMORY: Final = b"maxmemory"
HISTORY_REVISIONS: Final = b"history-revisions"
HISTORY_BYTES: Final = b"history-bytes-max"
COMMAND_TIMEOUT: Final = b"command-timeout-ms"
SCRIPT_TIMEOUT: Final = b"script-timeout-ms"
_LIMITS: Final = (MAXMEMORY, HISTORY_REVISIONS, HISTORY_BYTES, COMMAND_TIMEOUT, SCRIPT_TIMEOUT)
# Those whose file value CONFIGURE logs.
FROM_FILES: Final = (KEYSPACE_EVENTS, DURABLE_PUBSUB)
_DIGITS_MAX: Final = 18


class SettingValues(NamedTuple):
    """The values of one setting.

    Attributes:
        configured: The value in the leader's config file; empty for all limits but `maxmemory`.
        override: The value that was set at run time, if any.
        baseline: The file value that `override` is meant to replace, once the leader has logged it;
            from cluster version 5. A file with a third value is ignored, which earns a warning.
    """

    configured: bytes = b""
    override: bytes | None = None
    baseline: bytes | None = None


UNSET: Final = SettingValues()

# By name; never modified.
type Settings = Mapping[bytes, SettingValues]


def checked_value(name: object, value: object) -> bytes | None:
    """Return a logged value in its normal form; a limit is a decimal number.

    Raises:
        TypeError, ValueError: The setting is unknown, or the value is invalid.
    """
    if name not in (*FROM_FILES, *_LIMITS) or not (value is None or type(value) is bytes):
        raise TypeError("unknown setting, or a value of a wrong type")
    if value is None:
        return None
    if name == KEYSPACE_EVENTS:
        return normalize_event_flags(value.decode()).encode()
    if name == DURABLE_PUBSUB:
        if value not in (b"", b"no", b"yes"):
            raise ValueError("a switch is neither yes nor no")
        return value
    if not value.isdigit() or len(value) > _DIGITS_MAX:
        raise ValueError("a limit is not a non-negative integer")
    return b"%d" % int(value)


def checked_setting(
    name: bytes, configured: bytes, override: bytes | None, baseline: bytes | None = None
) -> SettingValues:
    """Return a setting that was read from a snapshot; raises like `checked_value`."""
    if name in _LIMITS and override is None:
        raise ValueError("a limit is stored without a run-time value")
    is_kept = name in (*FROM_FILES, MAXMEMORY)
    return SettingValues(
        checked_value(name, configured if is_kept else None) or b"",
        checked_value(name, override),
        checked_value(name, baseline),
    )


def limit_in_force(settings: Settings, name: bytes, configured: int) -> int:
    """Return the run-time value of a limit, or `configured` if it has none."""
    override = settings.get(name, UNSET).override
    return configured if override is None else int(override)


def event_flags(settings: Settings) -> str:
    """Return the value of `notify-keyspace-events` that is in force."""
    setting = settings.get(KEYSPACE_EVENTS, UNSET)
    return (setting.configured if setting.override is None else setting.override).decode()


def logs_messages(settings: Settings) -> bool:
    """Whether `durable-pubsub` is on."""
    setting = settings.get(DURABLE_PUBSUB, UNSET)
    return (setting.override or setting.configured) == b"yes"


def with_setting(settings: Settings, name: bytes, setting: SettingValues) -> Settings:
    """Return the settings with one replaced."""
    others = {key: one for key, one in settings.items() if key != name}
    return others if setting == UNSET else {**others, name: setting}
