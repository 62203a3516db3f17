"""`raftkv watch`: print changes as they happen, until Ctrl-C.

The client's watch handles node failures.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Any

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.options import Target, data_options
from raftkv.client.watching import Change, WatchEvent
from raftkv.encoding.text import printable
from raftkv.errors import CommandError, CompactedError

_COLOURS = {"put": "green", "delete": "red", "expire": "yellow", "flush": "red"}


@click.command()
@click.argument("key")
@click.option(
    "--prefix", is_flag=True, help="Watch all keys that begin with KEY; '' for every key."
)
@click.option("--from", "from_revision", type=click.IntRange(min=1), metavar="REVISION",
              help="Start at this revision, unless it has been compacted.")  # fmt: skip
@click.option("--prev", is_flag=True, help="Also show the previous value.")
@click.option("--count", type=click.IntRange(min=1), metavar="N", help="Exit after N changes.")
@data_options
def watch(
    key: str,
    prefix: bool,
    from_revision: int | None,
    prev: bool,
    count: int | None,
    target: Target,
) -> None:
    """Print every change to KEY, one per line, until Ctrl-C.

    A line has the revision, the kind of change, the key and the new value of a string.
    Each change is printed exactly once, even if nodes are lost meanwhile. FLUSHALL is
    one line for all keys. The exit code is 1 if the history no longer holds changes
    that were missed.
    """
    left, begin = count, from_revision
    with target.open() as client, contextlib.suppress(KeyboardInterrupt):
        while True:
            try:
                with client.watch(
                    None if prefix else key,
                    prefix=key if prefix else None,
                    from_revision=begin,
                    prev=prev,
                ) as changes:
                    for change in changes:
                        _print(change, target)
                        left = None if left is None else left - 1
                        if left == 0:
                            return
            except CompactedError as error:
                flushed = error.oldest - 1
                # Raise if the requested start was already compacted, or no flush caused the gap.
                if error.reached < (from_revision or 0) or not _was_flushed(client, flushed):
                    raise
                _print_flush(flushed, target)
                begin = error.oldest


def _was_flushed(client: Client[bytes], revision: int) -> bool:
    """Whether the database was empty at `revision`, the oldest revision still retained."""
    try:
        return client.range_count(revision=revision) == 0
    except CommandError:
        return False  # Compacted further meanwhile: the watch fell too far behind.


def _print_flush(revision: int, target: Target) -> None:
    if target.json:
        terminal.echo_json({"revision": revision, "kind": "flush"})
    else:
        kind = click.style("flush", fg=_COLOURS["flush"]) if terminal.is_terminal() else "flush"
        click.echo(f"{revision} {kind} all keys were deleted")
    sys.stdout.flush()


def _print(change: Change[bytes], target: Target) -> None:
    for event in change.events:
        if target.json:
            terminal.echo_json(_as_object(change, event))
        else:
            _echo(change, event)
    sys.stdout.flush()


def _as_object(change: Change[bytes], event: WatchEvent[bytes]) -> dict[str, Any]:
    return {"revision": change.revision, **event._asdict()}


def _echo(change: Change[bytes], event: WatchEvent[bytes]) -> None:
    fields = [event.key]
    if event.kind == "put":
        fields.append(f"({event.type})".encode() if event.value is None else event.value)
    if event.previous is not None:
        fields += (b"<-", event.previous)
    rest = b" ".join(fields)
    if terminal.is_terminal():
        kind = click.style(event.kind, fg=_COLOURS[event.kind])
        click.echo(f"{change.revision} {kind} {printable(rest)}")
    else:
        # Keep one line per event whatever the value contains; use --json for exact values.
        head = f"{change.revision} {event.kind} ".encode()
        click.echo(head + rest.replace(b"\r", b"\\x0d").replace(b"\n", b"\\x0a"))
