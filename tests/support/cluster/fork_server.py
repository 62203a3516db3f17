"""Starts nodes by forking a process that has already imported raftkv.

Imports cost over half a second of CPU time per start, and the tests start nodes hundreds of times.
So each node has a fork server with its own hash seed. The child runs `raftkv` as if
freshly started.

The protocol is JSON lines: `start` returns a pid, and `poll` its exit code or null. Only `poll`
reaps, so a pid is not reused before its exit is known. A fork server exits at the end of its input,
and its children with it. Linux only.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import importlib
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from tests.support.repo import ROOT

_POLL_S = 0.005
_DIE_WITH_PARENT = 1
# Everything that a node imports before it serves, including the live page.
_IMPORTED = (
    "raftkv.cli.main", "raftkv.cli.commands.nodes.node", "raftkv.node.node", "raftkv.admin.server",
    "raftkv.admin.live", "raftkv.observe.prometheus_metrics", "uvloop",
)  # fmt: skip


class BornProcess:
    """A forked node process, with the methods of `subprocess.Popen` that clusters use."""

    def __init__(self, fork_server: ForkServer, pid: int) -> None:
        self._fork_server = fork_server
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._fork_server.poll(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        end_s = None if timeout is None else time.monotonic() + timeout
        while (code := self.poll()) is None:
            if end_s is not None and time.monotonic() > end_s:
                raise subprocess.TimeoutExpired(f"node {self.pid}", timeout or 0.0)
            time.sleep(_POLL_S)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkServer:
    """A handle to one fork server.

    Args:
        number: The node's number, which determines the hash seed.
        log: Receives the fork server's own output; None for standard error.
        inside: Command prefix that runs it in another network namespace.
        tree: The directory with the packages `raftkv` and `tests`.
    """

    def __init__(
        self, number: int, log: Path | None = None, inside: Sequence[str] = (), tree: Path = ROOT
    ) -> None:
        self._lock = threading.Lock()
        with contextlib.ExitStack() as stack:
            self._process = subprocess.Popen(
                [*inside, sys.executable, "-m", "tests.support.cluster.fork_server"],
                cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                stderr=None if log is None else stack.enter_context(log.open("ab")),
                env={**_environment(), "PYTHONHASHSEED": str(number)},
            )  # fmt: skip

    def start(
        self, arguments: Sequence[str], *, directory: Path, log: Path,
        environment: Mapping[str, str] | None = None, plant: Sequence[str] = (),
    ) -> BornProcess:  # fmt: skip
        """Fork a process that runs `raftkv`.

        Args:
            arguments: Command-line arguments after `raftkv`.
            directory: Working directory.
            log: Receives its standard output and error.
            environment: Its environment; None for the caller's, without raftkv settings.
            plant: A module whose `plant` function is called first, and the arguments for it.
        """
        pid = self._call({
            "start": [*arguments], "directory": str(directory), "log": str(log),
            "environment": dict(_environment() if environment is None else environment),
            "plant": [*plant],
        })  # fmt: skip
        return BornProcess(self, pid)

    def poll(self, pid: int) -> int | None:
        """Return the exit code as `subprocess` does; None while the process runs."""
        return self._call({"poll": pid})

    def close(self) -> None:
        """End the fork server and all of its children."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            with contextlib.suppress(OSError):
                pipe.close()

    def _call(self, request: dict[str, Any]) -> Any:
        with self._lock:
            assert self._process.stdin is not None
            assert self._process.stdout is not None
            self._process.stdin.write(json.dumps(request) + "\n")
            self._process.stdin.flush()
            return json.loads(self._process.stdout.readline())


@cache
def fork_server_of(number: int) -> ForkServer:
    """Return this process's fork server for nodes with the given number."""
    fork_server = ForkServer(number)
    atexit.register(fork_server.close)
    return fork_server


class _Switch:
    is_on = False


def is_in_use() -> bool:
    """Whether clusters should start their nodes from fork servers."""
    return _Switch.is_on


@contextlib.contextmanager
def in_use() -> Iterator[None]:
    """Make clusters use fork servers within this context, if the platform allows."""
    _Switch.is_on = sys.platform == "linux"
    try:
        yield
    finally:
        _Switch.is_on = False


def die_with_parent() -> None:
    """For `preexec_fn`: end the child when its parent exits."""
    ctypes.CDLL(None).prctl(_DIE_WITH_PARENT, signal.SIGKILL)


def _environment() -> dict[str, str]:
    """Return a node's environment, without the caller's raftkv settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}


def main() -> int:
    """Serve requests until the input ends."""
    for name in _IMPORTED:
        importlib.import_module(name)
    for line in sys.stdin:
        request = json.loads(line)
        answer = _poll(request["poll"]) if "poll" in request else _start(request)
        print(json.dumps(answer), flush=True)
    return 0


def _poll(pid: int) -> int | None:
    found, status = os.waitpid(pid, os.WNOHANG)
    return os.waitstatus_to_exitcode(status) if found else None


def _start(request: dict[str, Any]) -> int:
    pid = os.fork()
    if pid:
        return pid
    code = 1
    try:
        code = _be_node(request)
    finally:
        # Flush the log, which a thread writes.
        logging.shutdown()
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError):
                stream.flush()
        os._exit(code)


def _be_node(request: dict[str, Any]) -> int:
    """Set the child up like a fresh process, run `raftkv`, and return the exit code."""
    die_with_parent()
    log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.closerange(3, max(log, nothing) + 1)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = ["raftkv", *request["start"]]
    if request["plant"]:
        module, *planted = request["plant"]
        importlib.import_module(module).plant(*planted)
    try:
        importlib.import_module("raftkv.cli.main").main()
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(end.code is not None)
    return 0


if __name__ == "__main__":
    sys.exit(main())
