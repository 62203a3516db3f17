"""`raftkv backup verify` and `inspect`, which need no cluster."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli import terminal
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.encoding.text import count_of, printable
from raftkv.errors import ConfigError, DamagedDataError, RaftKvError

if TYPE_CHECKING:
    from raftkv.backup.backup_file import BackupHeader
    from raftkv.backup.inspection import Contents, Finding
    from raftkv.backup.moments import Range
    from raftkv.backup.source import Backup, BackupHistory
    from raftkv.backup.verification import ArchiveSegment, ArchiveVerdict
    from raftkv.seams import DataKeys

_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")


class PathOrUrl(click.Path):
    """A path, or the URL of an object store, which stays a string."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Refuse other URLs, which would name a local directory such as `gs:`."""
        if isinstance(value, str) and (found := _URL.match(value)):
            if found[0] == "s3://":
                return value
            self.fail(
                f"{found[0]} is not supported: use s3://, or name a local path and copy it to or "
                "from other storage with a tool such as rclone.",
                param,
                ctx,
            )
        return super().convert(value, param, ctx)


_SOURCE = click.argument("source", type=PathOrUrl(allow_dash=True, readable=False))
_HISTORY = click.option(
    "--history", type=click.IntRange(min=1), metavar="N", help="Only this history of an archive."
)
_JSON = click.option("--json", "json_output", is_flag=True, help="Write JSON, one value per line.")
# Context key under which `key_file_option` stores the path.
KEY_FILE = "raftkv.key_file"
_KEY_HELP = "Key file, if the backup is encrypted."
ALLOW_UNENCRYPTED = click.option(
    "--allow-unencrypted", is_flag=True, help="Write readable files although the data is encrypted."
)
KEY_FILE_REMEDY = "give --key-file with a file from `raftkv data-key add`, or --allow-unencrypted"


def key_file_option(text: str) -> Callable[[Any], Any]:
    """Return the option `--key-file`, which passes a command the loaded `keys`."""

    def load(context: click.Context, _parameter: click.Parameter, path: str | None) -> DataKeys:
        from raftkv.storage.encryption_keys import load_data_keys, option_problem

        if path == "":
            # An unset shell variable must not turn encryption off.
            raise click.UsageError("--key-file must name a file, got ''.")
        context.meta[KEY_FILE] = path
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
        "time": format_time(header.wall_ms),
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
        f"{count_of(fields['keys'], 'key')}, from {fields['node']}, "
        f"{'not encrypted' if is_plain else f'encrypted with key {header.key_id}'}"
    )


def _wants_json(json_output: bool) -> bool:
    return json_output or "json" in (click.get_current_context().find_root().obj or {})


def deadline_s() -> float:
    """Return the `--deadline` of the running command, or else that before its name."""
    context = click.get_current_context()
    given = context.params.get("deadline", DEADLINE_S_DEFAULT)
    if context.get_parameter_source("deadline") is not click.core.ParameterSource.COMMANDLINE:
        given = (context.find_root().obj or {}).get("deadline", given)
    try:
        return float(click.FloatRange(min=0.001).convert(given, None, context))
    except click.BadParameter as error:
        raise click.BadParameter(error.message, param_hint="--deadline") from None


@contextlib.contextmanager
def _reporting(source: str, *, as_json: bool) -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise
    except (RaftKvError, OSError) as error:
        failure = error if isinstance(error, RaftKvError) else RaftKvError(f"{source}: {error}")
        terminal.echo_error(failure, as_json_line=as_json)
        if (
            isinstance(error, DamagedDataError)
            and error.advice
            and not (as_json or os.path.isdir(source) or _URL.match(source))
        ):
            click.echo(error.advice, err=True)
        raise SystemExit(terminal.EXIT_FAILED) from None


@click.command()
@_SOURCE
@key_file_option(_KEY_HELP)
@click.option("--replay", is_flag=True, help="Also load the data and replay the log, in memory.")
@click.option("--strict/--no-strict", default=True,
              help="Fail if the newest history has a gap. [default: strict]")  # fmt: skip
@_HISTORY
@_JSON
def verify(
    source: str,
    keys: DataKeys,
    history: int | None,
    *,
    replay: bool,
    strict: bool,
    json_output: bool,
) -> None:
    """Check every byte of SOURCE: a backup, a directory of `backup follow`, or - for a pipe.

    Exits with 1 and names the file if anything is damaged, truncated or missing, also if the log
    has a gap. For a directory, it lists the revisions that can be restored all the same.
    """
    from raftkv.backup.s3.cache import Receipt
    from raftkv.backup.source import BackupFile, open_backups
    from raftkv.backup.verification import verify_history

    as_json = _wants_json(json_output)
    with _reporting(source, as_json=as_json):
        newest, problems = open_backups(source, keys, history, deadline_s=deadline_s()), []
        for one in (*newest.others, newest):
            verdict = verify_history(one, replays=replay)
            for segment in verdict.segments:
                _show_segment(segment, as_json=as_json)
            if newest.is_directory:
                _show_ranges([run.range for run in verdict.runs], one, newest, as_json=as_json)
            problems += verdict.problems
        if problems and not newest.is_directory and isinstance(newest[0], BackupFile):
            Receipt(newest[0].path).delete()
        if strict:
            problems += _gaps_of(newest, verdict)
        _fail_with(problems, as_json=as_json)


