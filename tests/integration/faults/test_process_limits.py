"""Clients take all that a node may have: it votes on, says what it refused, and recovers."""

from __future__ import annotations

import contextlib
import os
import re
import select
import selectors
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from raftkv.server.listener import TICK_S
from raftkv.transport.fd_limit import RESERVED
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.tls import address_of, encrypt, make_certificates
from tests.support.cluster.tmpfs import mount
from tests.support.cluster.wire import ReplyError, Wire, encode, split_address

pytestmark = pytest.mark.slow

DESCRIPTORS = 600
DATA_BYTES = 480 * 1024 * 1024
DISK_BYTES = 96 * 1024 * 1024
# Nobody else's, so that the threads of others do not count.
USER_ID = 61_234
MIB = 1024 * 1024
FULL = b"-ERR max number of clients reached\r\n"


@contextlib.contextmanager
def connected(address: str, count: int) -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(socket.create_connection(split_address(address), 30))
            for _ in range(count)
        ]


def send_until_refused(client: socket.socket, data: bytes) -> None:
    """Send as much as the node takes; it may close the connection meanwhile."""
    client.settimeout(2.0)
    with contextlib.suppress(OSError):
        client.sendall(data)


@contextlib.contextmanager
def idle_clients(leader: ClusterNode) -> Iterator[None]:
    """A crowd waits in the backlog of an almost full node when its timer is due."""
    with contextlib.ExitStack() as stack:
        last = stack.enter_context(connected(leader.client, DESCRIPTORS - RESERVED - 10))[-1]
        last.sendall(encode("PING"))
        assert last.recv(100) == b"+PONG\r\n"
        leader.signal(signal.SIGSTOP)
        try:
            crowd = stack.enter_context(connected(leader.client, 760))
            time.sleep(2 * TICK_S)
        finally:
            leader.signal(signal.SIGCONT)
        assert crowd[-1].recv(100) == FULL
        yield


@contextlib.contextmanager
def silent_handshakes(leader: ClusterNode) -> Iterator[None]:
    """Connections that never become clients hold descriptors on every port."""
    with contextlib.ExitStack() as stack:
        for address in (address_of(leader), leader.admin, leader.peer):
            stack.enter_context(connected(address, 200))
        clients = stack.enter_context(connected(leader.client, 360))
        selector = stack.enter_context(selectors.DefaultSelector())
        for client in clients:
            selector.register(client, selectors.EVENT_READ)
        # Which clients are rejected depends on when handshakes time out and free their descriptors.
        surplus = len(clients) - (DESCRIPTORS - RESERVED)
        leader.cluster.wait_until(lambda: len(selector.select(0)) >= surplus, "some are rejected")
        assert {key.fileobj.recv(100) for key, _ in selector.select(0)} == {FULL}
        yield


@contextlib.contextmanager
def unfinished_requests(leader: ClusterNode) -> Iterator[None]:
    """Twice the memory of the process, in requests that never end."""
    with connected(leader.client, 300) as clients:
        for client in clients:
            send_until_refused(
                client, b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$4000000\r\n" + b"x" * 3 * MIB
            )
        yield


@contextlib.contextmanager
def unread_replies(leader: ClusterNode) -> Iterator[None]:
    """Each client asks for a value of its own, so that no two replies share their memory."""
    with connected(leader.client, 80) as clients, Wire(leader.client) as writer:
        for number, client in enumerate(clients):
            assert writer.call("SET", "large", b"%d" % number + bytes(3 * MIB)) == b"OK"
            # The system takes some of them.
            send_until_refused(client, 4 * encode("GET", "large"))
            assert client.recv(1) == b"$"
        yield


@contextlib.contextmanager
def pipelined_requests(leader: ClusterNode) -> Iterator[None]:
    """Many large writes at once, whose replies nobody reads."""
    requests = memoryview(20 * encode("SET", "pipelined", b"x" * MIB))
    with connected(leader.client, 100) as clients:
        sent = dict.fromkeys(clients, 0)
        for client in clients:
            client.setblocking(False)
        waiting = list(clients)
        end_s = time.monotonic() + 5.0
        while time.monotonic() < end_s:
            for client in select.select([], waiting, [], 0.1)[1]:
                try:
                    sent[client] += client.send(requests[sent[client] :])
                except OSError:
                    # Where a write took too long, the node ends the connection.
                    waiting.remove(client)
        assert sum(sent.values()) > 50 * MIB
        yield


@contextlib.contextmanager
def no_more_threads(leader: ClusterNode) -> Iterator[None]:
    """Other processes of the same user have all of them, and a name has to be looked up."""
    for node in leader.cluster.nodes:
        node.signal(signal.SIGUSR1)
    added = leader.call("RAFT", "MEMBER", "ADD", "n9", "localhost:1", "localhost:2")
    assert not isinstance(added, ReplyError), added
    yield
    follower, other = leader.cluster.others(leader)
    assert follower.stop() == 0
    assert "internal_error" not in follower.log_text()
    follower.start()
    for node in (leader, other):
        node.signal(signal.SIGUSR2)


