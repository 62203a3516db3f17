"""The `raftkv backup` commands that talk to a cluster; `reading` has the others."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from raftkv.cli import profile as profiles
from raftkv.cli import terminal
from raftkv.cli.commands.backups.reading import (
    ALLOW_UNENCRYPTED,
    KEY_FILE,
    KEY_FILE_REMEDY,
    PathOrUrl,
    header_fields,
    inspect,
    key_file_option,
    prune,
    summary,
    verify,
)
from raftkv.cli.options import Target, target_options
from raftkv.cli.quantities import PERIOD_MS, SIZE
from raftkv.errors import ConfigError, RaftKvError

if TYPE_CHECKING:
    from raftkv.backup.destination import Destination
    from raftkv.backup.nodes import Nodes
    from raftkv.client.protocol import Login
    from raftkv.seams import DataKeys

# The suffix `m` is not accepted, because it could mean minutes or months.


@click.group(commands=[verify, inspect, prune])
def backup() -> None:
    """Take, check and inspect backups.

    A backup holds the whole store at one revision: keys, deadlines, leases, users, scripts and
    functions. `raftkv restore` brings it back. A file or directory may be s3://BUCKET/PATH.
    """


def _destination(name: str, keys: DataKeys, *, may_be_unencrypted: bool) -> Destination:
    from raftkv.backup.destination import Destination

    return Destination(name, keys, KEY_FILE_REMEDY, may_be_unencrypted)


def _nodes(target: Target, destination: Destination | None = None) -> contextlib.closing[Nodes]:
    from raftkv.backup.nodes import Nodes

    if target.bypassed_profile and (directory := profiles.running_local_cluster()):
        raise RaftKvError(
            f"two clusters could be meant: give `--profile {target.bypassed_profile}`, or "
            f"`--profile {profiles.NONE}` for that of `raftkv up` in {directory}"
        )
    try:
        return contextlib.closing(
            Nodes(
                target.addresses,
                login=_login_of(target),
                tls=target.tls(),
                cluster_id=target.cluster_id,
                destination=destination,
            )
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _login_of(target: Target) -> Callable[[], Login | None]:
    """Return a function that gives the credentials, with the present content of a password file."""
    from raftkv.system.secret_files import password_of, read_option_file

    login, path = target.login(), target.password_file

    def read() -> bytes | None:
        with contextlib.suppress(ConfigError):
            if path and os.path.isfile(path):
                return password_of(read_option_file("--password-file", path))
        return None

    known = read()

    def present() -> Login | None:
        nonlocal login, known
        if login and (found := read()) and found != known:
            login, known = login._replace(password=found), found
        return login

    return present


def _wall_ms() -> int:
    return int(datetime.now(UTC).timestamp() * 1000)


def _interrupt_on_sigterm() -> None:
    """Make SIGTERM unwind like Ctrl-C, so that an unfinished file is removed."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    click.get_current_context().call_on_close(lambda: signal.signal(signal.SIGTERM, before))


@backup.command()
@click.argument("file", type=PathOrUrl(dir_okay=False, allow_dash=True, readable=False))
@key_file_option("Encrypt with the first key of this file; see `raftkv data-key add`.")
@ALLOW_UNENCRYPTED
@click.option("--force", is_flag=True, help="Replace FILE once the new backup is complete.")
@click.option(
    "--record/--no-record", "is_recorded", default=None,
    help="Count it as fresh at once, or only after `backup record`.  [default: at once, unless "
    "FILE is -]",
)  # fmt: skip
@target_options
def create(
    file: str,
    keys: DataKeys,
    target: Target,
    *,
    force: bool,
    is_recorded: bool | None,
    allow_unencrypted: bool,
) -> None:
    """Write a backup to FILE, or to standard output if FILE is -.

    It has every write that was acknowledged before the command started. The first node that can
    serve it takes a snapshot; --deadline limits only how long a failing node or object store is
    tried again.
    """
    from raftkv.backup.create import create_file, create_stream
    from raftkv.kv.state.wall_time import to_log_time

    is_piped, started_ms = file == "-", _wall_ms()
    if is_piped and terminal.is_terminal():
        raise click.UsageError("A backup is binary: name a file, or redirect standard output.")
    if is_recorded is None:
        # The reader of a pipe may still fail to store it.
        is_recorded = not is_piped
    destination = _destination("the backup", keys, may_be_unencrypted=allow_unencrypted)
    _interrupt_on_sigterm()
    try:
        with _nodes(target, destination) as nodes:
            if conflict := nodes.compare_clusters():
                terminal.echo_warning(conflict)
            if is_piped:
                header = create_stream(nodes, sys.stdout.buffer, keys, deadline_s=target.deadline_s)
            else:
                header = create_file(nodes, file, keys, replace=force, deadline_s=target.deadline_s)
            with contextlib.suppress(KeyboardInterrupt):
                # A node with a new disk does not know the cluster's time until the next write.
                if is_recorded:
                    own_ms = to_log_time(started_ms, header.wall_offset_ms)
                    nodes.report("BACKUP", header.origin.taken_ms or own_ms)
    except KeyboardInterrupt:
        raise RaftKvError("interrupted; no complete backup was written") from None
    with contextlib.redirect_stdout(sys.stderr if is_piped else sys.stdout):
        if target.json:
            terminal.echo_json({"file": file, **header_fields(header)})
        else:
            terminal.echo_value(f"{'standard output' if is_piped else file}: {summary(header)}")
    if header.origin.is_later:
        advice = header.origin.upgrade_advice
        terminal.echo_warning(f"this version may be unable to restore the backup; {advice}")


