"""String commands such as get, set and del, and `exec` for any other command.

Each opens a client, calls the method of the same name and prints the result.
"""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Any

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, ValueCommand, data_options
from raftkv.client.protocol import encode_text
from raftkv.errors import RaftKvError


@click.command(cls=ValueCommand)
@click.argument("key")
@click.option("--rev", type=int, metavar="REVISION", help="Read the value at this revision.")
@click.option("--raw", is_flag=True, help="Print only the value's bytes; fail if KEY is missing.")
@data_options
def get(key: str, rev: int | None, raw: bool, target: Target) -> None:
    """Print the value of KEY.

    A missing key is `(nil)` in a terminal, an empty line in a pipe and `null` with
    --json. Without --rev, KEY must hold a string; `raftkv json.get KEY` prints a document.
    """
    with target.open() as client:
        if rev is None:
            value: Any = client.get(key)
        else:
            entry = client.get_revision(key, rev)
            value = None if entry is None else entry["value"]
    if not raw:
        target.show(value)
    elif isinstance(value, bytes):
        click.echo(value, nl=False)
    else:
        problem = "does not exist" if value is None else "is not a string"
        target.fail(RaftKvError(f"{key} {problem}"))


@click.command("set", cls=ValueCommand)
@click.argument("key")
@click.argument("value", required=False)
@click.option("--ex", type=int, metavar="SECONDS", help="Make KEY expire after this time.")
@click.option("--px", type=int, metavar="MILLISECONDS", help="Make KEY expire after this time.")
@click.option("--exat", type=int, metavar="UNIX-SECONDS", help="Make KEY expire at this time.")
@click.option("--pxat", type=int, metavar="UNIX-MILLISECONDS", help="Make KEY expire at this time.")
@click.option("--nx", is_flag=True, help="Set KEY only if it does not exist.")
@click.option("--xx", is_flag=True, help="Set KEY only if it exists.")
@click.option("--keepttl", is_flag=True, help="Keep the current expiry.")
@click.option("--get", "wants_old", is_flag=True, help="Print the previous value.")
@data_options
def set_(key: str, value: str | None, wants_old: bool, target: Target, **options: Any) -> None:
    """Set KEY to VALUE, or to the contents of standard input.

    The exit code is 1 if --nx or --xx prevented it.
    """
    data = encode_text(value) if value is not None else _read_input()
    with target.open() as client:
        if wants_old:
            target.show(client.set_get(key, data, **options))
        elif client.set(key, data, **options):
            target.show("OK")
        else:
            reason = "exists" if options["nx"] else "does not exist"
            target.fail(RaftKvError(f"not set: the key {reason}"))


def _read_input() -> bytes:
    """Read the value from standard input."""
    if sys.stdin.isatty():
        raise click.UsageError("VALUE is missing, and standard input is a terminal.")
    with contextlib.suppress(OSError):
        if os.lseek(sys.stdin.fileno(), 0, os.SEEK_CUR):
            # Typically a shell loop that reads this file line by line and hit an empty value.
            raise click.UsageError(
                "VALUE is missing, and standard input is a partly read file. "
                "Quote a value that may be empty. To use the rest of the file, run "
                "`cat | raftkv set KEY`."
            )
    return sys.stdin.buffer.read()


@click.command("del", cls=ValueCommand)
@click.argument("keys", nargs=-1, required=True)
@data_options
def del_(keys: tuple[str, ...], target: Target) -> None:
    """Delete KEYS and print how many existed."""
    with target.open() as client:
        target.show(client.delete(*keys))


@click.command(cls=ValueCommand)
@click.argument("keys", nargs=-1, required=True)
@data_options
def exists(keys: tuple[str, ...], target: Target) -> None:
    """Print how many of KEYS exist."""
    with target.open() as client:
        target.show(client.exists(*keys))


