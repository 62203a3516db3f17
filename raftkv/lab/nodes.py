"""One node that is made to be hurt, and its process.

Owns the process: whoever started it here may end and freeze it, and nobody else's is
touched. Nothing here waits for more than the end of a process that was killed, so an
event loop may call all of it. What runs, and where, is up to the subclasses.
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

from raftkv.lab.fault_flags import Wishes


class Process(Protocol):
    """The part of `subprocess.Popen` that is needed of a process."""

    pid: int
    returncode: int | None

    def poll(self) -> int | None:
        """Return the exit code; None while it runs."""

    def wait(self, timeout: float | None = None) -> int:
        """Wait for its end and return the exit code."""

    def send_signal(self, sig: int) -> None:
        """Send a signal, if it still runs."""


class Node(ABC):
    """One member.

    Args:
        node_id: `n1`, `n2`, ...
        directory: Of its cluster.
        config: Its config file.

    Attributes:
        id: Its node id.
        data_dir: What may be damaged or deleted while it is down.
        log: File with everything that its processes wrote.
        process: The newest; None before the first.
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
    def wishes_path(self) -> Path:
        """File of the wishes, for its process."""
        return self.directory / "wishes" / self.id

    @cached_property
    def wishes(self) -> Wishes:
        """What its disk and its clock shall do, if it runs as `raftkv.lab.node`."""
        return Wishes(self.wishes_path)

    # ------------------------------------------------------------------- process

    @property
    def is_running(self) -> bool:
        """Whether its process exists, frozen or not."""
        return self.process is not None and self.process.poll() is None

    @property
    def is_paused(self) -> bool:
        """Whether its process is frozen."""
        return self.is_running and self._is_paused

    @property
    def pid(self) -> int:
        """Number of its process."""
        assert self.process is not None
        return self.process.pid

    def spawn(self, *overrides: str) -> None:
        """Start its process and return at once.

        Args:
            overrides: `section.key=value`, for `--set`.
        """
        assert not self.is_running
        arguments = ["start", "--config", str(self.config)]
        for override in overrides:
            arguments += ["--set", override]
        self.process = self._launch(arguments)
        self._is_paused = False

    def signal(self, number: int) -> None:
        """Send a signal to its process, if that still runs."""
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """End its process as a crash does (SIGKILL); returns when it is gone."""
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()
        self._is_paused = False

    def pause(self) -> None:
        """Freeze its process (SIGSTOP): it keeps its sockets and says nothing."""
        self.signal(signal.SIGSTOP)
        self._is_paused = True

    def resume(self) -> None:
        """Let a frozen process go on (SIGCONT)."""
        if self.is_paused:
            self.signal(signal.SIGCONT)
        self._is_paused = False

    # ---------------------------------------------------------------------- disk

    def wipe(self) -> None:
        """Give it an empty disk; it must not run."""
        assert not self.is_running
        # The directory itself may be a mount point.
        with contextlib.suppress(FileNotFoundError):
            for path in self.data_dir.iterdir():
                if path.is_dir():
                    shutil.rmtree(path)
                else:
                    path.unlink()

    def fill_disk(self) -> None:
        """Leave no space on its disk."""
        self.wishes.disk_full = 1

    def free_disk(self) -> None:
        """Give the space back."""
        self.wishes.disk_full = 0
