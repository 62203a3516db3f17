"""A temporary cluster of real processes for fault injection.

Owns a temporary directory, the ports, the config files, the processes and the links between them.
It cannot affect another cluster: it generates its own addresses, directory and settings, passes on
no `RAFTKV_*` variables, and signals only processes that it started.

A lab that is killed cannot clean up. The next lab, or `raftkv.lab.watchdog`, kills its processes,
identified by pid and start time, and deletes its directory.

Not thread-safe: use it from one event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import socket
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from raftkv import AsyncClient
from raftkv.client.status import NodeStatus, shown_role
from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.config.schema import ListenConfig
from raftkv.deploy.cluster_files import (
    ALL_VOTERS,
    LOCAL_HOST,
    PEER_SECRET_NAME,
    RoleCounts,
    render_node_config,
)
from raftkv.deploy.ports import claim_block
from raftkv.deploy.processes import ProcessRecord, identity_of, load_record, save_record
from raftkv.lab.fault_flags import FAULT_FLAGS_VARIABLE
from raftkv.lab.nodes import ManagedNode
from raftkv.lab.proxies import ProxiedLinks, ProxyAddresses
from raftkv.types import Member, MemberRole, NodeId

_PREFIX = "raftkv-lab-"
_OWNER_FILE = "lab.pid"
# Each lab takes a block of ports: one row per purpose, one port per node.
_PORTS = range(17400, 25400, 40)
_PORT_ROW = 10
_ROWS = range(4)
_STOP_S_MAX = 8.0
_POLL_S = 0.02
# No node uses the last port of a row.
_PAGE_PORT_OFFSET = 9
_LOCK_PORT_OFFSET = 19
# Small WAL segments, so that a full disk takes effect quickly; and frequent checks of the files.
LAB_SETTINGS = (
    "storage.scrub_interval_seconds=1",
    "limits.value_bytes_max=65536",
    "limits.request_bytes_max=196608",
    "limits.batch_bytes_max=131072",
    "limits.wal_segment_bytes=589824",
)
_STATUS_S = 0.05
_STATUS_S_MAX = 0.4


class LabNode(ManagedNode):
    """A node of the lab's cluster.

    Attributes:
        client: Client address; link faults do not affect it.
        member_role: Whether it is a voter, an observer or a witness.
        status: Latest status; None while the node does not respond.
    """

    module = "raftkv.lab.node"

    def __init__(
        self, directory: Path, number: int, base_port: int, settings: Sequence[str] = ()
    ) -> None:
        node_id = f"n{number}"
        super().__init__(node_id, directory, directory / f"{node_id}.toml")
        self.client, self.peer, self.admin, self.dialed = (
            f"{LOCAL_HOST}:{base_port + row * _PORT_ROW + number - 1}" for row in _ROWS
        )
        self.member_role = MemberRole.VOTER
        self.status: NodeStatus | None = None
        self._settings = tuple(settings)
        # True if the process has not started yet, or the lab stopped it.
        self._is_exit_expected = True

    @property
    def failure(self) -> str:
        """A description of the node's unexpected exit; empty if there was none."""
        if self._is_exit_expected or self.process is None or self.process.poll() is None:
            return ""
        lines = self.log.read_text(encoding="utf-8", errors="replace").splitlines()
        last = lines[-1] if lines else "no output"
        return f"{self.id} exited unexpectedly with code {self.process.returncode}: {last}"

    def can_respond(self) -> bool:
        """Whether the process is running and not frozen."""
        return self.is_running and not self.is_paused

    @property
    def role(self) -> str:
        """The Raft role, or `observer`, `witness`, `down`, `paused` or `starting`."""
        if not self.is_running:
            return "down"
        if self.is_paused:
            return "paused"
        return shown_role(self.status) if self.status is not None else "starting"

    def _environment(self) -> dict[str, str]:
        inherited = super()._environment().items()
        kept = {name: value for name, value in inherited if not name.startswith("RAFTKV_")}
        return kept | {FAULT_FLAGS_VARIABLE: str(self.fault_flags_path)}

    def spawn(self, *overrides: str) -> None:
        super().spawn(*overrides, *self._settings)
        self._is_exit_expected = False
        self.status = None

    def pause(self) -> None:
        super().pause()
        self.status = None

    def kill(self) -> None:
        """Kill the process and wait until it has exited."""
        self._is_exit_expected = True
        super().kill()
        self.status = None

    async def stop(self) -> None:
        """Send SIGTERM and wait; kill the process if it does not exit in time."""
        self._is_exit_expected = True
        self.resume()
        if self.is_running:
            self.signal(signal.SIGTERM)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STOP_S_MAX):
                while self.is_running:
                    await asyncio.sleep(_POLL_S)
        self.kill()


