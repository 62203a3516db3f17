"""Waits for a condition, and tells the operator what is still missing."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import click

from raftkv.cli import terminal

_POLL_S: Final = 0.25
_REPORT_S: Final = 5.0


def wait_while(obstacle: Callable[[], str], timeout_s: float, *, poll_s: float = _POLL_S) -> str:
    """Call `obstacle` until it returns an empty string or the time is up; return that result."""
    start_s = reported_s = time.monotonic()
    reported = ""
    while (found := obstacle()) and (now_s := time.monotonic()) < start_s + timeout_s:
        if found != reported and now_s >= reported_s + _REPORT_S:
            click.echo(f"waiting: {terminal.printable_text(found)}", err=True)
            reported, reported_s = found, now_s
        time.sleep(poll_s)
    return found
