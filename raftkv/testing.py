"""`LocalCluster`: real nodes for the tests of other programs; see docs/howto/testing.md.

A synchronous wrapper around `LabCluster`. The peer links run on an event loop in a background
thread, so the caller may use an event loop of its own or none. The gateways are processes, out of
reach of whatever a test patches.

Invariants: every wait has a deadline; no process or file outlives the cluster or its owner.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from pathlib import Path
from random import SystemRandom
from typing import Any, Self
from urllib.parse import quote

from raftkv import Client
from raftkv.config.loader import load_config
from raftkv.deploy.cluster_files import LOCAL_HOST, PASSWORD_NAME, RoleCounts, check_shared
from raftkv.deploy.node_process import GatewayProcess
from raftkv.deploy.processes import node_environment
from raftkv.errors import ConfigError, RaftKvError, RequestError
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.system.file_writing import create_file

__all__ = ["LocalCluster", "LocalClusterError"]


_SIZES = (1, 3, 5)
_OBSERVERS_MAX = 4
# Followers proxy writes, so clients need no cluster support, and nodes use little disk. Request
# limits keep their defaults.
_PROXY = "writes.on_follower=proxy"
_SMALL_LOG = (
    "limits.wal_segment_bytes=1310720",
    "limits.snapshot_log_bytes=2097152",
    # Otherwise each large write would cause a snapshot of the whole store.
    "limits.snapshot_log_percent=100",
    "limits.snapshot_keep_log_bytes=262144",
)
_NO_RESERVE = "limits.disk_reserve_bytes_max=0"
# Even a single node waits out an election timeout before it leads. With these settings, it waits
# only for the 300 ms in which a node that has just started refuses to vote.
_QUICK_ELECTION = ("timing.heartbeat_ms=20", "timing.election_timeout_ms=60,80")
_FLUSHES = (("FLUSHALL",), ("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH"))
# Commands that reveal any state that the flush commands do not clear.
_INSPECTIONS = (
    ("ACL", "LIST"),
    ("CONFIG", "GET", "*"),
    ("KV", "LEASE", "LIST"),
    ("RAFT", "CACHES"),
    ("RAFT", "MEMBERS"),
)
_REQUEST_S_MAX = 2.0
_POLL_S = 0.01


class LocalClusterError(RaftKvError):
    """The cluster did not reach the expected state, or a node exited by itself."""


class LocalCluster:
    """A temporary cluster on free loopback ports; a context manager.

    Entering starts the nodes and waits until they serve. Leaving kills them and deletes their data.
    Nodes are named `n1`, `n2`, ... Control a cluster from one thread at a time.

    Args:
        nodes: Number of nodes: 1, 3 or 5, plus the observers.
        observers: How many of the nodes are observers, up to 4. They come after the voters.
        witnesses: How many of the nodes are witnesses. They come last.
        settings: `section.key=value` overrides for every node.
        password: Password of the user `default`; `url` includes it.
        timeout_s: How long a method may wait before it raises `LocalClusterError`.

    Raises:
        ValueError: A number of nodes or `password` is invalid.
        ConfigError: On entry, if a setting is invalid.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        observers: int = 0,
        witnesses: int = 0,
        settings: Sequence[str] = (),
        password: str | None = None,
        timeout_s: float = 60.0,
    ) -> None:
        if not 0 <= observers <= _OBSERVERS_MAX:
            raise ValueError(f"observers must be 0 to {_OBSERVERS_MAX}, got {observers!r}")
        if nodes not in [size + observers for size in _SIZES]:
            plus = f" plus {observers} observers" if observers else ""
            raise ValueError(f"nodes must be 1, 3 or 5{plus}, got {nodes!r}")
        self._roles = RoleCounts(observers, witnesses)
        try:
            self._roles.for_nodes(nodes)
        except ConfigError as error:
            raise ValueError(error.problems[0]) from None
        if password is not None and not (
            password.isprintable() and password.strip() == password != ""
        ):
            raise ValueError(
                "password must be printable, not empty, and have no space at either end"
            )
        self._count = nodes
        self._settings = _with_presets(nodes, [settings] if isinstance(settings, str) else settings)
        if password is not None:
            self._settings.append(f"security.password_file={PASSWORD_NAME}")
        self._password = password
        self._timeout_s = timeout_s
        self._running: LabCluster | None = None
        self._cleanup = contextlib.ExitStack()
        self._owner_pid: int | None = None
        self._starting = threading.Lock()
        self._resuming: GatewayProcess | None = None
        self._gateway_address = self._resuming_address = ""

    def __enter__(self) -> Self:
        if self._running is not None:
            raise LocalClusterError("the cluster is already running")
        self._owner_pid = os.getpid()
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._running, self._resuming, self._resuming_address = None, None, ""
        # A forked child lacks the background thread, and the nodes belong to its parent.
        if os.getpid() == self._owner_pid:
            self._cleanup.close()

    # -------------------------------------------------------------------- queries

    @property
    def url(self) -> str:
        """A `redis://` URL that works as long as a majority of the nodes is available."""
        return self._url_of(self._lab.clients[0] if self._count == 1 else self._gateway_address)

    @property
    def resuming_url(self) -> str:
        """Like `url`, but connections survive a failover, and each request is executed once.

        Subscribers miss no message. The first use starts a `raftkv gateway`.
        """
        with self._starting:
            if not self._resuming_address:
                if self._running is not None and os.getpid() != self._owner_pid:
                    raise LocalClusterError("read `resuming_url` once before the process forks")
                self._resuming = self._resuming or self._spawn_gateway("resuming", resume=True)
                self._resuming_address = self._await_resuming(self._resuming)
        return self._url_of(self._resuming_address)

    def _url_of(self, address: str) -> str:
        _ = self._lab  # Raises unless the cluster is running.
        login = "" if self._password is None else f"default:{quote(self._password, safe='')}@"
        return f"redis://{login}{address}"

    @property
    def addresses(self) -> dict[str, str]:
        """The `host:port` of each node, by name."""
        return {node.id: node.client for node in self._lab.nodes}

    @property
    def directory(self) -> Path:
        """The directory with the nodes' configs, logs and data."""
        return self._lab.directory

    def leader(self) -> str:
        """Wait until a majority follows one leader, and return its name."""
        return self._wait_for("no leader was elected", self._find_leader).id

    # --------------------------------------------------------------------- faults

    def kill(self, node: str) -> None:
        """Kill a node with SIGKILL."""
        self._node(node).kill()

    def kill_leader(self) -> str:
        """Kill the leader and return its name, without waiting for the election."""
        leader = self.leader()
        self.kill(leader)
        return leader

    def restart(self, *nodes: str) -> None:
        """Restart the given nodes, killing any that are running; by default, all killed nodes.

        Waits until they answer and, if they can reach a majority, have caught up.
        """
        chosen = [self._node(node) for node in nodes]
        chosen = chosen or [node for node in self._lab.nodes if not node.is_running]
        for node in chosen:
            node.kill()
            node.spawn()
        self._settle()

    def pause(self, node: str | None = None) -> str:
        """Freeze a node, by default the leader, and return its name. Its sockets stay open."""
        chosen = self._node(self.leader() if node is None else node)
        if not chosen.is_running:
            raise LocalClusterError(f"{chosen.id} cannot be paused: it is not running")
        chosen.pause()
        return chosen.id

    def resume(self) -> None:
        """Resume all paused nodes, and wait for them to catch up, as `restart` does."""
        for node in self._lab.nodes:
            node.resume()
        self._settle()

    def partition(self, *nodes: str) -> list[str]:
        """Isolate the given nodes (default: the leader) from the others; return their names.

        Clients still reach every node.
        """
        inside = [self._node(node).id for node in nodes] or [self.leader()]
        outside = [node for node in self.addresses if node not in inside]
        if not outside:
            raise ValueError(f"a partition needs a node on each side, got all of them: {inside}")
        links = self._lab.links
        self._call(lambda: links.cut(links.between(inside, outside)))
        return inside

    def heal(self) -> None:
        """Remove all network partitions, and wait for the nodes to catch up, as `restart` does."""
        self._call(self._lab.links.restore)
        self._settle()

    def reset(self) -> None:
        """End all faults and remove all data, scripts, users, leases, rules and changed settings.

        The URLs stay the same. If flushing is not enough, the nodes restart with empty directories.
        """
        lab = self._lab
        if all(node.can_respond() and not lab.links.is_cut_off(node.id) for node in lab.nodes):
            with contextlib.suppress(RequestError):
                for command in _FLUSHES:
                    self._client.execute(*command)
                if self._inspect() == self._pristine:
                    return
        for node in lab.nodes:
            node.kill()
            node.wipe()
        self._write_empty_restore()
        self._call(lab.links.restore)
        self._start_empty_nodes()
        if (gateway := self._resuming) is not None:
            # What it last reported was about the previous cluster.
            gateway.kill()
            gateway.spawn()
            self._await_resuming(gateway)

    # ------------------------------------------------------------------- starting

    def _start(self) -> None:
        check_shared(self._settings)
        self._loop = self._cleanup.enter_context(_background_loop())
        self._running = lab = LabCluster(self._count, roles=self._roles, settings=self._settings)
        # Registered first, so that the watchdog is stopped last.
        watching = self._cleanup.enter_context(contextlib.ExitStack())
        self._cleanup.callback(lambda: self._await(lab.close()))
        watching.enter_context(_watchdog(lab.directory))
        self._await(lab.links.start())
        config = load_config(lab.nodes[0].config, overrides=self._settings).config
        self._wants_durable_pubsub = config.notifications.durable_pubsub is not False
        if self._password is not None:
            with create_file(lab.directory / PASSWORD_NAME) as file:
                file.write(f"{self._password}\n".encode())
        self._client = self._cleanup.enter_context(
            Client(
                lab.clients, deadline_s=_REQUEST_S_MAX, exactly_once=False, password=self._password
            )
        )
        gateway = self._spawn_gateway("gateway", resume=False) if self._count > 1 else None
        self._start_empty_nodes()
        self._pristine = self._wait_for("the nodes did not serve requests", self._try_to_inspect)
        if gateway is not None:
            self._gateway_address = self._await_gateway(gateway, gateway.bound_address)

    def _write_empty_restore(self) -> None:
        """Give the wiped nodes a cluster that gateways and clients follow, unlike a fresh one."""
        # Imported lazily: most tests never get here, and the store is slow to load.
        from raftkv.backup.offline import new_cluster
        from raftkv.kv.store import KvStore
        from raftkv.storage.disk import RealDisk
        from raftkv.storage.encryption_keys import load_data_keys

        lab, store = self._lab, KvStore()
        config = load_config(lab.nodes[0].config, overrides=self._settings).config
        # Not `time.time`, which a test may have frozen.
        now_ms = int(time.clock_gettime(time.CLOCK_REALTIME) * 1000)
        token = new_cluster.new_token(store, config.members, wall_ms=now_ms, random=SystemRandom())
        empty = new_cluster.with_disk_ids(new_cluster.begin_cluster(store, config.members, token))
        key_file = config.security.data_key_file
        for node in lab.nodes:
            disk = RealDisk(str(node.data_dir))
            disk.keys = load_data_keys(key_file and str(lab.directory / key_file))
            new_cluster.write_node(disk, empty, node.id, limits=config.limits)

    def _start_empty_nodes(self) -> None:
        self.restart()
        if self._wants_durable_pubsub:
            self._wait_for("durable Pub/Sub was not in force", self._has_durable_pubsub)

    def _has_durable_pubsub(self) -> bool:
        data_nodes = self._lab.clients[: self._count - self._roles.witnesses]
        with contextlib.suppress(RequestError):
            return all(
                self._client.node(address).execute("CONFIG", "GET", "durable-pubsub")
                == {b"durable-pubsub": b"yes"}
                for address in data_nodes
            )
        return False

    def _spawn_gateway(self, name: str, *, resume: bool) -> GatewayProcess:
        lab = self._lab
        # The resuming one must find its port free again after a reset. There is no page here.
        listen = f"{LOCAL_HOST}:{lab.page_port if resume else 0}"
        options = () if resume else ("--no-resume",)
        gateway = GatewayProcess(
            name, lab.directory, ["--nodes", ",".join(lab.clients), "--listen", listen, *options]
        )
        if self._password is not None:
            gateway.login = {"RAFTKV_PASSWORD": self._password}
        self._cleanup.callback(gateway.kill)
        gateway.spawn()
        return gateway

    def _await_resuming(self, gateway: GatewayProcess) -> str:
        """Return the gateway's address once it resumes connections, or no leader is possible."""

        def address() -> str:
            is_due = self._has_majority() and gateway.unready_reason()
            return "" if is_due else gateway.bound_address()

        return self._await_gateway(gateway, address)

    def _await_gateway(self, gateway: GatewayProcess, address: Callable[[], str]) -> str:
        end_s = _real_time_s() + self._timeout_s
        while not (found := address()):
            if not gateway.is_running or _real_time_s() > end_s:
                said = "; ".join(gateway.last_log_lines(3)) or "no output"
                raise LocalClusterError(f"the gateway did not become ready ({said})")
            time.sleep(_POLL_S)
        return found

    def _await[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _call(self, action: Callable[[], None]) -> None:
        """Run `action` on the background event loop, which owns the peer connections."""

        async def call() -> None:
            action()

        self._await(call())

    # -------------------------------------------------------------------- waiting

    @property
    def _lab(self) -> LabCluster:
        if self._running is None:
            raise LocalClusterError("the cluster is not running: use it in a `with` statement")
        return self._running

    def _node(self, name: str) -> LabNode:
        for node in self._lab.nodes:
            if node.id == name:
                return node
        raise ValueError(f"node must be one of {', '.join(self.addresses)}, got {name!r}")

    def _inspect(self) -> list[object]:
        views = [self._client.node(address) for address in self._lab.clients]
        return [view.execute(*command) for view in views for command in _INSPECTIONS]

    def _try_to_inspect(self) -> list[object] | None:
        with contextlib.suppress(RequestError):
            return self._inspect()
        return None

    def _wait_for[T](self, problem: str, look: Callable[[], T | None]) -> T:
        """Poll the nodes' statuses until `look` returns a truthy value, and return that value."""
        lab = self._lab
        end_s = _real_time_s() + self._timeout_s
        while not lab.failure:
            states = []
            for node in lab.nodes:
                status = self._client.node_status(node.client) if node.can_respond() else None
                node.status = None if status is None or status.error else status
                states.append(f"{node.id}: {(status and status.error) or node.role}")
            if found := look():
                return found
            if _real_time_s() > end_s:
                raise LocalClusterError(
                    f"{problem} within {self._timeout_s:g} s ({'; '.join(states)})"
                )
            time.sleep(_POLL_S)
        raise LocalClusterError(lab.failure)

    def _reached_by(self, node: LabNode) -> list[LabNode]:
        """Return the nodes that this one can talk to, including itself."""
        lab = self._lab
        return [
            other
            for other in lab.nodes
            if other.can_respond() and (other is node or not lab.links.is_cut((node.id, other.id)))
        ]

    def _followers_of(self, leader: LabNode) -> list[LabNode]:
        """Return the nodes that can reach this one and consider it the leader, itself included."""
        return [
            node
            for node in self._reached_by(leader)
            if node.status is not None and node.status.leader_id == leader.id
        ]

    def _has_majority(self) -> bool:
        lab = self._lab
        return any(lab.is_quorum(self._reached_by(node)) for node in lab.voters)

    def _find_leader(self) -> LabNode | None:
        lab = self._lab
        if not self._has_majority():
            raise LocalClusterError(
                f"there is no leader: {lab.majority} of {len(lab.voters)} nodes "
                "must run and reach each other"
            )
        leader = lab.leader
        return leader if leader and lab.is_quorum(self._followers_of(leader)) else None

    def _settle(self) -> None:
        """Wait until every running node answers, and those in a majority have caught up."""
        lab = self._lab
        awake = [node for node in lab.nodes if node.can_respond()]
        target_index = 0

        def is_settled() -> bool:
            nonlocal target_index
            if any(node.status is None for node in awake):
                return False
            if not self._has_majority():
                return True
            leader = self._find_leader()
            if leader is None or leader.status is None:
                return False
            # Fixed once, because under load the followers always lag a little.
            target_index = target_index or leader.status.commit_index
            return target_index > 0 and all(
                node.status is not None
                and node.status.leader_id == leader.id
                and node.status.applied_index >= target_index
                and int(node.status.fields.get("admitted") or 0) == 1
                for node in self._reached_by(leader)
            )

        self._wait_for("the nodes were not ready", is_settled)


def _with_presets(nodes: int, settings: Sequence[str]) -> list[str]:
    """Return the caller's settings after those presets that cannot conflict with them."""
    given = list(settings)

    def sets(*prefixes: str) -> bool:
        return any(one.lstrip().startswith(prefixes) for one in given)

    presets = [_PROXY, _NO_RESERVE]
    if not sets("limits.batch_bytes_max", "limits.snapshot_"):
        presets += _SMALL_LOG
    if nodes == 1 and not sets("timing.", "reads."):
        presets += _QUICK_ELECTION
    return [*presets, *given]


def _real_time_s() -> float:
    """Return monotonic seconds, even while a library such as freezegun patches `time.monotonic`."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


class _RealTimeLoop(asyncio.SelectorEventLoop):
    def time(self) -> float:
        return _real_time_s()


@contextlib.contextmanager
def _background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = _RealTimeLoop()
    thread = threading.Thread(target=loop.run_forever, name="raftkv-testing", daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        # A forked child gets here as it exits, without the thread.
        if thread.is_alive():
            asyncio.run_coroutine_threadsafe(_finish_tasks(), loop).result()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()


async def _finish_tasks() -> None:
    """Cancel the loop's remaining tasks, and let closed transports release their sockets."""
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await asyncio.sleep(0)


@contextlib.contextmanager
def _watchdog(directory: Path) -> Iterator[None]:
    # In a session of its own, to survive a signal to the owner's process group.
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "raftkv.lab.watchdog", str(directory), str(os.getpid())],
        env=node_environment(os.environ), start_new_session=True,
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    ) as process:  # fmt: skip
        try:
            yield
        finally:
            process.kill()
