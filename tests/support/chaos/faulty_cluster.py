"""A process cluster with fault injection for links, disks and clocks.

Each node has the substitute clock of `raftkv.lab`, a disk that tracks what was synced
(`synced_state`), its own network namespace (`network`), and a small file system that can fill up.
Only `FaultyNode` modifies a data directory.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.config.schema import ListenConfig
from raftkv.deploy.cluster_files import PEER_SECRET_NAME, render_node_config
from raftkv.deploy.node_process import Process
from raftkv.types import Member, NodeId
from tests.support.chaos.network import PacketLinks, node_address
from tests.support.chaos.synced_state import BALLAST, clear_directory, cut_power, forget_platter
from tests.support.cluster.fork_server import ForkServer
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.repo import ROOT

_CLIENT_PORT, _PEER_PORT, _ADMIN_PORT = 7001, 7101, 7201
# Room for several segments and snapshots of a cluster that keeps little log.
DISK_BYTES = 64 * 1024 * 1024


class FaultyNode(ClusterNode):
    """A cluster member with fault injection.

    Attributes:
        number: Starts at 1; identifies the node's network link.
        expected_exits: Exit codes that are currently expected of its process.
    """

    def __init__(self, cluster: FaultyCluster, number: int, config: Path) -> None:
        super().__init__(cluster, number, config)
        self.number = number
        address = node_address(number)
        self.client, self.peer, self.admin = (
            f"{address}:{port}" for port in (_CLIENT_PORT, _PEER_PORT, _ADMIN_PORT)
        )
        self.platter = cluster.directory / "platter" / self.id
        self.expected_exits: tuple[int, ...] = ()
        self._fork_server = self._new_fork_server(ROOT)
        self.data_dir.mkdir(parents=True, mode=0o700)
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=0700", "none",
             str(self.data_dir)], check=True,
        )  # fmt: skip

    def _new_fork_server(self, tree: Path) -> ForkServer:
        # Clients come from the hub, often without a password. Older trees lack the setting.
        is_known = "protected_mode" in (tree / "raftkv/config/schema.py").read_text()
        self._opening = ("--set", "security.protected_mode=false") if is_known else ()
        log = self.cluster.directory / "fork-server.log"
        return ForkServer(self.number, log, PacketLinks.inside(self.number), tree)

    def use_tree(self, tree: Path) -> None:
        """Run the package of another tree; call this before the first start."""
        self._fork_server.close()
        self._fork_server = self._new_fork_server(tree)

    def _launch(self, arguments: Sequence[str]) -> Process:
        return self._fork_server.start(
            [*arguments, *self._opening], directory=self.directory, log=self.log,
            plant=("tests.support.chaos.synced_state", str(self.fault_flags_path),
            str(self.platter)),
        )  # fmt: skip

    @property
    def ended_as_expected(self) -> bool:
        """Whether the process is running, was killed, or exited because of an injected fault."""
        code = self.process.poll() if self.process is not None else None
        return code in (None, -signal.SIGKILL, *self.expected_exits)

    def close(self) -> None:
        """End the process and unmount its file system."""
        with contextlib.suppress(ProcessLookupError):
            self.kill()
        self._fork_server.close()
        subprocess.run(["umount", str(self.data_dir)], check=False)

    def cut_power(self, torn: random.Random | None) -> int:
        """Kill the process and discard unsynced data; return the number of bytes lost."""
        self.kill()
        return cut_power(self.data_dir, self.platter, torn=torn)

    def wipe(self) -> None:
        """Empty the disk of a stopped node."""
        assert not self.is_running
        clear_directory(self.data_dir)
        forget_platter(self.platter)

    def fill_disk(self) -> None:
        with (self.data_dir / BALLAST).open("ab", buffering=0) as ballast:
            for size in (1 << 20, 1 << 12):
                with contextlib.suppress(OSError):
                    while True:
                        ballast.write(bytes(size))

    def free_disk(self) -> None:
        (self.data_dir / BALLAST).unlink(missing_ok=True)


class FaultyCluster(RealCluster):
    """Nodes on a private network; usable only after `network.enter`.

    Args:
        directory: An empty directory.
        size: Number of nodes, 1..9.
        overrides: `section.key=value` for every node.
    """

    nodes: list[FaultyNode]  # type: ignore[assignment]

    def __init__(self, directory: Path, *, size: int = 3, overrides: Sequence[str] = ()) -> None:
        self.directory = directory
        self.overrides = tuple(overrides)
        self.base_port = _CLIENT_PORT
        self.links = PacketLinks(size, directory)
        self.peer_secret = directory / "data" / PEER_SECRET_NAME
        ensure_peer_secret(self.peer_secret)
        members = tuple(
            Member(
                id=NodeId(f"n{number}"),
                client=f"{node_address(number)}:{_CLIENT_PORT}",
                peer=f"{node_address(number)}:{_PEER_PORT}",
            )
            for number in range(1, size + 1)
        )
        self.nodes = []
        for number, member in enumerate(members, 1):
            config = directory / f"node{number}.toml"
            config.write_text(
                render_node_config(
                    node_id=member.id,
                    data_dir=f"data/{member.id}",
                    listen=ListenConfig(
                        client=member.client,
                        peer=member.peer,
                        admin=f"{node_address(number)}:{_ADMIN_PORT}",
                    ),
                    members=members,
                    peer_secret_file=f"data/{PEER_SECRET_NAME}",
                ),
                encoding="utf-8",
            )
            self.nodes.append(FaultyNode(self, number, config))

    def close(self) -> None:
        """End every process and unmount the file systems."""
        for node in self.nodes:
            node.close()
        self.links.close()

    def relieve(self) -> None:
        """Remove all faults; stopped nodes are not restarted."""
        self.links.restore()
        self.links.unshape()
        for node in self.nodes:
            node.fault_flags.clear()
            node.free_disk()
            node.resume()

    @property
    def majority(self) -> int:
        return len(self.nodes) // 2 + 1

    def leader_or_any(self, dice: random.Random) -> FaultyNode:
        """Return the leader, or any running node if there is none."""
        leader = self.leader()
        if isinstance(leader, FaultyNode):
            return leader
        return dice.choice([node for node in self.nodes if node.is_running] or self.nodes)

    def members(self, leader: ClusterNode) -> dict[str, bool]:
        """Ask the leader for the members and whether each is a voter.

        Raises:
            OSError: The leader did not reply.
        """
        with Wire(leader.client, timeout_s=5.0, connect_timeout_s=1.0) as wire:
            rows = [
                dict(zip(row[::2], row[1::2], strict=True)) for row in wire.call("RAFT", "MEMBERS")
            ]
        return {row[b"id"].decode(): bool(row[b"voter"]) for row in rows}

    def keep_data(self, target: Path) -> None:
        """Copy the data directories before their file systems are unmounted."""
        target.mkdir(exist_ok=True)
        for node in self.nodes:
            if os.path.ismount(node.data_dir):
                subprocess.run(["cp", "-r", str(node.data_dir), str(target)], check=False)


class FaultyProductionCluster(ProductionCluster, FaultyCluster):
    """The same on the production profile."""

    node_class = FaultyNode
    needs_links = True
