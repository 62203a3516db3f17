"""`raftkv export`: options, files and summaries.

The formats and the copying itself are in `raftkv.migrate`.

An export writes to `FILE.partial`, which is renamed to FILE at the end. A scan saves its position
after each page, so the same command resumes after an interruption, unless the format is RDB.
"""

from __future__ import annotations

import contextlib
import json
import os
import stat
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import click
import msgspec

from raftkv.cli import terminal
from raftkv.cli.commands.backups.reading import (
    ALLOW_UNENCRYPTED,
    KEY_FILE,
    PathOrUrl,
    key_file_option,
)
from raftkv.cli.options import Target, offline_if
from raftkv.cli.transfers import (
    STDIO,
    counted,
    file_errors,
    on_interrupt,
    shown_progress,
    summarise,
)
from raftkv.encoding.text import printable
from raftkv.errors import RaftKvError
from raftkv.migrate.rdb_server import RdbServer
from raftkv.system.file_writing import PRIVATE, create_file, full_sync, link_target

if TYPE_CHECKING:
    from raftkv.backup.destination import Destination
    from raftkv.migrate.exporter import ExportReport, Scan, State
    from raftkv.seams import DataKeys

_PAGE_KEYS = 500


class _ScanPosition(msgspec.Struct):
    """How far a scan has come, and its report so far.

    Attributes:
        size: Number of valid bytes in the file.
        left_out: By reason, the number of keys and an example.
    """

    request: dict[str, Any]
    cursor: int
    keys: int
    size: int = msgspec.field(name="bytes")
    leased: int
    warnings: list[str]
    left_out: dict[str, tuple[int, bytes]]
    refused: list[str]


class _Output:
    """Destination of an export: standard output or a resumable file.

    Attributes:
        cursor: Scan cursor to resume from.
        report: What has been written so far.
    """

    def __init__(self, name: str, request: dict[str, Any], *, restart: bool) -> None:
        from raftkv.migrate.exporter import ExportReport

        self.cursor = 0
        self.report = ExportReport()
        self._request = request
        self._path = _regular_file(name)
        self._stream: BinaryIO = sys.stdout.buffer
        if self._path is None:
            if name != STDIO:
                self._stream = Path(name).open("wb")  # noqa: SIM115
            return
        self._partial = self._path.with_name(self._path.name + ".partial")
        self._state = self._path.with_name(self._path.name + ".partial.state")
        if not restart and self._state.exists() and self._partial.exists():
            self._resume()
        if not self.cursor:
            self._state.unlink(missing_ok=True)
            self._partial.unlink(missing_ok=True)
            self._stream = create_file(self._partial)

    def _resume(self) -> None:
        """Go to the position of an interrupted export, if it can be continued."""
        try:
            saved = msgspec.convert(json.loads(self._state.read_bytes()), _ScanPosition)
        except ValueError, msgspec.ValidationError:
            raise RaftKvError(f"cannot read {self._state}; use --restart to start over") from None
        if saved.request != self._request or saved.size > self._partial.stat().st_size:
            raise RaftKvError(
                f"{self._partial} was written with other options; use --restart to start over"
            )
        if not saved.cursor:
            return
        self.cursor, report = saved.cursor, self.report
        report.keys, report.leased, report.warnings = saved.keys, saved.leased, saved.warnings
        report.left_out.refused = saved.refused
        for reason, (count, example) in saved.left_out.items():
            report.left_out.keys[reason], report.left_out.examples[reason] = count, example
        self._stream = self._partial.open("r+b")
        os.fchmod(self._stream.fileno(), PRIVATE)
        self._stream.truncate(saved.size)
        self._stream.seek(saved.size)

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
        report, lost = self.report, self.report.left_out
        position = _ScanPosition(
            self._request, cursor, report.keys, self._stream.tell(), report.leased, report.warnings,
            {reason: (count, lost.examples[reason]) for reason, count in lost.keys.items()},
            lost.refused,
        )  # fmt: skip
        fresh = self._state.with_name(self._state.name + ".new")
        fresh.unlink(missing_ok=True)
        with create_file(fresh) as file:
            file.write(json.dumps(msgspec.to_builtins(position)).encode())
        fresh.replace(self._state)

    def finish(self) -> None:
        """Rename the partial file to its final name."""
        self._stream.flush()
        if self._path is not None:
            full_sync(self._stream.fileno())
            self._stream.close()
            self._partial.replace(self._path)
            self._state.unlink(missing_ok=True)

    def close(self) -> None:
        """Close the output, and delete a partial file that cannot be resumed."""
        if self._path is not None and not self._state.exists():
            self._partial.unlink(missing_ok=True)
        if self._stream is not sys.stdout.buffer:
            self._stream.close()


def _regular_file(name: str) -> Path | None:
    """Return the file to replace; None for a pipe or a device, which must not be renamed over."""
    if name == STDIO or (os.path.exists(name) and not os.path.isfile(name)):
        return None
    return link_target(name)


