"""Ends a command that ran under a lock when `raftkv lock` is gone or has fallen silent.

A process of its own, outliving what may end `raftkv lock` without a word: SIGKILL, a
crash, SIGSTOP. It is told over its standard input, a line each: first the pid of the
command, then after each renewal until when the lock is certainly held, and at last
`end`, when the command has ended.

Run as a file, so that it starts in 10 ms: imports nothing but the standard library.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from types import TracebackType
from typing import Self

# A command has so long to end by itself.
GRACE_S = 2.0
_POLL_S = 0.02
# A smaller difference is no renewal.
_NEWS_S = 0.01
# Goes on while a machine sleeps, as leases do.
_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", None)


def _now_s() -> float:
    return time.monotonic() if _BOOT_CLOCK is None else time.clock_gettime(_BOOT_CLOCK)


class Guard:
    """The side of `raftkv lock`; use as a context manager."""

    def __enter__(self) -> Self:
        self._told_until_s = 0.0
        # A session of its own: what is sent to the terminal's processes is not for it.
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", __file__],
            stdin=subprocess.PIPE, bufsize=0, start_new_session=True,
        )  # fmt: skip
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._tell("end")
        self._process.communicate()

    def watch(self, pid: int) -> None:
        """End this process once nobody says any more that the lock is held.

        Call it at once: a `raftkv lock` that is killed before leaves the command running.
        """
        self._tell(str(pid))

    def held_for(self, seconds: float) -> None:
        """Say for how long the lock is certainly held; call as often as you like."""
        until_s = _now_s() + seconds
        if until_s > self._told_until_s + _NEWS_S:
            self._told_until_s = until_s
            self._tell(str(until_s))

    def _tell(self, line: str) -> None:
        assert self._process.stdin is not None
        # If somebody has ended the guard, the command has `raftkv lock` still.
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(f"{line}\n".encode())


def _end(pid: int) -> None:
    """End the command, kindly at first."""
    try:
        os.kill(pid, signal.SIGTERM)
        # It may be stopped, and heeds nothing then.
        os.kill(pid, signal.SIGCONT)
        end_s = time.monotonic() + GRACE_S
        while time.monotonic() < end_s:
            time.sleep(_POLL_S)
            os.kill(pid, 0)
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        pass


def main() -> None:
    """Wait for lines until there is a reason to end the command, or none to stay."""
    pid = 0
    until_s: float | None = None
    buffer = b""
    while True:
        wait_s = None if until_s is None else max(0.0, until_s - _now_s())
        readable, _, _ = select.select([0], [], [], wait_s)
        data = os.read(0, 4096) if readable else b""
        *lines, buffer = (buffer + data).split(b"\n")
        for line in lines:
            if line == b"end":
                return
            if pid == 0:
                pid = int(line)
            else:
                until_s = float(line)
        if not data:
            if pid:
                _end(pid)
            return


if __name__ == "__main__":
    main()
