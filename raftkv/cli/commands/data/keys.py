"""Generic key commands: expiry, type, listing, renaming and copying."""

from __future__ import annotations

from itertools import islice
from typing import Any

import click

from raftkv.cli.options import Target, ValueCommand, data_options, target_options


def _conditions(function: Any) -> Any:
    """Add the condition flags of EXPIRE to a command."""
    for name, line in (
        ("lt", "Only if the new expiry is earlier than the current one."),
        ("gt", "Only if the new expiry is later than the current one."),
        ("xx", "Only if KEY has an expiry."),
        ("nx", "Only if KEY has no expiry."),
    ):
        function = click.option(f"--{name}", is_flag=True, help=line)(function)
    return function


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("seconds", type=int)
@_conditions
@data_options
def expire(key: str, seconds: int, target: Target, **conditions: bool) -> None:
    """Set the TTL of KEY in SECONDS; prints 1, or 0 if nothing was changed."""
    with target.open() as client:
        target.show(int(client.expire(key, seconds, **conditions)))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("milliseconds", type=int)
@_conditions
@data_options
def pexpire(key: str, milliseconds: int, target: Target, **conditions: bool) -> None:
    """Set the TTL of KEY in MILLISECONDS; prints 1, or 0 if nothing was changed."""
    with target.open() as client:
        target.show(int(client.pexpire(key, milliseconds, **conditions)))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def ttl(key: str, target: Target) -> None:
    """Print the seconds until KEY expires; -1 if it never does, -2 if it is missing."""
    with target.open() as client:
        target.show(client.ttl(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def pttl(key: str, target: Target) -> None:
    """Print the milliseconds until KEY expires; -1 if it never does, -2 if it is missing."""
    with target.open() as client:
        target.show(client.pttl(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def persist(key: str, target: Target) -> None:
    """Remove the expiry of KEY; prints 1, or 0 if nothing was changed."""
    with target.open() as client:
        target.show(int(client.persist(key)))


@click.command("type", cls=ValueCommand)
@click.argument("key")
@data_options
def type_(key: str, target: Target) -> None:
    """Print the type of KEY, or `none` if it is missing."""
    with target.open() as client:
        target.show(client.type(key))


@click.command(cls=ValueCommand)
@click.option(
    "--match", metavar="PATTERN", help="List only keys that match a pattern, such as user:*."
)
@click.option("--count", type=click.IntRange(min=1), default=1000, metavar="N",
              show_default=True, help="Number of keys to examine per page.")  # fmt: skip
@click.option("--type", "kind", metavar="KIND",
              help="List only keys of this type, such as hash or ReJSON-RL (JSON).")  # fmt: skip
@click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Stop after this many keys.")
@data_options
def scan(
    match: str | None, count: int, kind: str | None, limit: int | None, target: Target
) -> None:
    """Print all keys, one per line, page by page.

    A key that exists throughout the scan is printed at least once.
    """
    with target.open() as client:
        for number, key in enumerate(client.scan_iter(match=match, count=count, kind=kind), 1):
            target.show(key if target.json else [key])
            if number == limit:
                break


@click.command(cls=ValueCommand)
@click.argument("pattern", default="*")
@data_options
def keys(pattern: str, target: Target) -> None:
    """Print all keys that match PATTERN, one per line; with --json, a list."""
    with target.open() as client:
        target.show(client.keys(pattern))


@click.command("range", cls=ValueCommand)
@click.argument("start", default="")
@click.argument("end", default="")
@click.option("--prefix", help="Select keys by this prefix instead of START and END.")
@click.option("--rev", type=int, metavar="REVISION", help="Read the keys at this revision.")
@click.option("--limit", type=click.IntRange(1), help="Print at most this many keys.")
@click.option("--values", is_flag=True, help="Also print values; with --json, revisions too.")
@click.option("--count", is_flag=True, help="Print only the number of keys.")
@data_options
def range_(
    start: str, end: str, prefix: str | None, rev: int | None, limit: int | None,
    values: bool, count: bool, target: Target,
) -> None:  # fmt: skip
    """Print keys in order from START up to, but not including, END, as of one revision.

    Keys come one per line; with --values, a line for the key, then one for its value.
    With --json, the result is a list.
    """
    if prefix is not None and (start or end):
        raise click.UsageError("--prefix cannot be combined with START or END.")
    with target.open() as client:
        if count:
            target.show(client.range_count(start, end, prefix=prefix, revision=rev))
            return
        found = client.range_iter(start, end, prefix=prefix, revision=rev, keys_only=not values)
        items = list(islice(found, limit))
    if values and not target.json:
        items = [one for item in items for one in (item["key"], item["value"])]
    target.show(items)


@click.command(cls=ValueCommand)
@click.argument("source")
@click.argument("destination")
@click.option("--nx", is_flag=True, help="Rename only if DESTINATION does not exist.")
@data_options
def rename(source: str, destination: str, nx: bool, target: Target) -> None:
    """Rename the key SOURCE to DESTINATION."""
    with target.open() as client:
        if nx:
            target.show(int(client.renamenx(source, destination)))
        else:
            client.rename(source, destination)
            target.show("OK")


@click.command(cls=ValueCommand)
@click.argument("source")
@click.argument("destination")
@click.option("--replace", is_flag=True, help="Replace DESTINATION if it exists.")
@data_options
def copy(source: str, destination: str, replace: bool, target: Target) -> None:
    """Copy SOURCE to DESTINATION; prints 1, or 0 if nothing was copied."""
    with target.open() as client:
        target.show(int(client.copy(source, destination, replace=replace)))


@click.command(cls=ValueCommand)
@data_options
def dbsize(target: Target) -> None:
    """Print the number of keys."""
    with target.open() as client:
        target.show(client.dbsize())


@click.command(cls=ValueCommand)
@click.option("--yes", is_flag=True, help="Skip the confirmation; required in scripts.")
# A database in the URL is refused, because it would suggest that the others are spared.
@target_options
def flushall(yes: bool, target: Target) -> None:
    """Delete all keys, after confirmation."""
    target.confirm("Delete all keys of", "This deletes all keys of the cluster.", yes=yes)
    with target.open() as client:
        client.flushall()
    target.show("OK")
