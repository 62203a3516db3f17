"""A node process whose disk and clock can be given faults."""

from __future__ import annotations

import contextlib
import random
import shutil
from functools import cached_property
from pathlib import Path

from raftkv.deploy.node_process import NodeProcess
from raftkv.lab.fault_flags import FaultFlags


class ManagedNode(NodeProcess):
    """A node of a temporary cluster."""

    @property
    def data_dir(self) -> Path:
        """Data directory; may be damaged or deleted while the node is down."""
        return self.directory / "data" / self.id

    @property
    def fault_flags_path(self) -> Path:
        """Path of the node's fault flags file."""
        return self.directory / "wishes" / self.id

    @cached_property
    def fault_flags(self) -> FaultFlags:
        """Disk and clock fault flags; effective only if it runs as `raftkv.lab.node`."""
        return FaultFlags(self.fault_flags_path)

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

    def flip_bit(self, source: random.Random) -> Path:
        """Flip a bit in the written part of the newest log segment; return that file."""
        path = max((self.data_dir / "wal").glob("*.segment"))
        with path.open("r+b") as file:
            written = file.read().rstrip(b"\0")
            # The end may not be synced yet.
            position = source.randrange(len(written) // 2)
            file.seek(position)
            file.write(bytes([written[position] ^ 1 << source.randrange(8)]))
        return path

    def fill_disk(self) -> None:
        """Make the disk report that it is full."""
        self.fault_flags.disk_full = 1

    def free_disk(self) -> None:
        """Revert `fill_disk`."""
        self.fault_flags.disk_full = 0
