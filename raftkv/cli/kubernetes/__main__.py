"""`python -m raftkv.cli.kubernetes`: only for the chart, whose releases must run later images."""

from __future__ import annotations

import math
import os
import signal
import sys
from functools import partial
from pathlib import Path

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import load_file, refuse
from raftkv.cli.kubernetes import jobs
from raftkv.cli.kubernetes.preflight import check_image, check_values
from raftkv.cli.kubernetes.release import ARCHIVE, Release
from raftkv.cli.kubernetes.volume import DATA_VOLUME, other_data, prepare_volume
from raftkv.cli.waiting import wait_while
from raftkv.deploy.machine_directories import BACKUP_USER, USER_RULES, users_file
from raftkv.errors import ConfigError, RaftKvError
from raftkv.system.file_writing import replace_file

_KEEP = click.option("--keep", type=click.IntRange(1), required=True)

# Helm does not mark a rollback as failed if its hook fails.
_AFTER_REFUSED_ROLLBACK = (
    "The nodes would not start with this revision, so nothing was changed. Helm now refuses "
    "upgrades, until you roll back to the revision that `helm history` shows as deployed."
)


@click.group()
@click.pass_context
def command(context: click.Context) -> None:
    """The programs of the Helm chart's pods."""
    context.obj = Release.of(os.environ)


@command.command()
@click.option("--certificates-may-follow", is_flag=True)
@click.option("--rollback", "is_rollback", is_flag=True)
@click.option("--image-at-least", "needed", default="0")
def preflight(certificates_may_follow: bool, is_rollback: bool, needed: str) -> None:
    """Check the new values before Helm applies them."""
    try:
        check_image(needed)
        check_values(
            os.environ,
            certificates_may_follow=certificates_may_follow,
            checks_password=not is_rollback,
        )
    except ConfigError as error:
        if is_rollback:
            click.echo(_AFTER_REFUSED_ROLLBACK, err=True)
        refuse(error)
    click.echo("The nodes accept these values.")


@command.command()
@click.argument("path")
@click.pass_obj
def prepare(release: Release, path: str) -> None:
    """Write the users of a new cluster, and restore an empty volume if that is due."""
    config = load_file(path, ()).config
    users = users_file({user: release.password(user) for user in USER_RULES})
    replace_file(config.security.users_file, users)
    obstacle = partial(other_data, release, config, Path(DATA_VOLUME))
    wait_while(obstacle, math.inf, poll_s=jobs.POLL_S)
    if release.s3_url:
        wait_while(partial(prepare_volume, release, config), math.inf, poll_s=jobs.POLL_S)


@command.command()
@click.option("--period", required=True)
@click.pass_obj
def archive(release: Release, period: str) -> None:
    """Archive the log, once the cluster runs: before that, `prepare` needs an unused prefix."""
    jobs.await_cluster(release, BACKUP_USER)
    words = jobs.backup_command(release, "follow", f"{release.s3_url}/{ARCHIVE}", "--keep", period)
    os.execv(words[0], words)


@command.command()
@_KEEP
@click.pass_obj
def backup(release: Release, keep: int) -> None:
    """Take a backup, and delete old ones."""
    jobs.take_backup(release, keep)


@command.command()
@_KEEP
@click.option("--archive", "archives", type=bool, required=True)
@click.pass_obj
def check(release: Release, keep: int, archives: bool) -> None:
    """Wait for the cluster and the archive, and take the first backup."""
    jobs.check_release(release, keep=keep, archives=archives)


def main() -> None:
    # Process 1 ignores a signal that it does not handle.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        command()
    except (RaftKvError, OSError) as error:
        terminal.echo_error(error)
        sys.exit(terminal.EXIT_FAILED)


if __name__ == "__main__":
    main()
