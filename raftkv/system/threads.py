"""Signal-safe thread start, and state that belongs to one process.

A thread starts completely or not at all, whatever a signal handler does meanwhile.

A forked child must not use its parent's connections, session, threads or locks. They are therefore
kept in a `PerProcess`, which hands each process its own. It compares process ids, because a fork in
C, such as uWSGI's, runs no hook. It makes the state at its first use, which is after gevent has
patched a worker.

A thread from before gevent's patch must stay out of gevent, and so gets whatever blocks from
`for_this_thread`. Otherwise it would make a hub of its own. Two threads that make their first hubs
at once can deadlock, and a daemon thread that is inside its hub at exit crashes the interpreter.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any


class _ThreadState(threading.local):
    # Whether `start_thread` made this thread, and as a thread of the operating system.
    is_native = False


_this_thread = _ThreadState()


def unpatched(module: ModuleType, name: str) -> Any:
    """Return an attribute of a standard module as it is without gevent."""
    found = getattr(module, name)
    # Another thread may be halfway through importing it.
    monkey: Any = sys.modules.get("gevent.monkey")
    if hasattr(monkey, "patch_all") and monkey.is_object_patched(module.__name__, name):
        return monkey.get_original(module.__name__, name)
    return found


def for_this_thread(module: ModuleType, name: str) -> Any:
    """Return the version of a blocking function or class that the calling thread may use."""
    return unpatched(module, name) if _this_thread.is_native else getattr(module, name)


class _Thread(threading.Thread):
    def _delete(self) -> None:
        # If gevent has patched, or the process has forked, since the thread began, `threading` no
        # longer finds it at its end, and would print a traceback.
        with suppress(KeyError):
            super()._delete()  # type: ignore[misc]


def start_thread(work: Callable[[], object], name: str) -> None:
    """Run `work` in a daemon thread."""
    start = for_this_thread(_thread, "start_new_thread")
    is_native = start is unpatched(_thread, "start_new_thread")

    def run() -> None:
        _this_thread.is_native = is_native
        work()

    thread = _Thread(target=run, name=name, daemon=True)
    # Start it from a helper thread: a signal handler that raises during `start` would kill the new
    # thread at its first step, and handlers run only in the main thread.
    start(_start, (thread, start))


def _start(thread: threading.Thread, started_by: object) -> None:
    if started_by is not _thread.start_new_thread:
        # gevent has patched: `start` would make a greenlet that ends with this helper.
        thread.run()
        return
    # The interpreter may be shutting down, in which case the thread is not needed.
    with suppress(RuntimeError):
        thread.start()


def may_fork_in_c() -> bool:
    """Whether this is the process from which uWSGI forks its workers.

    It forks without regard to Python. If another thread holds or awaits the interpreter's lock at
    that moment, the worker hangs for good.
    """
    uwsgi = sys.modules.get("uwsgi")
    return (
        uwsgi is not None
        and hasattr(uwsgi, "mule_id")
        and uwsgi.worker_id() == uwsgi.mule_id() == 0
    )


class ForkedError(RuntimeError):
    """Ends, in a forked child, what the parent was doing; gevent's threads survive a fork."""


class ProcessIdentity:
    """The identity of a process; `current_process` returns it."""

    def __init__(self) -> None:
        self._pid: int | None = os.getpid()

    def is_current(self) -> bool:
        return self._pid == os.getpid()

    def check(self) -> None:
        """Raise `ForkedError` in any other process."""
        if self._pid != os.getpid():
            raise ForkedError("the process forked during this call, which goes on in the parent")


_processes: dict[int, ProcessIdentity] = {}
_holders: weakref.WeakSet[PerProcess[Any]] = weakref.WeakSet()


def current_process() -> ProcessIdentity:
    """Return the calling process."""
    pid = os.getpid()
    try:
        return _processes[pid]
    except KeyError:
        process = _processes.setdefault(pid, ProcessIdentity())
    for ancestor in _processes.copy().keys() - {pid}:
        _forget(ancestor)
    return process


def _forget(pid: int) -> None:
    # A descendant may get the id of a process that has ended.
    if process := _processes.pop(pid, None):
        process._pid = None


class PerProcess[T]:
    """A value of which each process has its own, made by `make` at its first use there.

    It takes no lock. If threads race, `make` may run twice, but all get the same value.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[ProcessIdentity, T] = {}
        _holders.add(self)

    def get(self, process: ProcessIdentity | None = None) -> T:
        """Return this process's value; passing `current_process()` saves a system call."""
        process = process or current_process()
        try:
            return self._values[process]
        except KeyError:
            process.check()
        value = self._values.setdefault(process, self._make())
        for ancestor in self._values.copy().keys() - {process}:
            self._values.pop(ancestor, None)
        return value


def _drop_inherited() -> None:
    """Close inherited sockets early, before a daemon can close and reuse their numbers."""
    for pid in tuple(_processes):
        _forget(pid)
    for holder in list(_holders):
        holder._values.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_drop_inherited)