@click.command(cls=ValueCommand)
@click.argument("keys", nargs=-1, required=True)
@data_options
def mget(keys: tuple[str, ...], target: Target) -> None:
    """Print the values of KEYS, one per line; with --json, an object."""
    with target.open() as client:
        values = client.mget(*keys)
    target.show(dict(zip(keys, values, strict=True)) if target.json else values)


@click.command(cls=ValueCommand)
@click.argument("pairs", nargs=-1, required=True, metavar="KEY VALUE [KEY VALUE]...")
@data_options
def mset(pairs: tuple[str, ...], target: Target) -> None:
    """Set several keys atomically."""
    if len(pairs) % 2:
        raise click.UsageError(f"The key {pairs[-1]!r} has no value.")
    with target.open() as client:
        client.mset(dict(zip(pairs[::2], pairs[1::2], strict=True)))
    target.show("OK")


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def getdel(key: str, target: Target) -> None:
    """Print the value of KEY and delete it."""
    with target.open() as client:
        target.show(client.getdel(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("value")
@data_options
def append(key: str, value: str, target: Target) -> None:
    """Append VALUE to KEY and print the new size in bytes."""
    with target.open() as client:
        target.show(client.append(key, value))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def strlen(key: str, target: Target) -> None:
    """Print the size of the value of KEY in bytes."""
    with target.open() as client:
        target.show(client.strlen(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("first", type=int)
@click.argument("last", type=int)
@data_options
def getrange(key: str, first: int, last: int, target: Target) -> None:
    """Print the bytes of KEY from FIRST to LAST, inclusive; -1 is the last."""
    with target.open() as client:
        target.show(client.getrange(key, first, last))


@click.command(cls=ValueCommand, context_settings={"ignore_unknown_options": True})
@click.argument("key")
@click.argument("position", type=int)
@click.argument("value")
@data_options
def setrange(key: str, position: int, value: str, target: Target) -> None:
    """Overwrite KEY starting at POSITION and print the new size in bytes."""
    with target.open() as client:
        target.show(client.setrange(key, position, value))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def incr(key: str, target: Target) -> None:
    """Add one to KEY and print the result."""
    with target.open() as client:
        target.show(client.incr(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@data_options
def decr(key: str, target: Target) -> None:
    """Subtract one from KEY and print the result."""
    with target.open() as client:
        target.show(client.decr(key))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("amount", type=int)
@data_options
def incrby(key: str, amount: int, target: Target) -> None:
    """Add AMOUNT to KEY and print the result."""
    with target.open() as client:
        target.show(client.incrby(key, amount))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("amount", type=int)
@data_options
def decrby(key: str, amount: int, target: Target) -> None:
    """Subtract AMOUNT from KEY and print the result."""
    with target.open() as client:
        target.show(client.decrby(key, amount))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("amount")
@data_options
def incrbyfloat(key: str, amount: str, target: Target) -> None:
    """Add the decimal number AMOUNT to KEY and print the result."""
    with target.open() as client:
        # Print the reply text, because a float could round the stored value.
        target.show(client.execute("INCRBYFLOAT", key, amount))


class _AnyCommand(ValueCommand):
    """After `raftkv exec COMMAND`, `--host` and `--port` are arguments.

    Scripts may send them as values.
    """

    def is_argument(self, ctx: click.Context, name: str, before: list[str]) -> bool:
        return name in ("--host", "--port") and bool(before) and ctx.info_name == "exec"


@click.command("exec", cls=_AnyCommand, context_settings={"ignore_unknown_options": True})
@click.argument("words", nargs=-1, required=True, metavar="COMMAND [ARGUMENT]...")
@data_options
def exec_(words: tuple[str, ...], target: Target) -> None:
    """Send any command: `raftkv exec -- SET key value EX 60`."""
    from raftkv.cli.replies import render  # imported lazily: only `exec` needs it

    with target.open() as client:
        reply = client.execute(*words)
    if target.json or not terminal.is_terminal():
        target.show(reply)
    else:
        click.echo(render(reply, command=words[0]))
