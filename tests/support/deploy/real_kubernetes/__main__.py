"""Keeps one machine for manual use: `python -m tests.support.deploy.real_kubernetes --help`."""

from __future__ import annotations

import os
import shlex
import signal
import sys
from pathlib import Path

import click
import psutil

from tests.support.deploy.real_kubernetes import Machine, cache, real_kubernetes, why_impossible
from tests.support.repo import ROOT
from tests.support.waiting import wait_until


def _record() -> Path:
    return cache.directory() / "running"


def _running() -> tuple[psutil.Process, Machine] | None:
    """Return the process of `up` and its machine, unless that process has ended."""
    try:
        owner, created, pid = _record().read_text().split()
        process = psutil.Process(int(owner))
        is_same = abs(process.create_time() - float(created)) < 5
        is_alive = process.status() != psutil.STATUS_ZOMBIE
    except FileNotFoundError, psutil.NoSuchProcess:
        return None
    return (process, Machine(int(pid))) if is_same and is_alive else None


def _machine() -> Machine:
    return (_running() or sys.exit("no machine is up"))[1]


@click.group()
def main() -> None:
    """A real Kubernetes in private namespaces."""
    if problem := why_impossible():
        sys.exit(problem)


@main.command()
def up() -> None:
    """Boot, print `ready`, and stay until `down` or Ctrl-C."""
    if _running():
        sys.exit("a machine is up already")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with real_kubernetes() as machine:
        _record().write_text(f"{os.getpid()} {psutil.Process().create_time()} {machine.pid}")
        click.echo("ready")
        signal.pause()


@main.command()
def down() -> None:
    """Remove the machine and its data."""
    if running := _running():
        running[0].terminate()
        wait_until(lambda: not _running(), "the end of the machine", 300, pause_s=0.2)
    _record().unlink(missing_ok=True)


@main.command()
@click.argument("tree", default=ROOT, type=click.Path(exists=True, path_type=Path))
def refresh(tree: Path) -> None:
    """Update the checkout and the image's package from a working tree."""
    _machine().refresh(tree)


@main.command(context_settings={"allow_interspersed_args": False})
@click.argument("words", nargs=-1, required=True)
def run(words: tuple[str, ...]) -> None:
    """Run a script, or a program with its arguments, without a time limit."""
    command = _machine().command(words[0] if len(words) == 1 else shlex.join(words), timeout=0)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