def _destination(name: str, *, may_be_unencrypted: bool) -> Destination:
    """Describe the output. A pipe may lead to a program that encrypts, or to another server."""
    from raftkv.backup.destination import Destination
    from raftkv.storage.encryption_keys import NO_KEYS

    is_file = _regular_file(name) is not None
    if name == STDIO:
        with contextlib.suppress(OSError):
            is_file = stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode)
    remedy = "pipe it into a program that encrypts it, or give --allow-unencrypted"
    return Destination("the export", NO_KEYS, remedy, may_be_unencrypted or not is_file)


def _temporary_file(name: str) -> BinaryIO:
    """Open a file without a name, beside the output if possible: /tmp may be small."""
    path = _regular_file(name)
    return tempfile.TemporaryFile(dir=path.parent if path else None)


def _rdb_server(text: str) -> RdbServer:
    try:
        return RdbServer.parse(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}.") from None


@click.command("export")
@click.argument("file", default=STDIO, type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--format", "format_", type=click.Choice(["jsonl", "resp", "rdb"]),
              help="JSON lines, Redis commands or RDB; default: by FILE's extension.")  # fmt: skip
@click.option("--rdb-for", type=_rdb_server, metavar="SERVER",
              help="The server that will load the RDB file: redis (default), valkey, any, "
                   "or a release such as valkey-9.1.")  # fmt: skip
@click.option(
    "--match", metavar="PATTERN", help="Export only keys that match a pattern, such as user:*."
)
@click.option("--type", "kind", metavar="KIND",
              help="Export only keys of this type, such as hash or ReJSON-RL (JSON).")  # fmt: skip
@click.option("--consistency", type=click.Choice(["store", "key"]),
              help="What is read at one moment; default: the store, "
                   "if possible and unfiltered.")  # fmt: skip
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.option("--restart", is_flag=True, help="Start again instead of resuming.")
@click.option("--backup", type=PathOrUrl(exists=True, allow_dash=True), metavar="SOURCE",
              help="Read a backup or a log archive instead of the cluster.")  # fmt: skip
@click.option("--at", metavar="TIME|REVISION",
              help="With --backup: a revision, or an ISO 8601 time.")  # fmt: skip
@click.option("--history", type=click.IntRange(1), metavar="N",
              help="With --backup: which history, if the archive has several.")  # fmt: skip
@key_file_option("With --backup: key file, if SOURCE is encrypted.")
@click.option("--data-dir", type=click.Path(file_okay=False, exists=True), metavar="DIR",
              help="Read the data directory of a stopped node instead of the cluster.")  # fmt: skip
@click.option("--data-key-file", default="", metavar="KEYS",
              help="Encryption key file, if the data directory is encrypted.")  # fmt: skip
@ALLOW_UNENCRYPTED
@click.option("--follow", is_flag=True,
              help="FILE is the URL of a Redis: move to it, until `raftkv switch`.")  # fmt: skip
@click.option("--cancel", is_flag=True, help="End a live move without a switch.")
@offline_if("data_dir", "backup")
def export(
    file: str, format_: str | None, rdb_for: RdbServer | None, match: str | None, kind: str | None,
    consistency: str | None, force: bool, restart: bool, backup: str | None, at: str | None,
    history: int | None, keys: DataKeys, data_dir: str | None, data_key_file: str,
    allow_unencrypted: bool, follow: bool, cancel: bool, target: Target,
) -> None:  # fmt: skip
    """Write all keys, function libraries and search indexes to FILE, or to standard output.

    For a user who may take backups, the export is the whole store at one moment. For others, and
    with --match or --type, each key is as it was at some moment during the run. After an
    interruption, run the same command again. The exit code is 1 if data was left out.

    With --data-dir, the export contains everything in that node's log, including writes that the
    node did not know to be committed. The directory is not changed.
    """
    if follow or cancel:
        from raftkv.cli.commands.migrate.follow import move_out

        move_out(file, target, cancels=cancel)
        return
    if file.startswith(("redis://", "rediss://")):
        raise click.UsageError("To export to a running Redis, add --follow.")
    format_ = format_ or next((one for one in ("resp", "rdb") if file.endswith(f".{one}")), "jsonl")
    if file != STDIO and os.path.exists(file):
        if backup and backup != STDIO and os.path.samefile(file, backup):
            raise click.UsageError(f"{file} is the backup itself.")
        if not force:
            raise click.UsageError(f"{file} exists; --force replaces it.")
    if rdb_for and format_ != "rdb":
        raise click.UsageError("--rdb-for needs --format rdb.")
    if format_ == "rdb" and file == STDIO and terminal.is_terminal():
        raise click.UsageError("RDB is binary: name a file, or redirect standard output.")
    if backup and data_dir:
        raise click.UsageError("Give only one of --backup and --data-dir.")
    if not backup and (at is not None or history or click.get_current_context().meta[KEY_FILE]):
        raise click.UsageError("--at, --history and --key-file need --backup.")
    advice = "nothing was exported" if _regular_file(file) else "the output is incomplete"
    with on_interrupt(advice), file_errors(file), contextlib.ExitStack() as stack:
        from raftkv.cli.commands.migrate.export_sources import (
            open_backup,
            open_cluster,
            open_data_dir,
        )

        source: State | Scan
        destination = _destination(file, may_be_unencrypted=allow_unencrypted)
        if backup:
            source = open_backup(backup, at, history, destination.reading(keys), stack)
        elif data_dir:
            source = open_data_dir(data_dir, data_key_file, destination)
        else:
            # A snapshot costs time and temporary space for the whole store.
            default = "key" if kind or match not in (None, "*") else None
            source = open_cluster(
                target, consistency or default, partial(_temporary_file, file), destination, stack
            )
        request = {"format": format_, "match": match, "type": kind}
        report = _write(source, file, request, rdb_for, target, restart=restart)
    # Scripts parse the short summary, so it stays unless they give one of these options.
    is_watched = (sys.stderr if file == STDIO else sys.stdout).isatty()
    is_short = not (is_watched or consistency or backup or format_ == "rdb")
    _show(report, source, target, err=file == STDIO, is_short=is_short)