@contextlib.contextmanager
def large_data(leader: ClusterNode) -> Iterator[None]:
    """Clients fill the disks, until somebody makes them larger."""
    nodes = leader.cluster.nodes
    with Wire(leader.client) as writer:
        replies = (writer.call("SET", f"d{n}", os.urandom(MIB)) for n in range(200))
        refusal = next(reply for reply in replies if reply != b"OK")
        assert str(refusal).startswith(("NOTAPPLIED disk full", "UNKNOWN")), refusal
    yield
    for node in nodes:
        size = f"remount,size={4 * DISK_BYTES}"
        subprocess.run(["mount", "-o", size, str(node.data_dir)], check=True)


@dataclass(frozen=True)
class Case:
    """One thing that clients use up.

    Attributes:
        use_up: Does it, for as long as it is entered.
        said: What the log of the leader must say where it refuses something.
        counted: The field of INFO stats that counts it.
        environment: Of the nodes.
        takes_writes: Whether the node takes writes meanwhile.
    """

    use_up: Callable[[ClusterNode], AbstractContextManager[None]]
    said: str = ""
    counted: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    takes_writes: bool = True


# A busy machine that lets a leader wait is none of these cases.
PATIENT = ("timing.election_timeout_ms=2000,3000",)
LITTLE_MEMORY = {"DATA_BYTES": str(DATA_BYTES)}
FEW_DESCRIPTORS = {"DESCRIPTORS": str(DESCRIPTORS)}
CASES = {
    "descriptors": Case(idle_clients, "clients_refused", "rejected_connections", FEW_DESCRIPTORS),
    "descriptors, by handshakes": Case(
        silent_handshakes, "clients_refused", "rejected_connections", FEW_DESCRIPTORS
    ),
    "memory, by requests": Case(
        unfinished_requests, "clients_evicted", "evicted_clients", LITTLE_MEMORY
    ),
    "memory, by replies": Case(unread_replies, "clients_evicted", "evicted_clients", LITTLE_MEMORY),
    # Two gigabytes are offered. A slow disk keeps more of them waiting than a fast one.
    "memory, by pipelines": Case(
        pipelined_requests, environment={"DATA_BYTES": str(2 * DATA_BYTES)}
    ),
    "threads": Case(no_more_threads, environment={"USER_ID": str(USER_ID)}),
    "disk": Case(large_data, "disk_full", takes_writes=False),
}


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RealCluster]:
    case = CASES[request.getfixturevalue("name")]
    if case.use_up in (no_more_threads, large_data):
        if sys.platform != "linux" or os.geteuid() != 0:
            pytest.skip("only root on Linux can take threads away and mount a file system")
    with contextlib.ExitStack() as stack:
        mounted: list[Path] = []
        stack.callback(lambda: [subprocess.run(["umount", str(path)]) for path in mounted])
        cluster = stack.enter_context(RealCluster(tmp_path, overrides=PATIENT))
        if case.use_up is silent_handshakes:
            encrypt(cluster, make_certificates(tmp_path / "certificates"), "tls.peers=required")
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_limits"
            node.environment = dict(case.environment)
            if case.use_up is large_data:
                mount(node.data_dir, DISK_BYTES)
                mounted.append(node.data_dir)
                if node.id != "n1":
                    # So n1 has no fit successor, and leads even with a full disk.
                    node.hide_lua()
        yield cluster


@pytest.mark.long_except("descriptors*", "*by requests", "threads")
@pytest.mark.parametrize("name", CASES)
def test_clients_cannot_exhaust_the_resources_of_a_node(name: str, cluster: RealCluster) -> None:
    case = CASES[name]
    cluster.start()
    for node in cluster.nodes:
        # While it loads the rest of the program, a busy machine may hold an election.
        cluster.wait_until(lambda: " started " in node.log_text(), "it is complete")  # noqa: B023
    if case.use_up is large_data:
        cluster.make_leader(cluster["n1"])
    leader = cluster.wait_for_leader()
    term = leader.status()["term"]
    with Wire(leader.client, timeout_s=30.0) as other:
        assert other.call("SET", "before", "1") == b"OK"
        with case.use_up(leader):
            if case.takes_writes:
                # The log goes on in new files.
                for number in range(100):
                    assert other.call("SET", f"k{number}", b"x" * 300_000) == b"OK"
            assert other.call("GET", "before") == b"1"
            if case.said:
                cluster.wait_until(lambda: case.said in leader.log_text(), "the refusal is told")
                # Now and then, and not for each client.
                assert 0 < leader.log_text().count(case.said) < 5
            if case.counted:
                counted = re.search(rb"%s:(\d+)" % case.counted.encode(), other.call("INFO"))
                assert counted is not None
                assert int(counted[1]) > 0

    def serves_again() -> bool:
        try:
            with Wire(leader.client) as client:
                return client.call("SET", "after", "1") == b"OK"
        except OSError:
            return False

    cluster.wait_until(serves_again, "there is a place again")
    assert leader.status()["term"] == term
    assert all(node.is_running for node in cluster.nodes)
    assert "MemoryError" not in leader.log_text()
