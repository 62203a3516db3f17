"""Watchdog that stops the command run by `raftkv lock` if `raftkv lock` dies or hangs.

It is a separate process, so it survives SIGKILL, SIGSTOP or a crash of `raftkv lock`. It reads
lines from standard input: first the command's pid, then after each renewal the time until which the
lock is certainly held, and finally `end` when the command has exited.

It runs as a script and imports only the standard library, so it starts in 10 ms.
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

# Time between SIGTERM and SIGKILL.
GRACE_S = 2.0
_POLL_S = 0.02
# A smaller extension is clock jitter, not a renewal.
_JITTER_S = 0.01
# Keeps running while the machine is suspended, as leases do.
_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", None)


def _now_s() -> float:
    return time.monotonic() if _BOOT_CLOCK is None else time.clock_gettime(_BOOT_CLOCK)


class LockGuard:
    """Context manager that starts the watchdog process and reports lock renewals to it."""

    def __enter__(self) -> Self:
        self._sent_until_s = 0.0
        # A separate session, so that signals from the terminal do not reach it.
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
        self._send("end")
        self._process.communicate()

    def watch(self, pid: int) -> None:
        """Tell the watchdog to stop `pid` if the lock is not renewed in time.

        Call this immediately: if `raftkv lock` is killed first, the command keeps running.
        """
        self._send(str(pid))

    def held_for(self, seconds: float) -> None:
        """Report how much longer the lock is certainly held; cheap to call often."""
        until_s = _now_s() + seconds
        if until_s > self._sent_until_s + _JITTER_S:
            self._sent_until_s = until_s
            self._send(str(until_s))

    def _send(self, line: str) -> None:
        assert self._process.stdin is not None
        # If the watchdog was killed, `raftkv lock` still supervises the command.
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(f"{line}\n".encode())


def _end(pid: int) -> None:
    """Send SIGTERM, then SIGKILL after the grace period."""
    try:
        os.kill(pid, signal.SIGTERM)
        # A stopped process does not handle SIGTERM until it is continued.
        os.kill(pid, signal.SIGCONT)
        end_s = time.monotonic() + GRACE_S
        while time.monotonic() < end_s:
            time.sleep(_POLL_S)
            os.kill(pid, 0)
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        pass


def main() -> None:
    """Read stdin until `end`; stop the command if stdin closes or the lock expires first."""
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
