"""Cluster-wide settings, stored as replicated state.

The leader logs the value in its config file. A value that was set at run time overrides it until it
is reset. A setting that has neither is absent, and its value is empty.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

KEYSPACE_EVENTS: Final = b"notify-keyspace-events"


class Setting(NamedTuple):
    """The values of one setting.

    Attributes:
        configured: The value in the leader's config file.
        override: The value that was set at run time, if any.
    """

    configured: bytes = b""
    override: bytes | None = None


UNSET: Final = Setting()

# By name; never modified.
Settings: TypeAlias = Mapping[bytes, Setting]


def with_setting(settings: Settings, name: bytes, setting: Setting) -> Settings:
    """Return the settings with one replaced."""
    others = {key: one for key, one in settings.items() if key != name}
    return others if setting == UNSET else {**others, name: setting}
