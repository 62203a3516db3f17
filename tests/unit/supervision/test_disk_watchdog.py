"""While a disk blocks the event loop, clients and peers are sent away; afterwards all is normal."""

from __future__ import annotations

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
import uvloop

from raftkv.config.schema import TimingConfig
from raftkv.storage import disk
from raftkv.supervision import disk_watchdog
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node
from tests.support.waiting import until

WAIT_S = 30.0
HASTY = TimingConfig(heartbeat_ms=5, election_timeout_ms=(20, 30))


@pytest.fixture(autouse=True)
def _quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_watchdog, "LOOK_MS", 10)


def run(scenario) -> None:
    """Run a scenario on the event loop of a listening node."""

    async def listen() -> None:
        node = Node(timing=HASTY)
        listen = replace(node.config.listen, client="127.0.0.1:0")
        node.service.config = replace(node.config, listen=listen)
        await node.listener.start()
        try:
            await scenario(node)
        finally:
            await node.listener.stop()

    uvloop.run(listen())


def events(node: Node) -> list[str]:
    return [name for name, _ in node.observer.events]


def test_clients_and_peers_are_sent_away_until_the_disk_returns(monkeypatch) -> None:
    returns = threading.Event()
    monkeypatch.setattr(disk, "sync_data", lambda _: returns.wait(WAIT_S))
    link, peer = socket.socketpair()
    peer.settimeout(WAIT_S)

    def meanwhile(client: socket.socket, address: tuple[str, int]) -> list[bytes]:
        try:
            seen = [client.recv(100), peer.recv(100)]
            with socket.create_connection(address, WAIT_S) as new:
                return [*seen, new.recv(100)]
        finally:
            returns.set()

    async def hang(node: Node) -> None:
        node.network.descriptors = lambda: [link.fileno()]
        address = node.listener.addresses[0]
        with socket.create_connection(address, WAIT_S) as client, ThreadPoolExecutor(1) as thread:
            await until(lambda: node.listener.connection_count, limit_s=WAIT_S)
            client.sendall(encode("SET", "late", "1"))
            seen = thread.submit(meanwhile, client, address)
            disk.RealFile(-1, "wal").sync()
            assert seen.result() == [b"", b"", disk_watchdog.DISK_STALLED_REPLY]
        await until(lambda: "disk_resumed" in events(node), limit_s=WAIT_S)
        await until(lambda: not node.listener.connection_count, limit_s=WAIT_S)
        assert events(node).count("disk_stalled") == 1
        assert node.client().ask("GET late") is None
        reader, writer = await asyncio.open_connection(*address)
        writer.write(encode("PING"))
        assert await asyncio.wait_for(reader.readline(), WAIT_S) == b"+PONG\r\n"
        writer.close()

    with link, peer:
        run(hang)


def test_a_long_command_or_many_slow_syncs_send_nobody_away(monkeypatch) -> None:
    looks = threading.Semaphore(0)
    look = disk_watchdog.DiskWatchdog._storage_call

    def counted_look(watchdog):
        found = look(watchdog)
        looks.release()
        return found

    monkeypatch.setattr(disk_watchdog.DiskWatchdog, "_storage_call", counted_look)
    monkeypatch.setattr(disk, "sync_data", lambda _: looks.acquire(timeout=WAIT_S))

    async def work(node: Node) -> None:
        for _ in range(10):
            assert looks.acquire(timeout=WAIT_S)
        for _ in range(10):
            disk.RealFile(-1, "wal").sync()
        assert "disk_stalled" not in events(node)

    run(work)


@pytest.mark.parametrize(
    ("leader", "count", "patience_ms"), [("n1", 3, 1200), ("n2", 3, 4000), ("n1", 1, 4000)]
)
def test_only_a_leader_that_can_be_replaced_gives_up_early(leader, count, patience_ms) -> None:
    assert Node(leader=leader, count=count).listener._disk_patience_ms() == patience_ms