class LabCluster:
    """The nodes of one lab.

    Args:
        count: Number of nodes.
        roles: How many of them are observers and witnesses.
        base_port: First port of the block; None picks a free block.
        settings: `section.key=value` overrides for every node.

    Attributes:
        page_port: Port for the lab's web page.
        directory: Holds all files; deleted on close.
        keep: Whether to keep `directory` instead.
        links: Links between the nodes.
        changed: Called with the node and term when a new leader is elected.
    """

    def __init__(
        self,
        count: int,
        *,
        roles: RoleCounts = ALL_VOTERS,
        base_port: int | None = None,
        settings: Sequence[str] = (),
    ) -> None:
        member_roles = roles.for_nodes(count)
        self._port_lock: socket.socket | None = None
        if base_port is None:
            offsets = [row * _PORT_ROW + node for row in _ROWS for node in range(count)]
            base_port, self._port_lock = claim_block(
                _PORTS, [*offsets, _PAGE_PORT_OFFSET], lock_offset=_LOCK_PORT_OFFSET
            )
        self.page_port = base_port + _PAGE_PORT_OFFSET
        self.keep = False
        self.changed: Callable[[LabNode, int], None] = lambda _node, _term: None
        self.directory = Path(tempfile.mkdtemp(prefix=_PREFIX))
        record = ProcessRecord(os.getpid(), identity_of(os.getpid()))
        save_record(self.directory / _OWNER_FILE, record)
        self.nodes = [
            LabNode(self.directory, number, base_port, settings) for number in range(1, count + 1)
        ]
        for node, role in zip(self.nodes, member_roles, strict=True):
            node.member_role = role
        self.links = ProxiedLinks(
            {node.id: ProxyAddresses(node.dialed, node.peer) for node in self.nodes}
        )
        self._write_files()
        self._client = AsyncClient(self.clients, deadline_s=_STATUS_S_MAX)
        self._watching: asyncio.Task[None] | None = None
        self._reported_term = 0

    def _write_files(self) -> None:
        ensure_peer_secret(self.directory / "data" / PEER_SECRET_NAME)
        members = tuple(
            Member(id=NodeId(node.id), client=node.client, peer=node.dialed, role=node.member_role)
            for node in self.nodes
        )
        for node in self.nodes:
            text = render_node_config(
                node_id=node.id,
                data_dir=f"data/{node.id}",
                listen=ListenConfig(client=node.client, peer=node.peer, admin=node.admin),
                members=members,
                peer_secret_file=f"data/{PEER_SECRET_NAME}",
            )
            node.config.write_text(text, encoding="utf-8")

    async def __aenter__(self) -> Self:
        try:
            await self.links.start()
            for node in self.nodes:
                node.spawn()
        except BaseException:
            await self.close()
            raise
        self._watching = asyncio.create_task(self._watch())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Kill all nodes and delete the directory, unless `keep` is set."""
        if self._watching is not None:
            self._watching.cancel()
        for node in self.nodes:
            node.kill()
        await self._client.close()
        await self.links.close()
        if self._port_lock is not None:
            self._port_lock.close()
        if self.keep:
            # Without an owner file, the next lab does not delete the directory.
            (self.directory / _OWNER_FILE).unlink(missing_ok=True)
        else:
            shutil.rmtree(self.directory, ignore_errors=True)

    # -------------------------------------------------------------------- queries

    @property
    def clients(self) -> list[str]:
        """Client addresses of all nodes."""
        return [node.client for node in self.nodes]

    @property
    def voters(self) -> list[LabNode]:
        """The nodes that count towards a quorum: all but the observers."""
        return [node for node in self.nodes if node.member_role is not MemberRole.OBSERVER]

    @property
    def data_nodes(self) -> list[LabNode]:
        """The nodes that hold the data: all but the witnesses."""
        return [node for node in self.nodes if node.member_role is not MemberRole.WITNESS]

    @property
    def majority(self) -> int:
        """Quorum size."""
        return len(self.voters) // 2 + 1

    def is_quorum(self, nodes: Sequence[LabNode]) -> bool:
        """Whether these nodes include a majority of the voters."""
        return sum(voter in nodes for voter in self.voters) >= self.majority

    @property
    def leader(self) -> LabNode | None:
        """The leader with the highest term, as of the last poll."""
        leaders = [
            (node.status.term, node.id, node)
            for node in self.nodes
            if node.status is not None and node.status.is_leader
        ]
        return max(leaders)[2] if leaders else None

    @property
    def term(self) -> int:
        """The highest term that any node has reported."""
        return max((node.status.term for node in self.nodes if node.status is not None), default=0)

    def followers(self) -> list[LabNode]:
        """Return all voters except the leader."""
        return [node for node in self.voters if node is not self.leader]

    @property
    def failure(self) -> str:
        """Description of the first node that exited unexpectedly; empty if none did."""
        return next((node.failure for node in self.nodes if node.failure), "")

    @property
    def is_healthy(self) -> bool:
        """Whether all nodes are running, follow the same leader and have caught up."""
        leader = self.leader
        if leader is None or leader.status is None:
            return False
        last = leader.status.last_index
        return all(
            node.status is not None
            and node.status.leader_id == leader.id
            and node.status.term == leader.status.term
            # Under load, a polled status always lags a little.
            and node.status.applied_index + 200 >= last
            and int(node.status.fields.get("admitted") or 0) == 1
            for node in self.nodes
        )

    async def fetch_statuses(self) -> list[NodeStatus]:
        """Fetch the status of every node that holds data, with a timeout of one second."""
        client = self._client.within(1.0)
        return await asyncio.gather(*[client.node_status(one.client) for one in self.data_nodes])

    # -------------------------------------------------------------------- polling

    async def _watch(self) -> None:
        """Poll the status of every running node several times per second."""
        async with asyncio.TaskGroup() as group:
            for node in self.nodes:
                group.create_task(self._watch_node(node))

    async def _watch_node(self, node: LabNode) -> None:
        while True:
            await asyncio.sleep(_STATUS_S)
            if not node.can_respond():
                continue
            status = await self._client.node_status(node.client)
            if not node.can_respond():
                continue
            node.status = None if status.error else status
            if not status.error and status.is_leader and status.term > self._reported_term:
                self._reported_term = status.term
                self.changed(node, status.term)


def sweep_abandoned() -> list[Path]:
    """Clean up after this user's labs that were killed; return the deleted directories."""
    directories = Path(tempfile.gettempdir()).glob(f"{_PREFIX}*")
    return [directory for directory in directories if remove_if_abandoned(directory)]


def remove_if_abandoned(directory: Path) -> bool:
    """If a lab's owner process is gone, kill the others, delete its directory and return True."""
    try:
        if directory.is_symlink() or directory.lstat().st_uid != os.getuid():
            return False
        owner = load_record(directory / _OWNER_FILE)
        if owner is None or owner.is_alive():
            return False
        records = [load_record(path) for path in directory.glob("*.pid")]
        nodes = [record for record in records if record is not None and record.kill()]
    except OSError:
        return False
    end_s = time.monotonic() + _STOP_S_MAX
    # A node that is still writing would recreate the directory.
    while any(node.is_alive() for node in nodes) and time.monotonic() < end_s:
        time.sleep(_POLL_S)
    shutil.rmtree(directory, ignore_errors=True)
    return True