@backup.command()
@click.argument("file", type=PathOrUrl(dir_okay=False, allow_dash=True, readable=False))
@key_file_option("Key file, if the backup is encrypted.")
@target_options
def record(file: str, keys: DataKeys, target: Target) -> None:
    """Check a stored backup in FILE, or - for a pipe, and report it to its cluster.

    It follows `backup create -` or `--no-record`, and an upload. The backup's age counts from when
    it was taken. Exits with 1 if it is incomplete, damaged or of another cluster.
    """
    from raftkv.backup.create import record_stored
    from raftkv.backup.retention import verify_with_receipt
    from raftkv.backup.source import BackupFile, locate

    stored = BackupFile(file if file == "-" else locate(file, deadline_s=target.deadline_s), keys)
    verify_with_receipt(stored)
    header = stored.header
    if target.cluster_id not in (None, header.cluster_id):
        raise RaftKvError(
            f"{stored.name} is a backup of cluster {header.cluster_id}, not of {target.cluster_id}"
        )
    with _nodes(replace(target, cluster_id=header.cluster_id)) as nodes:
        record_stored(nodes, header, deadline_s=target.deadline_s)
    if target.json:
        terminal.echo_json({"file": file, **header_fields(header)})
    else:
        terminal.echo_value(f"{stored.name}: intact and recorded; {summary(header)}")


@backup.command()
@click.argument("directory", type=PathOrUrl(file_okay=False, path_type=Path))
@key_file_option("Encrypt with the first key of this file; see `raftkv data-key add`.")
@ALLOW_UNENCRYPTED
@click.option(
    "--interval",
    type=click.FloatRange(0.01, 30),
    default=1.0,
    metavar="SECONDS",
    show_default=True,
    help="Pause once the archive is up to date.",
)
@click.option("--once", is_flag=True, help="Exit once the archive is up to date.")
@click.option("--keep", "keep_ms", metavar="PERIOD", type=PERIOD_MS,
              help="Delete what no restore to the last PERIOD (14d, 36h) needs.")  # fmt: skip
@click.option("--base-after", metavar="SIZE", default="8mb", show_default=True, type=SIZE,
              help="Take no new backup for a shorter log.")  # fmt: skip
@target_options
def follow(
    directory: Path | str, keys: DataKeys, interval: float, keep_ms: int | None, base_after: int,
    target: Target, *, once: bool, allow_unencrypted: bool,
) -> None:  # fmt: skip
    """Keep backups and the committed log after them in DIRECTORY, until interrupted.

    `raftkv restore DIRECTORY --at` then goes back to any moment since the first backup. After any
    interruption, the same command resumes. It takes a new backup when the log has grown long, when
    files are damaged, and when the cluster's log no longer continues the archive.
    """
    from raftkv.backup.follow import Policy
    from raftkv.cli.commands.backups.following import Following
    from raftkv.cli.commands.backups.uploading import Uploading

    key_file = click.get_current_context().meta[KEY_FILE]
    destination = _destination("the archive", keys, may_be_unencrypted=allow_unencrypted)
    _interrupt_on_sigterm()
    try:
        with _nodes(target, destination) as nodes:
            policy = Policy(keep_ms or 0, base_after)
            kind = Following if isinstance(directory, Path) else Uploading
            following = kind(nodes, str(directory), policy, target, key_file, wall_ms=_wall_ms)
            following.run(keys, interval, once=once)
    except OSError as error:
        raise RaftKvError(f"cannot write to {directory}: {error.strerror or error}") from error
    except KeyboardInterrupt:
        if once:
            raise RaftKvError(f"interrupted before {directory} was up to date") from None
