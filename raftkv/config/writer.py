"""Renders a `Config` as the text of a config file.

Invariant: loading the text gives the same `Config`, except that learners become voters: a file
has no such role. Settings that have their default value are omitted, so that the node picks up
better defaults from later versions.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from raftkv.config.cache_tables import table_of
from raftkv.config.loader import SECTIONS, SETTINGS
from raftkv.config.schema import Config
from raftkv.config.validation import plain_ports
from raftkv.types import OBSERVER_AND_WITNESS, Member

FILE_HEADER = """\
# One node of a raftkv cluster. Start it with: raftkv start --config FILE
# All settings, with ranges and defaults: docs/reference/config.md"""


def render_config(config: Config) -> str:
    """Return a config file with the members and every setting that differs from its default."""
    lines: dict[str, list[str]] = {section: [] for section in SECTIONS}
    values = {key: attrgetter(key)(config) for key in SETTINGS}
    must_be_given = plain_ports(values)
    for key, value in values.items():
        section, _, name = key.partition(".")
        if value != SETTINGS[key].default or key in must_be_given:
            lines[section].append(f"{name} = {_toml(value)}")
    tables = ["\n".join((f"[{section}]", *found)) for section, found in lines.items() if found]
    for rule in config.caches:
        fields = (f"{name} = {_toml(value)}" for name, value in table_of(rule).items())
        tables.append("\n".join(("[[caches]]", *fields)))
    return "\n\n".join((FILE_HEADER, *tables, render_members(config.members))) + "\n"


def render_members(members: Iterable[Member]) -> str:
    """Return one [[members]] table per member."""
    tables = []
    for member in members:
        fields = {"id": member.id, "client": member.client, "peer": member.peer}
        if member.role in OBSERVER_AND_WITNESS:
            fields["role"] = member.role.value
        lines = (f"{name} = {quoted(value)}" for name, value in fields.items())
        tables.append("\n".join(("[[members]]", *lines)))
    return "\n\n".join(tables)


def quoted(text: str) -> str:
    """Quote `text` as a TOML string."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + "".join(_escape_control(char) for char in escaped) + '"'


def _escape_control(char: str) -> str:
    return f"\\u{ord(char):04x}" if ord(char) < 32 or ord(char) == 127 else char


def _toml(value: str | int | tuple[int, int]) -> str:
    if isinstance(value, str):
        return quoted(value)
    if isinstance(value, bool):
        return str(value).lower()
    return str(list(value) if isinstance(value, tuple) else value)
