"""The options of `raftkv install`, and the run of its steps.

Every refusal comes before the first step, and only the last step enables units.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, NoReturn

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import refuse
from raftkv.cli.install import clients, machine
from raftkv.cli.install.machine import Step
from raftkv.cli.install.node import NodeInstaller
from raftkv.deploy.installation import InstallationKind, Planner, kind_of
from raftkv.deploy.machine_directories import APP_ENVIRONMENT_NAME
from raftkv.deploy.unit_files import BACKUPS_DEFAULT, is_object_store
from raftkv.errors import ConfigError, RaftKvError
from raftkv.types.build import IS_COMPILED

_PURE_BUILD_NOTE = (
    "This is the slower, pure build. To replace it, run `RAFTKV_COMPILE=1 pip wheel . "
    "--no-cache-dir --no-deps`, and install that wheel with `--force-reinstall`; see "
    "docs/howto/deploy.md."
)


class _InstallPlan(NamedTuple):
    replaced: list[Path]
    steps: list[Step]
    outcome: Callable[[], str]


@click.command()
@click.argument("directory", metavar="DIR",
                type=click.Path(exists=True, file_okay=False, path_type=Path))  # fmt: skip
@click.option("--to", "place", metavar="DIR|URL",
              help="Where backups go, such as s3://BUCKET/PREFIX. "
                   f"[default: as installed, or {BACKUPS_DEFAULT}]")  # fmt: skip
@click.option("--force", is_flag=True, help="Replace installed files that differ, keeping copies.")
@click.option("--rejoin", "rejoins", is_flag=True,
              help="Move a stopped node's data aside; it gets the leader's.")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Print each step; change nothing.")
@click.option("--timeout", type=click.FloatRange(min=0.001), default=3600.0, metavar="SECONDS",
              show_default=True, help="Stop waiting for the service after this time.")  # fmt: skip
def install(
    directory: Path, place: str | None, force: bool, rejoins: bool, dry_run: bool, timeout: float
) -> None:
    """Run a node, a gateway or the backups on this machine, as a systemd service.

    DIR is this machine's directory from `raftkv init --hosts`, `member add` or `member replace`.
    The command needs root, and is safe to repeat. For an object store, the services get the AWS_
    variables that are set now.
    """
    try:
        kind = kind_of(directory)
        if place is not None and kind is not InstallationKind.BACKUPS:
            raise click.UsageError("--to is for the directory of the backup machine.")
        if rejoins and kind is not InstallationKind.NODE:
            raise click.UsageError("--rejoin is for the directory of a node.")
        if not dry_run and not machine.has_systemd():
            raise RaftKvError("this machine does not run systemd; --dry-run lists the steps")
        if not dry_run and os.geteuid() != 0:
            raise RaftKvError("this command must run as root")
        plan = _plan(kind, directory, place, rejoins=rejoins, dry_run=dry_run, timeout_s=timeout)
    except ConfigError as error:
        refuse(error)
    except (OSError, RaftKvError) as error:
        _fail(error, "Nothing was changed.")
    if plan.replaced and not force:
        listed = "".join(f"\n  {path}" for path in plan.replaced)
        _fail(
            RaftKvError(f"these files differ from what would be installed:{listed}"),
            "Nothing was changed. --force replaces them, and keeps a copy of each.",
        )
    if not IS_COMPILED:
        click.echo(_PURE_BUILD_NOTE)
    _run(machine.then_enable(plan.steps), dry_run=dry_run)
    click.secho("Nothing was changed." if dry_run else plan.outcome(), bold=True)


def _run(steps: list[Step], *, dry_run: bool) -> None:
    begun: list[Step] = []
    try:
        for step in steps:
            click.echo(terminal.printable_text(step.text))
            if not dry_run:
                begun.append(step)
                step.run()
    except (OSError, RaftKvError, KeyboardInterrupt) as error:
        notes = [note for step in reversed(begun) if (note := step.undo())]
        if isinstance(error, KeyboardInterrupt):
            click.echo("\n".join(["The installation is not finished.", *notes]), err=True)
            raise
        advice = "The installation is not finished. Remove the cause, and run it again."
        _fail(error, "\n".join([advice, *notes]))


def _plan(
    kind: InstallationKind,
    directory: Path,
    place: str | None,
    *,
    rejoins: bool,
    dry_run: bool,
    timeout_s: float,
) -> _InstallPlan:
    planner = Planner(directory, machine.program())
    if kind is InstallationKind.NODE:
        files = planner.node()
        node = NodeInstaller(directory, files, rejoins=rejoins, timeout_s=timeout_s)
        return _InstallPlan(files.replaced, list(node.steps()), lambda: node.outcome)
    if kind is InstallationKind.GATEWAY:
        files, outcome = planner.gateway(), "The gateway is ready."
        steps = clients.gateway_steps(directory, files, timeout_s)
        for file in files.files:
            if file.path.name == APP_ENVIRONMENT_NAME:
                outcome += f" {file.path} has the REDIS_URL for applications."
    else:
        place = planner.installed_place() if place is None else place.rstrip("/")
        variables = planner.store_variables(os.environ) if is_object_store(place) else {}
        files = planner.backups(place, variables)
        obstacle = "" if dry_run else clients.why_no_archive(place, variables)
        steps = clients.backup_steps(directory, files, place, variables, archives=not obstacle)
        outcome = f"The services run, and keep their backups in {place}."
        if obstacle:
            outcome = (
                f"Only the nightly backup runs, into {place}. The log is not archived, because "
                f"{obstacle}. To restore to any moment, give --to a directory, and copy that. "
                "If the cluster had an archive, give its nodes backup.archive_lag_seconds_max = 0."
            )
    return _InstallPlan(files.replaced, list(steps), lambda: outcome)


def _fail(error: Exception, advice: str) -> NoReturn:
    if isinstance(error, OSError) and error.filename:
        error = RaftKvError(f"{error.filename}: {error.strerror}")
    terminal.echo_error(error)
    click.echo(advice, err=True)
    raise SystemExit(terminal.EXIT_FAILED)
