"""`raftkv export`: options, files and summaries.

The formats and the copying itself are in `raftkv.migrate`.

An export writes to `FILE.partial` and saves its position after each page, so the same command
resumes after an interruption. The file is renamed to FILE when it is complete.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, offline_if
from raftkv.cli.progress import shown_progress
from raftkv.cli.target import open_clients
from raftkv.cli.transfers import STDIO, counted, file_errors, on_interrupt, summarise
from raftkv.encoding.text import printable
from raftkv.errors import CommandError, ConfigError, RaftKvError
from raftkv.file_writing import PRIVATE, create_file, full_sync, link_target

if TYPE_CHECKING:
    from raftkv import Client
    from raftkv.migrate.databases import Clients
    from raftkv.migrate.jsonl import Part
    from raftkv.migrate.leased_keys import LeasedKeys

_PAGE_KEYS = 500


class _Output:
    """Destination of an export: standard output or a resumable file.

    Attributes:
        cursor: Scan cursor to resume from.
        keys: Number of keys written so far.
    """

    def __init__(self, name: str, request: dict[str, Any], *, restart: bool) -> None:
        self.cursor = 0
        self.keys = 0
        self._request = request
        self._path: Path | None = None
        self._stream: BinaryIO = sys.stdout.buffer
        if name == STDIO:
            return
        if os.path.exists(name) and not os.path.isfile(name):
            # A pipe or a device must not be renamed over.
            self._stream = Path(name).open("wb")  # noqa: SIM115
            return
        self._path = link_target(name)
        self._partial = self._path.with_name(self._path.name + ".partial")
        self._state = self._path.with_name(self._path.name + ".partial.state")
        if not restart and self._state.exists() and self._partial.exists():
            size = self._read_state()
            self._stream = self._partial.open("r+b")
            os.fchmod(self._stream.fileno(), PRIVATE)
            self._stream.truncate(size)
            self._stream.seek(size)
        else:
            self._state.unlink(missing_ok=True)
            self._partial.unlink(missing_ok=True)
            self._stream = create_file(self._partial)

    def _read_state(self) -> int:
        """Load the position of an interrupted export; return the number of valid bytes."""
        try:
            state = json.loads(self._state.read_text(encoding="utf-8"))
            size = int(state["bytes"])
            self.cursor, self.keys = int(state["cursor"]), int(state["keys"])
            request = state["request"]
        except (ValueError, KeyError, TypeError):
            raise RaftKvError(f"cannot read {self._state}; use --restart to start over") from None
        if request != self._request or size > self._partial.stat().st_size:
            raise RaftKvError(
                f"{self._partial} was written with other options; use --restart to start over"
            )
        return size

    def write(self, data: bytes) -> None:
        """Append bytes; on a terminal, escape control characters."""
        if self._path is None and terminal.is_terminal() and self._stream is sys.stdout.buffer:
            if self._request["format"] == "jsonl":
                data = terminal.printable_json(data.decode()).encode()
            else:
                data = printable(data.replace(b"\r\n", b"\n"), "\n\t").encode()
        self._stream.write(data)

    def page_done(self, cursor: int) -> None:
        """Sync the output, then save the position to resume from."""
        self._stream.flush()
        if self._path is None:
            return
        full_sync(self._stream.fileno())
        state = {
            "cursor": cursor, "keys": self.keys, "bytes": self._stream.tell(),
            "request": self._request,
        }  # fmt: skip
        fresh = self._state.with_name(self._state.name + ".new")
        fresh.unlink(missing_ok=True)
        with create_file(fresh) as file:
            file.write(json.dumps(state).encode())
        fresh.replace(self._state)

    def finish(self) -> None:
        """Rename the partial file to its final name."""
        if self._path is not None:
            self._stream.close()
            self._partial.replace(self._path)
            self._state.unlink(missing_ok=True)

    def close(self) -> None:
        if self._stream is not sys.stdout.buffer:
            self._stream.close()


@click.command("export")
@click.argument("file", default=STDIO, type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--format", "format_", type=click.Choice(["jsonl", "resp"]),
              help="Write JSON lines or Redis commands; default: by FILE's extension.")  # fmt: skip
@click.option(
    "--match", metavar="PATTERN", help="Export only keys that match a pattern, such as user:*."
)
@click.option("--type", "kind", metavar="KIND", help="Export only keys of this type, such as hash.")
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.option("--restart", is_flag=True, help="Start again instead of resuming.")
@click.option("--data-dir", type=click.Path(file_okay=False, exists=True), metavar="DIR",
              help="Read the data directory of a stopped node instead of the cluster.")  # fmt: skip
@click.option("--data-key-file", default="", metavar="KEYS",
              help="Encryption key file, if the data directory is encrypted.")  # fmt: skip
@offline_if("data_dir")
def export(
    file: str, format_: str | None, match: str | None, kind: str | None, force: bool,
    restart: bool, data_dir: str | None, data_key_file: str, target: Target,
) -> None:  # fmt: skip
    """Write all keys to FILE, or to standard output.

    The export is not a point-in-time snapshot: each key is read at some moment during the run. To
    resume after an interruption, run the same command again.

    With --data-dir, the export contains everything in that node's log, including writes that the
    node did not know to be committed. The directory is not changed.
    """
    if file != STDIO and os.path.exists(file) and not force:
        raise click.UsageError(f"{file} exists; --force replaces it.")
    format_ = format_ or ("resp" if file.endswith(".resp") else "jsonl")
    request = {"format": format_, "match": match, "type": kind}
    if data_dir is not None:
        request["data_dir"] = os.path.abspath(data_dir)
    advice = "the output is incomplete"
    if file != STDIO:
        advice = f"run the same command{' without --restart' if restart else ''} to resume"
    with on_interrupt(advice):
        keys, leased = _export(file, request, target, restart=restart, key_file=data_key_file)
    count = len(leased.left_out)
    text = f"exported {counted(keys, 'key')}"
    if count:
        text += f"; left out {counted(count, 'leased key')}, which would never expire in a copy"
    if leased.unknown:
        warning = f"{leased.unknown}: the export may contain leased keys that will never expire"
        click.echo(f"{click.style('warning:', fg='yellow')} {warning}", err=True)
    summarise({"keys": keys, "leased": count}, target, text, err=file == STDIO)


def _export(
    file: str, request: dict[str, Any], target: Target, *, restart: bool, key_file: str
) -> tuple[int, LeasedKeys]:
    """Write the keys; return their number and the leased keys that were skipped."""
    from raftkv.migrate.exporter import pages_of
    from raftkv.migrate.jsonl import encode_command, line_of, replay_commands
    from raftkv.migrate.leased_keys import LeasedKeys

    # Databases come in ascending order, so a resumed export at worst repeats a SELECT.
    selected = 0

    def encode(part: Part) -> bytes:
        nonlocal selected
        if request["format"] == "jsonl":
            return line_of(part)
        commands = replay_commands(part)
        if part.database != selected:
            selected = part.database
            commands.insert(0, (b"SELECT", b"%d" % selected))
        return b"".join(map(encode_command, commands))

    match, kind = request["match"], request["type"]
    with file_errors(file), _source(request.get("data_dir"), key_file, target) as clients:
        output = _Output(file, request, restart=restart)
        if output.cursor and not target.json:
            click.echo(f"resuming after {counted(output.keys, 'key')}", err=True)
        total = None if match or kind else _key_count(clients(0))
        with contextlib.closing(output), shown_progress("export", total, as_bytes=False) as show:
            leased = LeasedKeys()
            pages = pages_of(
                clients, cursor=output.cursor, match=match, kind=kind, count=_PAGE_KEYS,
                leased=leased,
            )  # fmt: skip
            for cursor, parts in pages:
                for part in parts:
                    output.write(encode(part))
                    output.keys += not part.more
                output.page_done(cursor)
                show(output.keys)
            output.finish()
    return output.keys, leased


def _key_count(client: Client[bytes]) -> int | None:
    """Return the key count for the progress bar, or None if DBSIZE is not permitted."""
    try:
        return client.dbsize() or None
    except CommandError:
        return None


@contextlib.contextmanager
def _source(data_dir: str | None, key_file: str, target: Target) -> Iterator[Clients]:
    """Yield the clients to read from: the cluster, or a stopped node's data directory."""
    if data_dir is None:
        with contextlib.ExitStack() as stack:
            yield open_clients(target, stack, exactly_once=False)
        return
    from raftkv.migrate.offline_client import StoreClient
    from raftkv.replica.offline.data_dir_reader import read_data_dir
    from raftkv.storage.encryption_keys import load_data_keys, option_problem

    try:
        found = read_data_dir(data_dir, load_data_keys(key_file))
    except ConfigError as error:
        raise click.UsageError(option_problem(error)) from error
    if found.damage:
        warning = f"the directory is damaged, so the newest writes may be missing: {found.damage}"
        click.echo(f"{click.style('warning:', fg='yellow')} {warning}", err=True)
    yield cast("Clients", cache(partial(StoreClient, found.store)))
