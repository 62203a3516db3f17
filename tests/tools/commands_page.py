"""Generates the manual's lists of commands from the command table, for `reference_tables`."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.commands.registry import standard_commands

TITLES = {
    "string": "Strings",
    "generic": "Keys",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "stream": "Streams",
    "json": "JSON",
    "search": "Search",
    "geo": "Geospatial indexes",
    "hyperloglog": "HyperLogLog",
    "bitmap": "Bitmaps",
    "transactions": "MULTI and WATCH",
    "kv": "Revisions, conditions and leases",
    "pubsub": "Pub/Sub",
    "scripting": "Lua scripts",
    "sessions": "Exactly-once writes",
    "server": "Server",
    "connection": "Connection",
    "cluster": "Cluster",
    "raft": "Raft",
    "sentinel": "Sentinel",
}
KINDS = ("log", "read", "local")


def _kind(spec: CommandSpec) -> str:
    kinds = {Kind.WRITE: "log", Kind.BLOCKING: "log", Kind.LOCAL: "local"}
    return kinds.get(Kind(spec.kind), "read")


def _specs(*, own: bool) -> list[CommandSpec]:
    """Return raftkv's own commands or those of Redis, without the mere containers and HELP."""
    return [
        spec
        for spec in standard_commands().all()
        if spec.name.startswith(("kv|", "raft|")) == own
        and not (spec.subcommands and spec.low > 1)
        and not spec.name.endswith("|help")
    ]


def _names(specs: list[CommandSpec]) -> str:
    """List commands, with the subcommands of each in parentheses."""
    commands: dict[str, list[str]] = {}
    for spec in specs:
        name, *subcommand = spec.name.upper().split("|")
        commands.setdefault(name, []).extend(f"`{one}`" for one in subcommand)
    return ", ".join(
        f"`{name}` ({', '.join(subcommands)})" if subcommands else f"`{name}`"
        for name, subcommands in commands.items()
    )


def redis_rows() -> Iterator[tuple[str, ...]]:
    """Yield each group's title, and its Redis commands of each of `KINDS`."""
    specs = _specs(own=False)
    for group, title in TITLES.items():
        if members := [spec for spec in specs if spec.group == group]:
            yield title, *(_names([one for one in members if _kind(one) == kind]) for kind in KINDS)


def own_rows() -> Iterator[tuple[str, ...]]:
    """Yield the syntax, kind and summary of each command that Redis lacks."""
    for spec in _specs(own=True):
        usage = f"{spec.name.upper().replace('|', ' ')} {spec.syntax}".strip()
        yield f"`{usage}`", _kind(spec), f"{spec.summary}."
