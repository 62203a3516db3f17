"""The full-screen view of `raftkv top`, and its keys."""

from __future__ import annotations

import contextlib
import os
import select
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from raftkv.cli.terminal import printable_text
from raftkv.cli.top.figures import Figures, figures_of
from raftkv.cli.top.layout import StyledLine, lines_of
from raftkv.cli.top.polling import Poller
from raftkv.errors import RequestError

INTERVAL_S: Final = 1.0


def text_of(lines: Sequence[StyledLine]) -> Text:
    """Join lines for a terminal; what is still too wide is cut off."""
    return Text("\n", no_wrap=True, overflow="crop").join(Text(*line) for line in lines)


def watch(poller: Poller, *, count: int, by_connection: bool) -> None:
    """Show the figures until the user presses q.

    Raises:
        RequestError: The first poll failed. Later errors are shown, and polling continues.
    """
    shown: Figures | RequestError = figures_of(poller.poll())
    console = Console()
    with _keyboard() as read_key, Live(console=console, screen=True, auto_refresh=False) as live:
        due_s = time.monotonic() + INTERVAL_S
        while True:
            width, height = console.size
            keys = f"q quit  c {'clients' if by_connection else 'connections'}"
            heading = StyledLine(f"raftkv top  {time.strftime('%H:%M:%S')}  {keys}", "dim")
            if isinstance(shown, RequestError):
                body = Text(printable_text(f"{shown}\nTrying again..."), style="red")
            else:
                lines = lines_of(
                    shown, count=count, by_connection=by_connection, width=width, height=height - 2
                )
                body = text_of(lines)
            live.update(Group(text_of([heading, StyledLine()]), body), refresh=True)
            pressed = read_key(max(0.0, due_s - time.monotonic()))
            if b"q" in pressed:
                return
            by_connection ^= b"c" in pressed
            if time.monotonic() >= due_s:
                due_s = time.monotonic() + INTERVAL_S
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