def _write(
    source: State | Scan, file: str, request: dict[str, Any], rdb_for: RdbServer | None,
    target: Target, *, restart: bool,
) -> ExportReport:  # fmt: skip
    from raftkv.migrate.export_formats import RdbWriter, TextWriter
    from raftkv.migrate.exporter import ExportReport, Filter, Scan

    wanted = Filter(request["match"], request["type"])
    is_scan, is_rdb = isinstance(source, Scan), request["format"] == "rdb"
    can_resume = is_scan and not is_rdb
    with contextlib.ExitStack() as stack:
        if can_resume and _regular_file(file):
            advice = f"run the same command{' without --restart' if restart else ''} to resume"
            stack.enter_context(on_interrupt(advice))
        output = _Output(file, request, restart=restart or not can_resume)
        stack.callback(output.close)
        report = output.report
        if output.cursor and not target.json:
            click.echo(f"resuming after {counted(report.keys, 'key')}", err=True)
        writer: RdbWriter | TextWriter
        if is_rdb:
            temporary = stack.enter_context(_temporary_file(file))
            writer = RdbWriter(
                output.write, report, temporary, server=rdb_for or RdbServer(), keys_repeat=is_scan
            )
        else:
            writer = TextWriter(output.write, report, request["format"])
        total = source.key_count() if wanted == Filter() else None
        show = stack.enter_context(shown_progress("export", total, as_bytes=False))
        if isinstance(source, Scan):
            pages = source.pages(wanted, report, cursor=output.cursor, count=_PAGE_KEYS)
        else:
            pages = iter([(0, source.keys(wanted, report))])
        for cursor, page in pages:
            for one in page:
                writer.add(one)
                if report.keys % _PAGE_KEYS == 0:
                    show(report.keys)
            if can_resume:
                output.page_done(cursor)
        show(report.keys)
        if wanted == Filter():
            writer.finish(source.libraries(report), source.indexes(report))
        else:
            writer.finish({}, {})
            if names := ", ".join(map(printable, source.indexes(ExportReport()))):
                report.warn(f"--match and --type omit the search indexes: {names}")
        output.finish()
    return report


def _show(
    report: ExportReport, source: State | Scan, target: Target, *, err: bool, is_short: bool
) -> None:
    """Print the summary, and exit with 1 if the export is incomplete."""
    from raftkv.backup.moments import format_time
    from raftkv.migrate.exporter import State

    facts: dict[str, Any] = {
        "keys": report.keys, "leased": report.leased, "libraries": report.libraries,
        "consistency": "key", "revision": None, "time": None, "rdb_version": report.rdb_version,
        "left_out": dict(report.left_out.keys), "refused": report.left_out.refused,
        "warnings": report.warnings, "indexes": report.indexes,
    }  # fmt: skip
    phrases = [f"exported {counted(report.keys, 'key')}"]
    if report.leased:
        leased = counted(report.leased, "leased key")
        phrases.append(f"left out {leased}, which would never expire in a copy")
    short = "; ".join(phrases)
    if report.libraries:
        phrases.append(f"function libraries: {report.libraries}")
    if report.indexes:
        phrases.append(f"search indexes: {report.indexes}")
    if isinstance(source, State):
        time = format_time(source.wall_ms)
        facts |= {"consistency": "store", "revision": source.revision, "time": time}
        phrases.append(f"all as of revision {source.revision} ({time})")
    else:
        phrases.append("each key as of its own moment")
    if report.rdb_version:
        phrases.append(f"RDB {report.rdb_version}, for {report.rdb_readers}")
    for warning in report.warnings:
        terminal.echo_warning(warning)
    for line in report.left_out.lines():
        shown = terminal.printable_text(line)
        click.echo(f"{click.style('left out:', fg='yellow')} {shown}", err=True)
    summarise(facts, target, short if is_short else "; ".join(phrases), err=err)
    if report.left_out.is_incomplete:
        raise SystemExit(terminal.EXIT_FAILED)
