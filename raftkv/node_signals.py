"""The signals of a node's process, from its first line to its exit.

SIGTERM and SIGINT stop the node. SIGHUP reloads its files, unless standard input is a terminal:
then the terminal was closed, and the node stops too. The default action of all three would kill
the process, which systemd takes for a clean exit and does not restart.

Loaded before everything else, so it imports next to nothing.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def handle_until_serving() -> None:
    """Handle the signals while the node loads and recovers.

    A stop takes effect at once, since recovery may take minutes and can be cut off anywhere.
    A reload is dropped: the node checks its files when it begins to serve.
    """
    for number in _SIGNALS:
        signal.signal(number, _exit_at_once if _stops(number) else signal.SIG_IGN)


@contextlib.contextmanager
def handled_by(*, stop: Callable[[], object], reload: Callable[[], object]) -> Iterator[None]:
    """Call these from the signal handlers while the node serves.

    Afterwards a process that `handle_until_serving` prepared ignores the signals, so that a
    late one cannot replace its exit code.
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
