"""Base class for a node whose process can be killed and frozen.

Only signals the process that it started. No method blocks longer than it takes a killed process to
exit, so all can be called from an event loop. Subclasses decide what runs and where.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Protocol

from raftkv.lab.fault_flags import FaultFlags


class Process(Protocol):
    """The subset of `subprocess.Popen` that `ManagedNode` uses."""

    pid: int
    returncode: int | None

    def poll(self) -> int | None:
        """Return the exit code, or None while the process is running."""

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit and return its exit code."""

    def send_signal(self, sig: int) -> None:
        """Send a signal if the process is still running."""


class ManagedNode(ABC):
    """A cluster member and its process.

    Args:
        node_id: `n1`, `n2`, ...
        directory: The cluster's directory.
        config: The node's config file.

    Attributes:
        id: The node id.
        data_dir: Data directory; may be damaged or deleted while the node is down.
        log: File with the output of all its processes.
        process: The latest process; None before the first start.
    """

    def __init__(self, node_id: str, directory: Path, config: Path) -> None:
        self.id = node_id
        self.directory = directory
        self.config = config
        self.data_dir = directory / "data" / node_id
        self.log = directory / f"{node_id}.log"
        self.process: Process | None = None
        self._is_paused = False

    def __repr__(self) -> str:
        return self.id

    @abstractmethod
    def _launch(self, arguments: Sequence[str]) -> Process:
        """Start `raftkv` with these arguments."""

    @property
    def fault_flags_path(self) -> Path:
        """Path of the node's fault flags file."""
        return self.directory / "wishes" / self.id

    @cached_property
    def fault_flags(self) -> FaultFlags:
        """Disk and clock fault flags; effective only if it runs as `raftkv.lab.node`."""
        return FaultFlags(self.fault_flags_path)

    # ------------------------------------------------------------------- process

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

    def spawn(self, *overrides: str) -> None:
        """Start the process without waiting for it.

        Args:
            overrides: `section.key=value` arguments for `--set`.
        """
        assert not self.is_running
        arguments = ["start", "--config", str(self.config)]
        for override in overrides:
            arguments += ["--set", override]
        self.process = self._launch(arguments)
        self._is_paused = False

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

    # ---------------------------------------------------------------------- disk

    def wipe(self) -> None:
        """Empty the data directory. The node must be stopped."""
        assert not self.is_running
        # The directory itself may be a mount point.
        with contextlib.suppress(FileNotFoundError):
            for path in self.data_dir.iterdir():
                if path.is_dir():
                    shutil.rmtree(path)
                else:
                    path.unlink()

    def fill_disk(self) -> None:
        """Make the disk report that it is full."""
        self.fault_flags.disk_full = 1

    def free_disk(self) -> None:
        """Revert `fill_disk`."""
        self.fault_flags.disk_full = 0
