"""`raftkv backup create` and `follow`, which talk to a cluster; `backup_reading` has the others."""

from __future__ import annotations

import contextlib
import signal
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from raftkv.cli import terminal
from raftkv.cli.commands.backup_reading import (
    header_fields,
    inspect,
    key_file_option,
    summary,
    verify,
)
from raftkv.cli.options import Target, target_options
from raftkv.errors import RaftKvError

if TYPE_CHECKING:
    from raftkv.backup.archive import Span
    from raftkv.backup.follow import BackedUp, Followed, Stalled
    from raftkv.backup.nodes import Nodes
    from raftkv.seams import DataKeys

# Time between two reports of `follow` that say the same.
REPORT_S: Final = 10.0


@click.group(commands=[verify, inspect])
def backup() -> None:
    """Take, check and inspect backups.

    A backup holds the whole store at one revision: keys, deadlines, leases, users, scripts and
    functions. `raftkv restore` brings it back.
    """


def _nodes(target: Target) -> contextlib.closing[Nodes]:
    from raftkv.backup.nodes import Nodes

    try:
        return contextlib.closing(Nodes(target.addresses, login=target.login(), tls=target.tls()))
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _interrupt_on_sigterm() -> None:
    """Make SIGTERM unwind like Ctrl-C, so that an unfinished file is removed."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    click.get_current_context().call_on_close(lambda: signal.signal(signal.SIGTERM, before))


@backup.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True, readable=False))
@key_file_option("Encrypt with the first key of this file; see `raftkv data-key add`.")
@click.option("--force", is_flag=True, help="Replace FILE once the new backup is complete.")
@target_options
def create(file: str, keys: DataKeys, target: Target, *, force: bool) -> None:
    """Write a backup to FILE, or to standard output if FILE is -.

    It has every write that was acknowledged before the command started. The first node that can
    serve it takes a snapshot; --deadline limits only how long failing nodes are tried again.
    """
    from raftkv.backup.create import create_file, create_stream

    is_piped = file == "-"
    if is_piped and terminal.is_terminal():
        raise click.UsageError("A backup is binary: name a file, or redirect standard output.")
    _interrupt_on_sigterm()
    try:
        with _nodes(target) as nodes:
            if is_piped:
                header = create_stream(nodes, sys.stdout.buffer, keys, deadline_s=target.deadline_s)
            else:
                header = create_file(nodes, file, keys, replace=force, deadline_s=target.deadline_s)
    except KeyboardInterrupt:
        raise RaftKvError("interrupted; no complete backup was written") from None
    with contextlib.redirect_stdout(sys.stderr if is_piped else sys.stdout):
        if target.json:
            terminal.echo_json({"file": file, **header_fields(header)})
        else:
            terminal.echo_value(f"{'standard output' if is_piped else file}: {summary(header)}")


@backup.command()
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@key_file_option("Encrypt with the first key of this file; see `raftkv data-key add`.")
@click.option(
    "--interval",
    type=click.FloatRange(0.01, 30),
    default=1.0,
    metavar="SECONDS",
    show_default=True,
    help="Pause once the archive is up to date.",
)
@click.option("--once", is_flag=True, help="Exit once the archive is up to date.")
@target_options
def follow(directory: Path, keys: DataKeys, interval: float, target: Target, *, once: bool) -> None:
    """Keep a backup and the committed log after it in DIRECTORY, until interrupted.

    `raftkv restore DIRECTORY --at` then goes back to any moment since the backup. After any
    interruption, the same command resumes. If the cluster has compacted the missing entries
    meanwhile, it takes a new backup and reports the span that cannot be restored.
    """
    from raftkv.backup.archive_writer import ArchiveWriter
    from raftkv.backup.follow import Followed, Stalled, follow_once

    _interrupt_on_sigterm()
    try:
        with _nodes(target) as nodes, contextlib.closing(ArchiveWriter(directory, keys)) as writer:
            reporter = _Reporter(directory, writer.span, as_json=target.json)
            served_s = time.monotonic()
            while True:
                outcome = follow_once(nodes, writer)
                reporter.report(outcome)
                if not isinstance(outcome, Stalled):
                    served_s = time.monotonic()
                elif once and time.monotonic() - served_s > target.deadline_s:
                    raise RaftKvError(f"no node can serve the log: {'; '.join(outcome.reasons)}")
                is_current = isinstance(outcome, Followed) and not outcome.lag_entries
                if once and is_current:
                    return
                if is_current or isinstance(outcome, Stalled):
                    time.sleep(interval)
    except OSError as error:
        raise RaftKvError(f"cannot write to {directory}: {error.strerror or error}") from error
    except KeyboardInterrupt:
        if once:
            raise RaftKvError(f"interrupted before {directory} was up to date") from None


class _Reporter:
    """Prints each change in the state of `follow`, and its lag at intervals."""

    def __init__(self, directory: Path, span: Span | None, *, as_json: bool) -> None:
        self._directory = directory
        self._as_json = as_json
        # When the archive was last complete. Until a node answers, the local clock has to tell.
        age_s = 0 if span is None else datetime.now(UTC).timestamp() - span.until_ms / 1000
        self._complete_s = time.monotonic() - max(0, age_s)
        self._due_s = 0.0
        self._state = ""

    def report(self, outcome: BackedUp | Followed | Stalled) -> None:
        from raftkv.backup.follow import BackedUp, Followed
        from raftkv.backup.moments import format_time

        now_s = time.monotonic()
        if isinstance(outcome, BackedUp):
            self._state = ""
            self._backed_up(outcome)
        elif isinstance(outcome, Followed):
            span, lag_entries, lag_ms = outcome
            self._complete_s = now_s - lag_ms / 1000
            # Under load, many replies leave the archive behind for a moment; that is no change.
            is_behind = lag_entries and self._state != "current"
            if self._is_due("behind" if is_behind else "current", now_s):
                until = format_time(span.until_ms)
                self._say(
                    f"complete up to revision {span.revision} at {until}; "
                    f"lag {lag_entries} entries, {lag_ms / 1000:.1f} s",
                    "progress",
                    revision=span.revision,
                    time=until,
                    lag_entries=lag_entries,
                    lag_s=lag_ms / 1000,
                )
        elif self._is_due("stalled", now_s):
            lag_s = round(now_s - self._complete_s, 3)
            text = f"stalled, lag {lag_s:.1f} s: {'; '.join(outcome.reasons)}"
            self._say(text, "stalled", lag_s=lag_s, reasons=outcome.reasons)

    def _is_due(self, state: str, now_s: float) -> bool:
        if state == self._state and now_s < self._due_s:
            return False
        self._state, self._due_s = state, now_s + REPORT_S
        return True

    def _backed_up(self, outcome: BackedUp) -> None:
        from raftkv.backup.moments import format_time

        header, span = outcome
        if span is not None:
            first, last = format_time(span.until_ms), format_time(header.meta.log_time_ms)
            self._say(
                f"the cluster has compacted entries that the archive lacks; the span after "
                f"revision {span.revision} at {first} and before revision {header.meta.revision} "
                f"at {last} is missing",
                "gap",
                after_revision=span.revision,
                after_time=first,
                before_revision=header.meta.revision,
                before_time=last,
            )
        self._say(f"new backup: {summary(header)}", "backup", **header_fields(header))

    def _say(self, text: str, event: str, **fields: object) -> None:
        if self._as_json:
            terminal.echo_json({"event": event, **fields})
        elif event in ("gap", "stalled"):
            terminal.echo_warning(f"{self._directory}: {text}")
        else:
            terminal.echo_value(f"{self._directory}: {text}")