def _show_segment(segment: ArchiveSegment, *, as_json: bool) -> None:
    backup = segment.backup
    entries = segment.last_index - backup.header.meta.index
    if as_json:
        fields = header_fields(backup.header)
        terminal.echo_json({"file": backup.name, **fields, "entries": entries})
        return
    log = f"; log entries after it: {entries}" if entries else ""
    state = "intact"
    if segment.failure:
        state = f"its log is broken, and the last good revision is {segment.range.last_revision}"
    terminal.echo_value(f"{backup.name}: {state}; {summary(backup.header)}{log}")


def _gaps_of(history: BackupHistory, verdict: ArchiveVerdict) -> list[RaftKvError]:
    texts = [f"{path} is missing" for path in history.deleted]
    for before, after in pairwise(run.range for run in verdict.runs):
        texts.append(
            f"the log has a gap after revision {before.last_revision} and before revision "
            f"{after.first_revision}"
        )
    return list(map(RaftKvError, texts))


def _fail_with(problems: list[RaftKvError], *, as_json: bool) -> None:
    for problem in problems[:-1]:
        terminal.echo_error(problem, as_json_line=as_json)
    if problems:
        raise problems[-1]


@click.command()
@click.argument("directory", type=PathOrUrl(exists=True, file_okay=False, path_type=Path))
@click.option("--keep", type=click.IntRange(min=1), required=True, metavar="N",
              help="How many backups of each cluster to keep.")  # fmt: skip
@key_file_option(_KEY_HELP)
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted.")
@_JSON
def prune(
    directory: Path | str, keep: int, keys: DataKeys, *, dry_run: bool, json_output: bool
) -> None:
    """Delete all but the newest of the backups named raftkv-*Z.backup in DIRECTORY.

    Only intact backups of the same cluster displace an older one, so those of a cluster that came
    back empty never displace the real ones. A file that cannot be read stays, with a warning.
    """
    from raftkv.backup.retention import delete_backup, noting_failure, surplus_backups
    from raftkv.backup.source import locate

    as_json = _wants_json(json_output)
    with _reporting(str(directory), as_json=as_json):
        place = locate(str(directory), lists=True, deadline_s=deadline_s())
        listed = sorted(place.iterdir(), key=str)
        found = [path for path in listed if fnmatchcase(path.name, "raftkv-*Z.backup")]
        paths = [path for path in found if path.is_file() and not path.is_symlink()]
        files, kept, problems = surplus_backups(paths, keys, keep, datetime.now(UTC).timestamp())
        if not kept:
            _fail_with(problems, as_json=as_json)
        for problem in problems:
            terminal.echo_warning(f"not counted and not deleted: {problem}")
        if len(kept) > 1:
            terminal.echo_warning(f"{directory} has backups of the clusters {' and '.join(kept)}")
        deleted: list[str] = []
        refusals: list[RaftKvError] = []
        for path in files:
            with noting_failure(refusals):
                if not dry_run:
                    delete_backup(path)
                deleted.append(str(path))
                if not as_json:
                    terminal.echo_value(f"{path}: {'would be deleted' if dry_run else 'deleted'}")
        if as_json:
            terminal.echo_json({"deleted": deleted, "kept": dict(kept)})
        else:
            terminal.echo_value(f"Kept {count_of(kept.total(), 'backup')}.")
        _fail_with(refusals, as_json=as_json)


