"""The progress bar, errors and summaries that `export`, `import` and `restore` share."""

from __future__ import annotations

import contextlib
import json
import sys
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import click

from raftkv.cli.options import Target
from raftkv.errors import RaftKvError

STDIO = "-"


@contextlib.contextmanager
def on_interrupt(advice: str) -> Iterator[None]:
    """Report Ctrl-C as a definite failure; use only around code that sends no writes."""
    try:
        yield
    except KeyboardInterrupt:
        raise RaftKvError(f"interrupted\n{advice}") from None


@contextlib.contextmanager
def file_errors(file: str) -> Iterator[None]:
    """Convert file errors to CLI errors."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise RaftKvError(f"{file}: {error.strerror or error}") from error
    except (EOFError, zlib.error) as error:
        raise RaftKvError(f"{file}: {error}") from error


def counted(number: int, unit: str) -> str:
    """Return a number with its unit, such as `2 keys`."""
    return f"{number:,} {unit}" if number == 1 else f"{number:,} {unit}s"


def summarise(counts: dict[str, Any], target: Target, text: str, *, err: bool) -> None:
    """Print `text`, or `counts` with --json."""
    click.echo(json.dumps(counts) if target.json else text, err=err)


@contextlib.contextmanager
def shown_progress(
    label: str, total: int | None, *, as_bytes: bool
) -> Iterator[Callable[[int], None]]:
    """Show a progress bar on standard error if that is a terminal."""
    if not sys.stderr.isatty():
        yield lambda _done: None
        return
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeRemainingColumn,
    )

    amount = DownloadColumn() if as_bytes else MofNCompleteColumn()
    columns = (TextColumn(label), BarColumn(), amount, TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True)) as progress:
        task = progress.add_task(label, total=total)
        yield lambda done: progress.update(task, completed=done)
