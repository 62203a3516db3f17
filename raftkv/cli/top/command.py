"""The `raftkv top` command: once, repeatedly, or full screen."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import select
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.cli.top.figures import Figures, figures_of
from raftkv.cli.top.layout import StyledLine, lines_of
from raftkv.cli.top.polling import Poller
from raftkv.errors import RequestError

_INTERVAL_S: Final = 1.0
_COUNT: Final = 10
_COUNT_MAX: Final = 1000
# A node reports its first figures after a second; give a busy one a few more.
_RETRY_S: Final = 0.55
_POLLS_MAX: Final = 10


@click.command()
@click.option("--watch/--once", "-w", default=None,
              help="Refresh every second, or print once.  "
              "[default: refresh on a terminal, unless --json is given]")  # fmt: skip
@click.option("--connections", is_flag=True,
              help="List each connection, instead of sums by host, name and user.")  # fmt: skip
@click.option("--count", type=click.IntRange(1, _COUNT_MAX), metavar="N",
              help=f"Clients and keys to list.  [default: a screenful, or {_COUNT}]")  # fmt: skip
@target_options
def top(watch: bool | None, connections: bool, count: int | None, target: Target) -> None:
    """Show the busiest clients, hottest keys and largest databases.

    Rates are per second, over the last three seconds. Nodes measure only while somebody looks, so
    the first figures take a second. The exit code is 1 if no node reports any.
    """
    with target.open() as client:
        poller = Poller(client, count or _COUNT)
        if watch is not False and terminal.is_terminal() and not target.json:
            with contextlib.suppress(KeyboardInterrupt):
                _full_screen(poller, count=count or _COUNT_MAX, by_connection=connections)
            return
        figures = _measure(poller)
        _show(figures, target, count or _COUNT, by_connection=connections)
        if not watch:
            if all(row.error or row.commands is None for row in figures.nodes):
                raise SystemExit(terminal.EXIT_FAILED)
            return
        with contextlib.suppress(KeyboardInterrupt):
            while True:
                time.sleep(_INTERVAL_S)
                if not target.json:
                    click.echo()
                try:
                    _show(_measure(poller), target, count or _COUNT, by_connection=connections)
                except RequestError as error:
                    terminal.echo_error(error, as_json_line=target.json)


def _measure(poller: Poller) -> Figures:
    """Poll until every node that answers has figures."""
    answers = poller.poll()
    for _ in range(_POLLS_MAX):
        if not any(answer.is_measuring for answer in answers):
            break
        time.sleep(_RETRY_S)
        answers = poller.poll()
    return figures_of(answers)


def _show(figures: Figures, target: Target, count: int, *, by_connection: bool) -> None:
    if target.json:
        fields = dataclasses.asdict(figures, dict_factory=_rounded)
        for name in ("clients", "connections", "keys"):
            del fields[name][count:]
        terminal.echo_json(fields)
    elif terminal.is_terminal():
        console = Console()
        lines = lines_of(figures, count=count, by_connection=by_connection, width=console.width)
        console.print(_text_of(lines))
    else:
        lines = lines_of(figures, count=count, by_connection=by_connection)
        click.echo("\n".join(line.text for line in lines))


def _rounded(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name: round(value, 1) if isinstance(value, float) else value for name, value in fields}


def _text_of(lines: Sequence[StyledLine]) -> Text:
    """Join lines for a terminal; what is still too wide is cut off."""
    return Text("\n", no_wrap=True, overflow="crop").join(Text(*line) for line in lines)


def _full_screen(poller: Poller, *, count: int, by_connection: bool) -> None:
    """Show the figures until the user presses q.

    Raises:
        RequestError: The first poll failed. Later errors are shown, and polling continues.
    """
    shown: Figures | RequestError = figures_of(poller.poll())
    console = Console()
    with _keyboard() as read_key, Live(console=console, screen=True, auto_refresh=False) as live:
        due_s = time.monotonic() + _INTERVAL_S
        while True:
            width, height = console.size
            keys = f"q quit  c {'clients' if by_connection else 'connections'}"
            heading = StyledLine(f"raftkv top  {time.strftime('%H:%M:%S')}  {keys}", "dim")
            if isinstance(shown, RequestError):
                body = Text(terminal.printable_text(f"{shown}\nTrying again..."), style="red")
            else:
                lines = lines_of(
                    shown, count=count, by_connection=by_connection, width=width, height=height - 2
                )
                body = _text_of(lines)
            live.update(Group(_text_of([heading, StyledLine()]), body), refresh=True)
            pressed = read_key(max(0.0, due_s - time.monotonic()))
            if b"q" in pressed:
                return
            by_connection ^= b"c" in pressed
            if time.monotonic() >= due_s:
                due_s = time.monotonic() + _INTERVAL_S
                try:
                    shown = figures_of(poller.poll())
                except RequestError as error:
                    shown = error


@contextlib.contextmanager
def _keyboard() -> Iterator[Callable[[float], bytes]]:
    """Yield a function that waits up to so many seconds for keys, which are not echoed."""
    if sys.platform == "win32" or not sys.stdin.isatty():
        yield _sleep
        return
    import termios
    import tty

    descriptor = sys.stdin.fileno()

    def read_key(timeout_s: float) -> bytes:
        is_ready = select.select([descriptor], [], [], timeout_s)[0]
        # No bytes from a readable terminal mean that it has been closed.
        return (os.read(descriptor, 64) or b"q") if is_ready else b""

    before = termios.tcgetattr(descriptor)
    tty.setcbreak(descriptor)
    try:
        yield read_key
    finally:
        with contextlib.suppress(termios.error):
            termios.tcsetattr(descriptor, termios.TCSAFLUSH, before)


def _sleep(timeout_s: float) -> bytes:
    time.sleep(timeout_s)
    return b""
