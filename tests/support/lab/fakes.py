"""Fake processes, nodes and links for unit tests of the lab."""

from __future__ import annotations

import signal
from collections.abc import Iterable, Sequence
from pathlib import Path

from raftkv.lab.links import ClusterLinks, Direction
from raftkv.lab.nodes import ManagedNode


class FakeProcess:
    """Records the signals that it receives, and exits on SIGKILL."""

    pid = 1

    def __init__(self) -> None:
        self.returncode: int | None = None
        self.signals: list[int] = []

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        assert self.returncode is not None, "it would wait for ever"
        return self.returncode

    def send_signal(self, sig: int) -> None:
        if self.returncode is None:
            self.signals.append(sig)
            self.returncode = -sig if sig == signal.SIGKILL else None


class FakeNode(ManagedNode):
    is_detached = False

    def __init__(self, directory: Path, node_id: str) -> None:
        super().__init__(node_id, directory, directory / "config")
        self.started: list[Sequence[str]] = []
        self.spawn()

    def _launch(self, arguments: Sequence[str]) -> FakeProcess:
        self.started.append(arguments)
        return FakeProcess()


class FakeLinks(ClusterLinks):
    def __init__(self) -> None:
        super().__init__(["n1", "n2", "n3"])
        self.closed: set[Direction] = set()
        self.delays_s: dict[Direction, float] = {}

    def cut(self, directions: Iterable[Direction]) -> None:
        self.closed.update(directions)

    def restore(self, directions: Iterable[Direction] | None = None) -> None:
        self.closed.difference_update(self.directions if directions is None else directions)

    def slow(self, directions: Iterable[Direction], delay_s: float) -> None:
        self.delays_s.update(dict.fromkeys(directions, delay_s))

    def is_cut(self, direction: Direction) -> bool:
        return direction in self.closed


class FaultyNode(FakeNode):
    def can_respond(self) -> bool:
        return self.is_running and not self.is_paused
