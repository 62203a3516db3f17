"""`raftkv lease` and `raftkv lock`: manage leases, and run a command under a lock.

Invariant: the lock is released only after its command has exited. If this process is terminated, it
stops the command first, or `lock_guard` does.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from types import FrameType, TracebackType
from typing import Self

import click

from raftkv import Lock
from raftkv.cli import terminal
from raftkv.cli.commands.data.lock_guard import GRACE_S, LockGuard
from raftkv.cli.options import Target, ValueCommand, data_options
from raftkv.errors import LeaseLostError, LockTimeoutError, OutcomeUnknownError, RaftKvError

# The shell's exit codes for a command that is missing or not executable.
_EXIT_NOT_FOUND = 127
_EXIT_NOT_EXECUTABLE = 126
# Passes the fencing token to the command.
TOKEN_VARIABLE = "RAFTKV_LOCK_TOKEN"
# Poll interval while the command runs.
_POLL_S = 0.05
# Catchable signals that terminate a process. `lock_guard` covers the others, such as
# SIGKILL.
_ENDING_SIGNALS = tuple(
    getattr(signal, name)
    for name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM")
    if hasattr(signal, name)  # Windows has only the first two signals.
)


@click.group()
def lease() -> None:
    """Grant, renew, revoke and list leases."""


@lease.command()
@click.argument("ttl_ms", type=int)
@click.option(
    "--id", "lease_id", type=int, metavar="ID", help="Use this lease id instead of a random one."
)
@data_options
def grant(ttl_ms: int, lease_id: int | None, target: Target) -> None:
    """Grant a lease for TTL_MS milliseconds and print its id."""
    with target.open() as client:
        target.show(client.lease_grant(ttl_ms, lease_id=lease_id))


@lease.command()
@click.argument("lease_id", type=int, metavar="ID")
@data_options
def keepalive(lease_id: int, target: Target) -> None:
    """Renew lease ID once and print its time to live in milliseconds."""
    with target.open() as client:
        target.show(client.lease_keepalive(lease_id))


@lease.command()
@click.argument("lease_id", type=int, metavar="ID")
@data_options
def revoke(lease_id: int, target: Target) -> None:
    """Revoke lease ID, delete its keys and print their number."""
    with target.open() as client:
        target.show(client.lease_revoke(lease_id))


@lease.command()
@click.argument("lease_id", type=int, metavar="ID")
@click.option("--keys", is_flag=True, help="Also print the attached keys.")
@data_options
def ttl(lease_id: int, keys: bool, target: Target) -> None:
    """Print the granted and remaining TTL of lease ID."""
    with target.open() as client:
        target.show(client.lease_ttl(lease_id, keys=keys))


@lease.command("list")
@data_options
def list_(target: Target) -> None:
    """Print the ids of all leases."""
    found: list[int] = []
    with target.open() as client:
        while page := client.lease_list(after=found[-1] if found else None):
            found += page
    target.show(found)


@click.command(cls=ValueCommand)
@click.argument("name")
@click.argument("words", nargs=-1, required=True, metavar="-- COMMAND [ARGUMENT]...")
@click.option(
    "--ttl", "ttl_s", type=click.FloatRange(min=0.1), default=10.0, metavar="SECONDS",
    show_default=True, help="The lock expires this long after its holder crashes.",
)  # fmt: skip
@click.option(
    "--wait", "wait_s", type=click.FloatRange(min=0), metavar="SECONDS",
    help="Maximum time to wait for the lock; 0 tries once.",
)  # fmt: skip
@data_options
def lock(
    name: str, words: tuple[str, ...], ttl_s: float, wait_s: float | None, target: Target
) -> None:
    """Run COMMAND while this process holds the lock NAME.

    COMMAND finds the fencing token in the variable RAFTKV_LOCK_TOKEN. The exit code is
    that of COMMAND; 1 if others held the lock for all of --wait; 5 if the lock was lost,
    which also ends COMMAND. A signal to this process ends COMMAND, then releases the
    lock. COMMAND also ends if this process is killed or stopped.
    """
    with target.open() as client, _StopSignals() as stop:
        held = client.lock(name, ttl_s=ttl_s)
        try:
            if not held.acquire(wait_s=wait_s):
                raise LockTimeoutError(f"lock {name!r} is held by another client")
            stop.at_once = False
            try:
                code = _run(words, held, stop)
            except OSError as error:
                is_missing = isinstance(error, FileNotFoundError)
                code = _EXIT_NOT_FOUND if is_missing else _EXIT_NOT_EXECUTABLE
                reason = RaftKvError(f"{words[0]}: {error.strerror or error}")
                terminal.echo_error(reason, as_json_line=target.json)
        finally:
            stop.at_once = False
            if held.lease is not None:
                try:
                    held.release()
                except LeaseLostError as error:
                    raise _lost(words) from error
    sys.exit(code)


def _lost(words: tuple[str, ...]) -> OutcomeUnknownError:
    return OutcomeUnknownError(f"the lock was lost while {words[0]} ran")


class _StopSignals:
    """Context manager that handles terminating signals.

    Attributes:
        at_once: Raise `SystemExit` on a signal. If False the signal is only recorded, because an
            exception could orphan a command that is just starting.
        number: The signal received, or None.
    """

    def __init__(self) -> None:
        self.at_once = True
        self.number: int | None = None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self.number = number
        if self.at_once:
            raise SystemExit(_exit_code_of_signal(number))

    def __enter__(self) -> Self:
        # Ignored signals stay ignored, as `nohup` requires.
        self._previous = {
            number: signal.signal(number, self._on_signal)
            for number in _ENDING_SIGNALS
            if signal.getsignal(number) is not signal.SIG_IGN
        }
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)


def _run(words: tuple[str, ...], held: Lock, stop: _StopSignals) -> int:
    """Run the command until it exits, the lock is lost or a signal arrives; return the exit code.

    Raises:
        OSError: The command could not be started.
        OutcomeUnknownError: The lock was lost or could not be renewed in time.
    """
    environment = {**os.environ, TOKEN_VARIABLE: str(held.check())}
    with LockGuard() as guard:
        process = subprocess.Popen(words, env=environment)
        guard.watch(process.pid)
        try:
            while process.returncode is None and held.is_held and stop.number is None:
                guard.held_for(held.remaining())
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(_POLL_S)
            is_lost = not held.is_held
        finally:
            _end(process)
    if stop.number is not None:
        return _exit_code_of_signal(stop.number)
    if is_lost:
        raise _lost(words)
    code = process.returncode
    return code if code >= 0 else _exit_code_of_signal(-code)


def _exit_code_of_signal(number: int) -> int:
    """Return the shell's exit code for a command killed by a signal."""
    return 128 + number


def _end(process: subprocess.Popen[bytes]) -> None:
    """Terminate the command if it is still running, and kill it after the grace period."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(GRACE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
