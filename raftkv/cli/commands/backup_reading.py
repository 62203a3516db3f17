"""`raftkv backup verify` and `inspect`, which need no cluster."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli import terminal
from raftkv.errors import ConfigError, DamagedDataError, RaftKvError

if TYPE_CHECKING:
    from raftkv.backup.backup_file import BackupHeader
    from raftkv.backup.inspection import Contents, Finding
    from raftkv.backup.source import Backup
    from raftkv.seams import DataKeys

_SOURCE = click.argument("source", type=click.Path(allow_dash=True, readable=False))
_JSON = click.option("--json", "json_output", is_flag=True, help="Write JSON, one value per line.")
_KEY_HELP = "Key file, if the backup is encrypted."


def key_file_option(text: str) -> Callable[[Any], Any]:
    """Return the option `--key-file`, which passes a command the loaded `keys`."""

    def load(_context: click.Context, _parameter: click.Parameter, path: str | None) -> DataKeys:
        from raftkv.storage.encryption_keys import load_data_keys, option_problem

        if path == "":
            # An unset shell variable must not turn encryption off.
            raise click.UsageError("--key-file must name a file, got ''.")
        try:
            return load_data_keys(path or "")
        except ConfigError as error:
            raise click.UsageError(option_problem(error, "--key-file")) from error

    return click.option("--key-file", "keys", metavar="KEYS", callback=load, help=text)


def header_fields(header: BackupHeader) -> dict[str, Any]:
    from raftkv.backup.moments import format_time

    meta = header.meta
    return {
        "revision": meta.revision,
        "time": format_time(header.time_ms),
        "keys": meta.keys,
        "key_id": header.key_id,
        "cluster_id": header.cluster_id,
        "members": [member.id for member in meta.configuration.members],
        "node": header.origin.node,
        "version": header.origin.version,
        "index": meta.index,
        "term": meta.term,
    }


def summary(header: BackupHeader) -> str:
    from raftkv.storage.encryption_keys import PLAIN

    fields = header_fields(header)
    is_plain = header.key_id == PLAIN
    return (
        f"revision {fields['revision']} at {fields['time']}, "
        f"{terminal.count_of(fields['keys'], 'key')}, from {fields['node']}, "
        f"{'not encrypted' if is_plain else f'encrypted with key {header.key_id}'}"
    )


def _wants_json(json_output: bool) -> bool:
    return json_output or "json" in (click.get_current_context().find_root().obj or {})


@contextlib.contextmanager
def _reporting(source: str, *, as_json: bool) -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise
    except (RaftKvError, OSError) as error:
        failure = error if isinstance(error, RaftKvError) else RaftKvError(f"{source}: {error}")
        terminal.echo_error(failure, as_json_line=as_json)
        if isinstance(error, DamagedDataError) and error.advice and not as_json:
            click.echo(error.advice, err=True)
        raise SystemExit(terminal.EXIT_FAILED) from None


@click.command()
@_SOURCE
@key_file_option(_KEY_HELP)
@click.option("--replay", is_flag=True, help="Also load the data and replay the log, in memory.")
@_JSON
def verify(source: str, keys: DataKeys, *, replay: bool, json_output: bool) -> None:
    """Check every byte of SOURCE: a backup, a directory of `backup follow`, or - for a pipe.

    Exits with 1 and names the file if anything is damaged, truncated or missing.
    """
    from raftkv.backup.inspection import replay_findings
    from raftkv.backup.source import open_backups

    as_json = _wants_json(json_output)
    with _reporting(source, as_json=as_json):
        backups = open_backups(source, keys)
        for backup in backups:
            if not replay:
                backup.verify()
            for _ in replay_findings(backup.load(), backup) if replay else backup.blocks():
                pass
            entries = backup.last_index - backup.header.meta.index
            if as_json:
                fields = header_fields(backup.header)
                terminal.echo_json({"file": backup.name, **fields, "entries": entries})
            else:
                log = f"; log entries after it: {entries}" if entries else ""
                terminal.echo_value(f"{backup.name}: intact; {summary(backup.header)}{log}")
        if os.path.isdir(source):
            _show_ranges(backups, as_json=as_json)


@click.command()
@_SOURCE
@key_file_option(_KEY_HELP)
@click.option("--changes", "key", metavar="KEY", help="List the changes of KEY, not the flushes.")
@click.option("--db", type=click.IntRange(0, 15), default=0, metavar="N", help="Database of KEY.")
@click.option("--header", is_flag=True, help="Read only the headers; do not load the data.")
@_JSON
def inspect(
    source: str, keys: DataKeys, key: str | None, db: int, *, header: bool, json_output: bool
) -> None:
    """Show what SOURCE holds: a backup, a directory of `backup follow`, or - for a pipe.

    For a directory, it replays the log and lists each FLUSHALL and FLUSHDB, with the value of
    `raftkv restore --at` that gives the state just before. It needs as much memory as a node.
    """
    from raftkv.backup.inspection import contents_of, oldest_of_each_span, replay_findings
    from raftkv.backup.source import open_backups
    from raftkv.kv.catalog.databases import prefix_of

    as_json, is_archive = _wants_json(json_output), os.path.isdir(source)
    if key is not None and (header or not is_archive):
        raise click.UsageError("--changes needs a directory of `backup follow`, and no --header.")
    stored_key = None if key is None else prefix_of(db) + os.fsencode(key)
    with _reporting(source, as_json=as_json):
        backups = open_backups(source, keys)
        for backup in backups if header else oldest_of_each_span(backups):
            if header:
                _show_backup(backup, None, as_json=as_json)
                continue
            store = backup.load()
            _show_backup(backup, contents_of(store), as_json=as_json)
            if is_archive:
                what = "flush" if key is None else f"change of {key}"
                _show_findings(replay_findings(store, backup, stored_key), what, as_json=as_json)
            del store
        if is_archive:
            _show_ranges(backups, as_json=as_json)


def _show_backup(backup: Backup, contents: Contents | None, *, as_json: bool) -> None:
    fields = {"file": backup.name, **header_fields(backup.header)}
    counts: list[tuple[int, str, int]] = []
    if contents is not None:
        counts = [(database, kind, count) for (database, kind), count in contents.keys.items()]
        fields |= {name: value for name, value in contents._asdict().items() if name != "keys"}
    if as_json:
        types = [dict(zip(("db", "type", "keys"), row, strict=True)) for row in counts]
        terminal.echo_json(fields if contents is None else {**fields, "types": types})
        return
    for database, kind, count in counts:
        fields.setdefault(f"db {database}", []).append(f"{kind} {count}")
    terminal.echo_value({name.replace("_", " "): _text(value) for name, value in fields.items()})
    click.echo()


def _text(value: object) -> object:
    if not isinstance(value, list):
        return value
    return ", ".join(terminal.printable(one) if type(one) is bytes else one for one in value) or "-"


def _show_findings(findings: Iterator[Finding], what: str, *, as_json: bool) -> None:
    from raftkv.backup.moments import format_time

    count = 0
    for count, (time_ms, at, command, effect) in enumerate(findings, 1):
        time = format_time(time_ms)
        if as_json:
            terminal.echo_json({"time": time, "command": command, "effect": effect, "at": at})
            continue
        if count == 1:
            click.echo(f"{'time':<24}  {'effect':<7}  {'command':<24}  to restore to just before")
        click.echo(f"{time}  {effect:<7}  {command:<24}  --at {at}")
    if not as_json:
        terminal.echo_value("" if count else f"No {what} in the log after this backup.\n")


def _show_ranges(backups: list[Backup], *, as_json: bool) -> None:
    from raftkv.backup.moments import format_time, ranges_of

    for number, one in enumerate(ranges_of(backups)):
        if as_json:
            times = [format_time(one.first_ms), format_time(one.last_ms)]
            terminal.echo_json(
                {"revisions": [one.first_revision, one.last_revision], "times": times}
            )
        else:
            click.echo(f"{'After a gap, can' if number else 'Can'} restore {one}")
