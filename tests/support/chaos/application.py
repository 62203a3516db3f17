"""Runs the processes of an application against a cluster, and reads what they record."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import psutil

from tests.support.cluster.one_url import end_group
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import url_of
from tests.support.programs import node_path

PYTHON = os.environ.get("PYTHON_OF_APPS", sys.executable)
_CLIENTS = Path(__file__).with_name("clients")


class Application(contextlib.ExitStack):
    """The processes of one library, which end with the `with` block.

    They use the cluster's directory and URL, unless they are given others.
    """

    def __init__(
        self, cluster: RealCluster, patience_s: float, directory: Path | None = None, url: str = ""
    ) -> None:
        super().__init__()
        self._directory = directory or cluster.directory
        self.environment = os.environ | node_path() | {"REDIS_URL": url or cluster.urls[0]}
        self._patience_s = patience_s
        self._runs = self._directory / "runs"
        self._runs.touch()

    def start(self, *command: object) -> subprocess.Popen[bytes]:
        with (self._directory / "application.log").open("ab") as log:
            process = subprocess.Popen(
                list(map(str, command)), cwd=self._directory, env=self.environment,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        self.callback(end_group, process)
        return process

    def runs(self) -> Counter[str]:
        """Return how often each job has run."""
        return Counter(self._runs.read_text().split())

    def wait_for(self, count: Callable[[], int], goal: float) -> int:
        """Return a count once it has reached the goal, or has stopped growing."""
        last, changed_s = 0, time.monotonic()
        while (now := count()) < goal and time.monotonic() - changed_s < self._patience_s:
            if now != last:
                last, changed_s = now, time.monotonic()
            time.sleep(0.05)
        return now


class DefaultClients(Application):
    """The programs in `clients/`, whose libraries get only an address and a login.

    Each client appends lines to a file of its own, and its troubles to `errors`. Those that send
    stop once the file `finish` exists, and add their name to `finished`.
    """

    def __init__(
        self, cluster: RealCluster, patience_s: float, directory: Path | None = None, url: str = ""
    ) -> None:
        super().__init__(cluster, patience_s, directory, url)
        urls = (url_of(cluster.entry(node)) for node in cluster.nodes)
        self.environment["NODE_URLS"] = " ".join(urls)
        if isinstance(cluster, ProductionCluster):
            self.environment["NODE_EXTRA_CA_CERTS"] = str(cluster.app.cacert)
        self._records = self._directory / "records"
        self._records.mkdir()
        self._processes: list[subprocess.Popen[bytes]] = []

    def launch(self, program: str, *arguments: object, python: str = PYTHON) -> None:
        """Start a program that must run until the end."""
        interpreter = "node" if program.endswith(".js") else python
        self._processes.append(self.start(interpreter, _CLIENTS / program, *arguments))

    def processor_s(self) -> float:
        """Return the processor time that the launched programs have used."""
        return sum(sum(psutil.Process(one.pid).cpu_times()[:2]) for one in self._processes)

    def lines(self, name: str) -> list[str]:
        """Return the complete lines of a record."""
        path = self._records / name
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def tell(self, name: str, value: object = "") -> None:
        """Replace a file that the programs read."""
        (new := self._records / "new").write_text(str(value))
        new.replace(self._records / name)

    def _wait_for_each(self, names: Sequence[str], has: Callable[[str], bool], what: str) -> None:
        waiting = set(names)

        def count() -> int:
            exited = [one.args for one in self._processes if one.poll() is not None]
            assert not exited, f"exited: {exited}; see application.log"
            waiting.difference_update([name for name in waiting if has(name)])
            return len(names) - len(waiting)

        self.wait_for(count, len(names))
        assert not waiting, f"{sorted(waiting)} did not {what}; errors: {self.lines('errors')[:5]}"

    def wait_for_progress(self, names: Sequence[str], lines: int = 2) -> None:
        """Wait until each of these records has grown; the second new line began after now."""
        goals = {name: len(self.lines(name)) + lines for name in names}
        self._wait_for_each(names, lambda name: len(self.lines(name)) >= goals[name], "go on")

    def finish(self, names: Sequence[str]) -> None:
        """Stop the clients that send, and wait for their last replies."""
        self.tell("finish")
        self._wait_for_each(names, lambda name: name in self.lines("finished"), "finish")
