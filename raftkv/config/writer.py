"""Renders a `Config` as the text of a config file.

Invariant: loading the text gives the same `Config`, except that learners become voters: a file
has no such role. Settings that have their default value are omitted, so that the node picks up
better defaults from later versions.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import Any

from raftkv.config.cache_tables import table_of
from raftkv.config.loader import SETTINGS
from raftkv.config.schema import Config
from raftkv.config.validation import plain_ports
from raftkv.types import OBSERVER_AND_WITNESS, Member

FILE_HEADER = """\
# One node of a raftkv cluster. Start it with: raftkv start --config FILE
# All settings, with ranges and defaults: docs/reference/config.md"""


def render_config(config: Config) -> str:
    """Return a config file with the members and every setting that differs from its default."""
    tables: dict[str, Any] = {}
    values = {key: attrgetter(key)(config) for key in SETTINGS}
    must_be_given = plain_ports(values)
    for key, value in values.items():
        section, _, name = key.partition(".")
        if value != SETTINGS[key].default or key in must_be_given:
            tables.setdefault(section, {})[name] = value
    if config.caches:
        tables["caches"] = [table_of(rule) for rule in config.caches]
    return "\n\n".join((FILE_HEADER, _toml(tables), render_members(config.members))) + "\n"


def render_members(members: Iterable[Member]) -> str:
    """Return one [[members]] table per member."""
    tables = []
    for member in members:
        tables.append({"id": member.id, "client": member.client, "peer": member.peer})
        if member.role in OBSERVER_AND_WITNESS:
            tables[-1]["role"] = member.role.value
    return _toml({"members": tables})


def quoted(text: str) -> str:
    """Quote `text` as a TOML string."""
    return _toml({"text": text}).removeprefix("text = ")


def _toml(document: dict[str, Any]) -> str:
    import tomlkit  # imported lazily: most nodes never write a config

    return tomlkit.dumps(document).removesuffix("\n")
