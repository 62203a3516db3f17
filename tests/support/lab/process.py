"""Runs `raftkv lab` in a subprocess and reads its events."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftkv.deploy.processes import load_record
from tests.support.repo import ROOT

LIMIT_S = 120


class Lab:
    """A running lab and its events."""

    def __init__(self, directory: Path, *arguments: str, limit_s: float = LIMIT_S) -> None:
        environment = {
            **os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(directory),
            # The lab must ignore the addresses and settings of a real cluster.
            "RAFTKV_NODES": "127.0.0.1:1", "RAFTKV_NODE_DATA_DIR": str(directory / "precious"),
        }  # fmt: skip
        self.directory = directory
        self.errors = (directory / "errors.txt").open("w+")
        self.process = subprocess.Popen(
            [sys.executable, "-u", "-m", "raftkv", "lab", "--json", *arguments],
            stdout=subprocess.PIPE, stderr=self.errors, text=True, env=environment,
        )  # fmt: skip
        self._watchdog = threading.Timer(limit_s, self.process.kill)
        self._watchdog.start()

    def events(self) -> Iterator[dict[str, Any]]:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            yield json.loads(line)

    def wait_for(self, event: str) -> dict[str, Any]:
        """Return the next event of a kind."""
        found = next((one for one in self.events() if one["event"] == event), None)
        assert found is not None, f"no {event}"
        return found

    @contextlib.contextmanager
    def draining(self) -> Iterator[None]:
        """Discard the events, so that a full pipe does not stop a long run; then kill the lab."""
        reader = threading.Thread(target=lambda: list(self.events()))
        reader.start()
        try:
            yield
        finally:
            self.process.kill()
            reader.join()

    def end(self) -> tuple[int, list[dict[str, Any]]]:
        """Wait for the lab to exit; return the exit code and the remaining events."""
        left = list(self.events())
        return self.process.wait(), left

    @property
    def directories(self) -> list[Path]:
        return list(self.directory.glob("raftkv-lab-*"))

    def records(self) -> list[Path]:
        return [path for one in self.directories for path in one.glob("n*.pid")]

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._watchdog.cancel()
        self.errors.close()
        assert self.process.stdout is not None
        self.process.stdout.close()
        for path in self.records():
            record = load_record(path)
            if record is not None:
                record.kill()


@contextlib.contextmanager
def running_lab(directory: Path, *arguments: str, limit_s: float = LIMIT_S) -> Iterator[Lab]:
    lab = Lab(directory, *arguments, limit_s=limit_s)
    try:
        yield lab
    finally:
        lab.close()
