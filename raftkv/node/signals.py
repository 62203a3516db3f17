"""Signal handling for a node's process, from startup to exit.

SIGTERM and SIGINT stop the node. SIGHUP reloads its files, unless standard input is a terminal:
then the terminal was closed, and the node stops too. The default action of all three would kill the
process, which systemd treats as a clean exit and does not restart.

This module is loaded first, so it keeps its imports minimal.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def handle_until_serving() -> None:
    """Install the signal handlers for the loading and recovery phase.

    A stop takes effect immediately, since recovery may take minutes and is safe to interrupt. A
    reload is ignored: the node checks its files when it begins to serve.
    """
    for number in _SIGNALS:
        signal.signal(number, _exit_at_once if _stops(number) else signal.SIG_IGN)


@contextlib.contextmanager
def handled_by(*, stop: Callable[[], object], reload: Callable[[], object]) -> Iterator[None]:
    """Route signals to `stop` and `reload` while the node serves.

    Afterwards, a process that called `handle_until_serving` ignores the signals, so that a late one
    cannot replace its exit code.
    """

    def handler_of(action: Callable[[], object]) -> Callable[[int, object], object]:
        return lambda _number, _frame: action()

    before = {
        number: signal.signal(number, handler_of(stop if _stops(number) else reload))
        for number in _SIGNALS
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_IGN if handler is _exit_at_once else handler)


def _stops(number: int) -> bool:
    return number != signal.SIGHUP or os.isatty(0)


def _exit_at_once(_number: int, _frame: object) -> None:
    os._exit(0)
