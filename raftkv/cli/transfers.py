"""The errors and summaries that `raftkv export` and `raftkv import` share."""

from __future__ import annotations

import contextlib
import json
import zlib
from collections.abc import Iterator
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
