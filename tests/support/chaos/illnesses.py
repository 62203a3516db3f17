"""Makes one machine ill: a full, slow or hanging disk, little memory, or a damaged or deleted file.

Each illness frees its resource before it returns, and says what happened.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import resource
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.chaos.hanging_disk import GatedDisk
from tests.support.chaos.plain_clients import TIMEOUT_S
from tests.support.cluster.damage import Place, flip_bit
from tests.support.cluster.processes import ClusterNode
from tests.support.cluster.production import ProductionCluster, Profile
from tests.support.cluster.wire import Wire

MIB = 1 << 20
_DISK_BYTES = 512 * MIB
_JOB_BYTES = 250_000
# Four segments of the log: twice what a node has allocated.
_FULL_JOBS = 68
_BATCH = 4
_READ_BATCH = 16


class SickCluster(ProductionCluster):
    """Each node has a small file system that can hang; usable only after `network.enter`."""

    needs_links = True

    def __init__(
        self, directory: Path, profile: Profile, *, size: int, overrides: Sequence[str]
    ) -> None:
        super().__init__(directory, profile, size=size, overrides=overrides)
        self.gates = {node: GatedDisk(node) for node in self.nodes}
        for node in self.nodes:
            node.data_dir.mkdir(parents=True)
            options = f"size={_DISK_BYTES},mode=0700"
            mount = ["mount", "-t", "tmpfs", "-o", options, "none", node.data_dir]
            subprocess.run(mount, check=True)
            self._stack.callback(subprocess.run, ["umount", node.data_dir])
        # The file systems end with the run.
        self._stack.callback(subprocess.run, ["cp", "-r", directory / "data", directory / "disks"])


class Backlog:
    """A queue of large jobs without a consumer. Each acknowledged job must come back once."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._acknowledged: list[int] = []
        self.sent = self.refused = 0
        self.slowest_s = 0.0

    def push(self) -> None:
        pushes = [("RPUSH", "backlog", _job(self.sent + step + 1)) for step in range(_BATCH)]
        begun_s = time.monotonic()
        replies = self._wire.pipeline(pushes)
        self.slowest_s = max(self.slowest_s, time.monotonic() - begun_s)
        for reply in replies:
            self.sent += 1
            if str(reply).startswith("OOM"):
                self.refused += 1
            else:
                self._acknowledged.append(self.sent)
                assert reply == len(self._acknowledged), f"RPUSH replied {reply}"

    def drain(self) -> None:
        assert self._wire.call("LLEN", "backlog") == len(self._acknowledged)
        for start in range(0, len(self._acknowledged), _READ_BATCH):
            reply = self._wire.call("LRANGE", "backlog", start, start + _READ_BATCH - 1)
            is_right = reply == [*map(_job, self._acknowledged[start : start + _READ_BATCH])]
            assert is_right, f"LRANGE replied {reply!r:.100} for job {start}"
        assert self._wire.call("DEL", "backlog") == bool(self._acknowledged)

    def __str__(self) -> str:
        return f"{self.sent} jobs, {self.refused} OOM, slowest {self.slowest_s:.2f} s"


def _job(number: int) -> bytes:
    return random.Random(number).randbytes(_JOB_BYTES)


class Illness:
    """One illness of one node; close it after the node has recovered, to check its backlog."""

    KINDS = ("full", "memory", "flip", "delete", "hang", "slow")

    def __init__(
        self,
        cluster: SickCluster,
        node: ClusterNode,
        dice: random.Random,
        wait_for_clients: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._node = node
        self._dice = dice
        self._wait_for_clients = wait_for_clients
        self._wire = Wire(cluster.entries[0], timeout_s=TIMEOUT_S)
        self._backlog = Backlog(self._wire)

    def close(self) -> None:
        with self._wire:
            self._backlog.drain()

    def full(self) -> str:
        """Another program takes all space, also what the node frees."""
        path, logged = self._node.data_dir / "ballast", len(self._node.log_text())

        def has_noticed() -> bool:
            return bool(re.search("disk_(nearly_)?full", self._node.log_text()[logged:]))

        with path.open("wb") as ballast:
            while self._backlog.sent < _FULL_JOBS or not has_noticed():
                assert self._backlog.sent < 10 * _FULL_JOBS, "the full disk was not noticed"
                for size in (MIB, 4096):
                    with contextlib.suppress(OSError):
                        while True:
                            os.posix_fallocate(ballast.fileno(), path.stat().st_size, size)
                self._backlog.push()
        self._wait_for_clients()
        path.unlink()
        return str(self._backlog)

    def memory(self) -> str:
        """Lower a ulimit, and grow the data past it, unless writes are refused or the node ends."""
        node, backlog = self._node, self._backlog
        field, kind = self._dice.choice(
            [("VmSize", resource.RLIMIT_AS), ("VmData", resource.RLIMIT_DATA)]
        )
        used = re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())
        room_bytes = self._dice.randrange(20, 32) * MIB
        before = resource.prlimit(node.pid, kind)
        resource.prlimit(node.pid, kind, (int(used[1]) * 1024 + room_bytes, before[1]))
        # The process also has free memory inside.
        jobs = 2 * room_bytes // _JOB_BYTES
        while node.is_running and not backlog.refused and backlog.sent < jobs:
            backlog.push()
        if node.is_running:
            resource.prlimit(node.pid, kind, before)
        return f"{field} may grow by {room_bytes // MIB} MiB; {backlog}"

    def hang(self) -> str:
        gates = self._dice.choice([("write",), ("sync",), ("loop-sync",), ("write", "sync")])
        duration_s = self._dice.uniform(1.0, 5.0)
        self._cluster.gates[self._node].hang(*gates)
        time.sleep(duration_s)
        self._wait_for_clients()
        self._cluster.gates[self._node].release()
        return f"{' and '.join(gates)} for {duration_s:.1f} s"

    def slow(self) -> str:
        """Slow down every sync until it is reported, and then stop another node for a while."""
        cluster, node = self._cluster, self._node
        delay_s, other = self._dice.choice([0.3, 0.8]), self._dice.choice(cluster.others(node))
        cluster.gates[node].delay("sync", delay_s)

        def is_reported() -> bool:
            leader = cluster.wait_for_leader()
            return leader is not node and bool((node.status() or {}).get("slow_disk_warning"))

        cluster.wait_until(is_reported, f"{node.id} reports its disk, and does not lead")
        other.kill()
        self._wait_for_clients()
        other.start()
        cluster.gates[node].release()
        return f"syncs of {delay_s} s, also without {other.id}"

    def flip(self) -> str:
        while True:
            with contextlib.suppress(FileNotFoundError, IndexError):
                path = self._any_file()
                data = path.read_bytes()
                # Most of a preallocated file is zeros.
                written = len(data.rstrip(b"\0")) if self._dice.random() < 0.8 else 0
                position = int(self._dice.random() * (written or len(data)))
                flip_bit(Place(path, position), self._dice.randrange(8))
                return f"{path.relative_to(self._node.data_dir)}, byte {position}"

    def delete(self) -> str:
        while True:
            with contextlib.suppress(FileNotFoundError):
                path = self._any_file()
                path.unlink()
                return str(path.relative_to(self._node.data_dir))

    def _any_file(self) -> Path:
        return self._dice.choice(sorted(filter(Path.is_file, self._node.data_dir.rglob("*"))))