@click.command()
@_SOURCE
@key_file_option(_KEY_HELP)
@click.option("--changes", "key", metavar="KEY", help="List the changes of KEY, not the flushes.")
@click.option("--db", type=click.IntRange(0, 15), default=0, metavar="N", help="Database of KEY.")
@click.option("--header", is_flag=True, help="Read only the headers; do not load the data.")
@_HISTORY
@_JSON
def inspect(
    source: str,
    keys: DataKeys,
    key: str | None,
    db: int,
    history: int | None,
    *,
    header: bool,
    json_output: bool,
) -> None:
    """Show what SOURCE holds: a backup, a directory of `backup follow`, or - for a pipe.

    For a directory, it replays the log and lists each FLUSHALL and FLUSHDB, with the value of
    `raftkv restore --at` that gives the state just before. It needs as much memory as a node.
    """
    from raftkv.backup.inspection import contents_of
    from raftkv.backup.source import locate, open_backups
    from raftkv.kv.catalog.databases import prefix_of

    as_json = _wants_json(json_output)
    if key is not None and (header or not locate(source, deadline_s=deadline_s()).is_dir()):
        raise click.UsageError("--changes needs a directory of `backup follow`, and no --header.")
    stored_key = None if key is None else prefix_of(db) + os.fsencode(key)
    with _reporting(source, as_json=as_json):
        newest, problems = open_backups(source, keys, history, deadline_s=deadline_s()), []
        if not newest.is_directory:
            contents = None if header else contents_of(newest[0].load())
            _show_backup(newest[0], contents, as_json=as_json)
            return
        for one in (*newest.others, newest):
            if header:
                problems += _show_headers(one, newest, as_json=as_json)
            else:
                what = "flush" if key is None else f"change of {key}"
                problems += _show_log(one, newest, stored_key, what, as_json=as_json)
        _fail_with(problems, as_json=as_json)


def _show_headers(
    history: BackupHistory, newest: BackupHistory, *, as_json: bool
) -> list[RaftKvError]:
    from raftkv.backup.moments import ranges_of
    from raftkv.backup.verification import is_short, verify_history

    for backup in history:
        _show_backup(backup, None, as_json=as_json)
    ranges, problems = ranges_of(history), history.problems
    if is_short(history):
        verdict = verify_history(history)
        ranges, problems = [run.range for run in verdict.runs], verdict.problems
    else:
        terminal.echo_warning("the files were not checked; `raftkv backup verify` does that")
    _show_ranges(ranges, history, newest, as_json=as_json)
    return problems


def _show_log(
    history: BackupHistory, newest: BackupHistory, key: bytes | None, what: str, *, as_json: bool
) -> list[RaftKvError]:
    """Show the findings in all of a history that can be read; return what is wrong with it."""
    from raftkv.backup.inspection import contents_of, replay_findings
    from raftkv.backup.records import UNREADABLE
    from raftkv.backup.verification import verify_history

    verdict, failures = verify_history(history), []
    number = history.number if newest.number > 1 else None
    runs, is_replayed = verdict.runs, False
    while runs:
        backup, last_index, _, _ = runs.pop(0)
        store = backup.load()
        _show_backup(backup, contents_of(store), as_json=as_json)
        try:
            findings = replay_findings(store, backup, key, last_index)
            _show_findings(findings, what, number, as_json=as_json)
        except UNREADABLE as error:
            failures.append(error.with_traceback(None))
        del store
        if failures and not is_replayed:
            verdict, is_replayed = verify_history(history, replays=True), True
            runs = [
                one
                for one in verdict.runs
                if one.backup.header.meta.index > backup.header.meta.index
            ]
    _show_ranges([run.range for run in verdict.runs], history, newest, as_json=as_json)
    return [*(verdict.problems or failures)]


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
    return ", ".join(printable(one) if type(one) is bytes else one for one in value) or "-"


def _show_findings(
    findings: Iterator[Finding], what: str, history: int | None, *, as_json: bool
) -> None:
    from raftkv.backup.moments import format_time

    count = 0
    for count, (time_ms, at, command, effect, database) in enumerate(findings, 1):
        time = format_time(time_ms)
        given = (("at", at), ("history", history), ("db", database))
        options = {name: value for name, value in given if value is not None}
        if as_json:
            terminal.echo_json({"time": time, "command": command, "effect": effect, **options})
            continue
        if count == 1:
            click.echo(f"{'time':<24}  {'effect':<7}  {'command':<24}  to restore to just before")
        words = f"--at {at}" + (f" --history {history}" if history else "")
        words += "" if database is None else f" (with --in-place or --keys, add --db {database})"
        click.echo(f"{time}  {effect:<7}  {command:<24}  {words}")
    if not as_json:
        terminal.echo_value("" if count else f"No {what} in the log after this backup.\n")


def _show_ranges(
    ranges: list[Range], history: BackupHistory, newest: BackupHistory, *, as_json: bool
) -> None:
    from raftkv.backup.clock_steps import timeline_of
    from raftkv.backup.moments import format_time

    timeline, caveats = (
        timeline_of(history),
        history.caveats(history[-1].last_index if history else 0),
    )
    for warning in (*history.warnings, *caveats, *map(str, timeline.steps)):
        terminal.echo_warning(warning)
    named = {"history": history.number} if newest.number > 1 else {}
    option = f", with --history {history.number}" if named else ""
    for number, one in enumerate(map(timeline.in_wall_time, ranges)):
        if as_json:
            times = [format_time(one.first_ms), format_time(one.last_ms)]
            revisions = [one.first_revision, one.last_revision]
            terminal.echo_json({"revisions": revisions, "times": times, **named})
        else:
            click.echo(f"{'After a gap, can' if number else 'Can'} restore {one}{option}")
