"""Runs a command as a container engine would, without one. Needs root.

The command is process 1 of its own process and mount namespaces. It has no capabilities, and sees
only its image, read-only, and its volumes. This machine's system directories and Python stand in
for the base image.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.support import waiting
from tests.support.chaos import network
from tests.support.cluster.fork_server import die_with_parent
from tests.support.repo import PACKAGE

WAIT_S = 90
_HOSTS_BYTES = 8192


class Names:
    """Host names for sandboxes. No name server is ever asked."""

    def __init__(self, directory):
        self.files = {f"/etc/{name}": directory / name for name in ("hosts", "nsswitch.conf")}
        self.files["/etc/nsswitch.conf"].write_text("hosts: files\n")
        self.files["/etc/hosts"].touch()
        self.publish([])

    def publish(self, records):
        """Replace all (name, address) pairs. The file keeps its size, so it is never seen empty."""
        lines = [f"{address} {name}\n" for name, address in [("localhost", "127.0.0.1"), *records]]
        with self.files["/etc/hosts"].open("r+") as file:
            file.write("".join(lines).ljust(_HOSTS_BYTES, "\n"))

    def use_here(self):
        """Resolve these names in this process too; only in the namespaces of `network`."""
        assert network.is_inside()
        # Under `network.private`, the parent is outside this process namespace.
        if parent := os.getppid():
            assert os.readlink("/proc/self/ns/mnt") != os.readlink(f"/proc/{parent}/ns/mnt")
        for target, source in self.files.items():
            subprocess.run(["mount", "--bind", source, target], check=True)


@dataclass
class Sandbox:
    """What the processes of one container share.

    Attributes:
        root: The image's files.
        network: The command prefix that enters its network namespace.
        mounts: (source, target, whether it is read-only).
    """

    root: Path
    network: list[str]
    names: Names
    environment: dict[str, str]
    user: int
    group: int
    more_groups: list[int] = field(default_factory=list)
    mounts: list[tuple[Path, str, bool]] = field(default_factory=list)
    directory: str = "/"

    def start(self, command, log):
        with log.open("ab") as output:
            process = subprocess.Popen(
                self._wrapped(command), stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                preexec_fn=die_with_parent,
            )  # fmt: skip
        return Container(process)

    def run(self, command, stdin=b""):
        return subprocess.run(
            self._wrapped(command), input=stdin, capture_output=True, timeout=WAIT_S, check=False
        )

    def output(self, command, stdin=b""):
        done = self.run(command, stdin)
        assert done.returncode == 0, (command, done.stdout, done.stderr)
        return done.stdout

    def _wrapped(self, command):
        bytecode = {"PYTHONPYCACHEPREFIX": sys.pycache_prefix} if sys.pycache_prefix else {}
        shared = ["/usr", "/dev/null", "/dev/urandom", sys.base_prefix, sys.prefix, PACKAGE]
        mounts = [
            *((Path(path), str(path), True) for path in (*shared, *bytecode.values())),
            *((source, target, True) for target, source in self.names.files.items()),
            *self.mounts,
        ]
        root = str(self.root)
        steps = [["mount", "--bind", "-o", "ro", root, root]]
        for source, target, is_read_only in mounts:
            point = Path(root + target)
            if not point.exists():
                point.parent.mkdir(parents=True, exist_ok=True)
                point.mkdir() if source.is_dir() else point.touch()
            steps.append(["mount", "--bind", "-o", "ro" if is_read_only else "rw", source, point])
        variables = {"HOME": "/", **bytecode, **self.environment}
        groups = ",".join(map(str, {self.group, *self.more_groups}))
        steps.append(["mount", "-t", "proc", "proc", f"{root}/proc"])
        steps.append([
            "exec", "unshare", f"--root={root}", f"--wd={self.directory}",
            "setpriv", f"--reuid={self.user}", f"--regid={self.group}", f"--groups={groups}",
            "--no-new-privs", "--bounding-set=-all", "--pdeathsig=keep",
            "env", "-i", *(f"{name}={value}" for name, value in variables.items()), *command,
        ])  # fmt: skip
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        return [*self.network, "unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", script]


class Container:
    """The main process of a sandbox."""

    def __init__(self, process):
        self._process = process

    @property
    def exit_code(self):
        return self._process.poll()

    def stop(self):
        """Send SIGTERM to process 1, and return its exit code."""
        self._signal(signal.SIGTERM)
        return self._process.wait(WAIT_S)

    def kill(self):
        if self.exit_code is None:
            self._signal(signal.SIGKILL)
            try:
                self._process.wait(5)
            except subprocess.TimeoutExpired:
                self._process.kill()

    def _signal(self, number):
        pid = self._process.pid
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), number)


wait_until = partial(waiting.wait_until, limit_s=WAIT_S, pause_s=0.1)
