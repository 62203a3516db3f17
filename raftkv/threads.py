"""Signal-safe thread start, and state reset after a fork.

A thread starts completely or not at all, whatever a signal handler does meanwhile. A forked child
has none of its parent's threads and must not use their state, so objects that own threads register
to be reset.
"""

from __future__ import annotations

import _thread
import os
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol


def start_thread(work: Callable[[], object], name: str) -> None:
    """Run `work` in a daemon thread."""
    thread = threading.Thread(target=work, name=name, daemon=True)
    # Start it from a helper thread: a signal handler that raises during `start` would kill the new
    # thread at its first step, and handlers run only in the main thread.
    _thread.start_new_thread(_start, (thread,))


def _start(thread: threading.Thread) -> None:
    # The interpreter may be shutting down, in which case the thread is not needed.
    with suppress(RuntimeError):
        thread.start()


class _Resettable(Protocol):
    def begin(self) -> None: ...


_registered: weakref.WeakSet[_Resettable] = weakref.WeakSet()


def reset_after_fork(one: _Resettable) -> None:
    """Register an object whose `begin` is called in every forked child."""
    _registered.add(one)


def _reset_all() -> None:
    for one in list(_registered):
        one.begin()


os.register_at_fork(after_in_child=_reset_all)
