"""A node or gateway as a child process, for `raftkv up`, the lab, `raftkv.testing` and tests.

Only signals the process that it started. No method blocks longer than it takes a killed process to
exit, so all can be called from an event loop.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from raftkv.deploy.processes import ProcessRecord, identity_of, node_environment, save_record

_LOG_TAIL_BYTES = 8192

_LISTENING = re.compile(r"^listening on redis://(\S+)\n", re.MULTILINE)
_STATE = re.compile(r"^\S+ \w+ (?:ready|not ready: (.*))\n", re.MULTILINE)


class Process(Protocol):
    """The subset of `subprocess.Popen` that `NodeProcess` uses."""

    pid: int
    returncode: int | None

    def poll(self) -> int | None:
        """Return the exit code, or None while the process is running."""

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit and return its exit code."""

    def send_signal(self, sig: int) -> None:
        """Send a signal if the process is still running."""


class NodeProcess:
    """Starts, freezes and kills one node.

    Args:
        node_id: `n1`, `n2`, ...
        directory: The cluster's directory, and the node's working directory.
        config: The node's config file; absolute, or relative to `directory`.

    Attributes:
        module: The module that is run.
        is_detached: Whether the node gets its own session, which Ctrl-C does not reach, and a pid
            file, by which other processes can stop it.
        log: File with the output of all its processes.
        log_start: Offset in `log` at the latest start.
        process: The latest process; None before the first start.
    """

    module = "raftkv"
    is_detached = True

    def __init__(self, node_id: str, directory: Path, config: Path) -> None:
        self.id = node_id
        self.directory = directory
        self.config = config
        self.pid_file = directory / f"{node_id}.pid"
        self.log = directory / f"{node_id}.log"
        self.log_start = 0
        self.process: Process | None = None
        self._is_paused = False

    def __repr__(self) -> str:
        return self.id

    @property
    def is_running(self) -> bool:
        """Whether the process exists, frozen or not."""
        return self.process is not None and self.process.poll() is None

    @property
    def is_paused(self) -> bool:
        """Whether the process is frozen."""
        return self.is_running and self._is_paused

    @property
    def pid(self) -> int:
        """Process id."""
        assert self.process is not None
        return self.process.pid

    def exit_code(self) -> int | None:
        """Return the node's exit code; None if it is running or was not started here.

        A process killed by signal N has the code -N.
        """
        return self.process.poll() if self.process is not None else None

    def spawn(self, *overrides: str) -> None:
        """Start the process without waiting for it.

        Args:
            overrides: `section.key=value` arguments for `--set`.
        """
        assert not self.is_running
        self.log_start = self.log.stat().st_size if self.log.exists() else 0
        self.process = self._launch(self._arguments(overrides))
        self._is_paused = False
        if self.is_detached:
            save_record(self.pid_file, ProcessRecord(self.pid, identity_of(self.pid)))

    def _arguments(self, overrides: Sequence[str], /) -> list[str]:
        arguments = ["start", "--config", str(self.config)]
        for override in overrides:
            arguments += ["--set", override]
        return arguments

    def _launch(self, arguments: Sequence[str]) -> Process:
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*self._program(), *arguments], cwd=self.directory, env=self._environment(),
                stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT,
                start_new_session=self.is_detached,
            )  # fmt: skip

    def _program(self) -> list[str]:
        # `-P` keeps the cluster directory off the import path.
        return [sys.executable, "-P", "-m", self.module]

    def _environment(self) -> dict[str, str]:
        return node_environment(os.environ)

    def signal(self, number: int) -> None:
        """Send a signal to the process if it is still running."""
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait until it has exited."""
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()
        self._is_paused = False

    def pause(self) -> None:
        """Freeze the process with SIGSTOP; its sockets stay open."""
        self.signal(signal.SIGSTOP)
        self._is_paused = True

    def resume(self) -> None:
        """Resume a frozen process with SIGCONT."""
        if self.is_paused:
            self.signal(signal.SIGCONT)
        self._is_paused = False

    def last_log_lines(self, count: int = 8) -> list[str]:
        """Return the last lines that the node has logged since it was started."""
        try:
            with self.log.open("rb") as file:
                end = file.seek(0, os.SEEK_END)
                file.seek(max(self.log_start, end - _LOG_TAIL_BYTES))
                text = file.read().decode("utf-8", "replace")
        except OSError:
            return []
        return [line for line in text.splitlines() if line.strip()][-count:]


class GatewayProcess(NodeProcess):
    """Starts and kills a gateway in front of the nodes in one directory.

    Its state is read from its log, so it needs no further port.

    Attributes:
        options: The options of `raftkv gateway`.
        login: The only `RAFTKV_*` variables that it gets.
    """

    def __init__(self, name: str, directory: Path, options: Sequence[str] = ()) -> None:
        super().__init__(name, directory, Path(os.devnull))
        self.options = tuple(options)
        self.login: dict[str, str] = {}

    def _arguments(self, _overrides: Sequence[str], /) -> list[str]:
        return ["gateway", "--profile", "none", *self.options]

    def _environment(self) -> dict[str, str]:
        inherited = super()._environment().items()
        dropped = ("RAFTKV_", "NOTIFY_SOCKET")
        return {name: text for name, text in inherited if not name.startswith(dropped)} | self.login

    def bound_address(self) -> str:
        """Return the `host:port` on which it listens; empty until it does."""
        found = _LISTENING.search(self._output())
        return found[1] if found else ""

    def unready_reason(self) -> str:
        """Return why a resuming gateway cannot resume connections yet; empty if it can."""
        # Another command may have restarted it, with the same log.
        states: list[str] = _STATE.findall(_LISTENING.split(self._output())[-1])
        return states[-1] if states else "it is starting"

    def _output(self) -> str:
        try:
            return self.log.read_bytes()[self.log_start :].decode(errors="replace")
        except OSError:
            return ""
