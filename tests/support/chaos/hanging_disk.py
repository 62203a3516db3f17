"""Makes the disk of a real node hang or crawl.

`GatedDisk` runs the node as `python -m tests.support.chaos.hanging_disk`. Its thread then blocks in
the kernel, on a file lock, just before it writes or syncs. `FrozenDisk` needs no such help: it puts
the data directory on a file system of its own, and freezes that.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import runpy
import select
import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from raftkv.replica.event_loop import SyncWorker

_VARIABLE = "DISK_GATES"
_IMAGE_BYTES = 1 << 30
_WAIT_S = 30.0
# The mount exists only in this shell's namespace. The file system is thawed after a minute at the
# latest, and as soon as the test's process ends, however it ends.
_KEEPER = """
mount -o loop "$1" "$2" || exit
echo mounted
while read -r _; do
    fsfreeze --freeze "$2" || exit
    echo frozen
    read -r -t 60 _
    fsfreeze --unfreeze "$2"
    echo thawed
done
"""


class GatedDisk:
    """Gates before a node's system calls; create it before the node starts.

    The gates are `write`, `sync`, and `snapshot` for both calls by the thread that writes one.
    `loop-sync` also returns syncs to the event loop, where they run if a disk has been fast.
    """

    def __init__(self, node: Any) -> None:
        self._directory = node.directory / f"{node.id}-gates"
        self._directory.mkdir()
        self._closed: list[int] = []
        node.module = __name__
        node.environment[_VARIABLE] = str(self._directory)

    def hang(self, *gates: str) -> None:
        for gate in gates:
            # Locked before it appears, so that no call slips through.
            descriptor = os.open(self._directory / "new", os.O_CREAT | os.O_RDWR)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            (self._directory / "new").rename(self._directory / gate)
            self._closed.append(descriptor)

    def delay(self, gate: str, seconds: float) -> None:
        (self._directory / "new").write_text(str(seconds))
        (self._directory / "new").rename(self._directory / gate)

    def release(self) -> None:
        for gate in self._directory.iterdir():
            gate.unlink()
        while self._closed:
            os.close(self._closed.pop())

    close = release


class FrozenDisk:
    """A loop-mounted ext4 for a node's data; create it before the node starts. Needs root."""

    def __init__(self, node: Any) -> None:
        image, mount = node.directory / f"{node.id}.ext4", node.directory / f"{node.id}-mount"
        mount.mkdir()
        with image.open("wb") as file:
            file.truncate(_IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", image], check=True, timeout=_WAIT_S)
        self._is_frozen = False
        self._keeper = subprocess.Popen(
            ["unshare", "--mount", "bash", "-c", f"trap '' PIPE; {_KEEPER}", "-", image, mount],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, start_new_session=True,
        )  # fmt: skip
        self._expect(b"mounted")
        node.overrides += (f"node.data_dir=/proc/{self._keeper.pid}/root{mount}/data",)

    def _expect(self, word: bytes) -> None:
        assert select.select([self._keeper.stdout], [], [], _WAIT_S)[0], f"not {word.decode()}"
        assert self._keeper.stdout.readline().strip() == word, f"not {word.decode()}"

    def hang(self) -> None:
        self._keeper.stdin.write(b"\n")
        self._is_frozen = True
        self._expect(b"frozen")

    def release(self) -> None:
        if self._is_frozen:
            self._is_frozen = False
            self._keeper.stdin.write(b"\n")
            self._expect(b"thawed")

    def close(self) -> None:
        self._keeper.communicate(timeout=_WAIT_S)


def _pass(gate: Path) -> None:
    with contextlib.suppress(FileNotFoundError), gate.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        time.sleep(float(file.read() or 0))


def _plant(gates: Path) -> None:
    def gated(call: Callable[..., Any], gate: str, descriptor: int, *arguments: Any) -> Any:
        is_snapshot = "/snapshots/" in os.readlink(f"/proc/self/fd/{descriptor}")
        _pass(gates / gate)
        if threading.current_thread() is threading.main_thread():
            _pass(gates / f"loop-{gate}")
        elif is_snapshot:
            _pass(gates / "snapshot")
        return call(descriptor, *arguments)

    for name, gate in (("pwrite", "write"), ("fdatasync", "sync"), ("fsync", "sync")):
        setattr(os, name, partial(gated, getattr(os, name), gate))
    submit = SyncWorker.submit

    def submit_to_loop(worker: SyncWorker, *arguments: Any) -> None:
        if (gates / "loop-sync").exists():
            worker._slow_left = 0
        submit(worker, *arguments)

    SyncWorker.submit = submit_to_loop


if __name__ == "__main__":
    _plant(Path(os.environ[_VARIABLE]))
    runpy.run_module("raftkv", run_name="__main__")
