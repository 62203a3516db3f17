"""Which nodes a gateway probes, and which answers it waits for."""

import asyncio
import contextlib
import socket

import pytest

from raftkv.gateway import discovery, probe
from raftkv.gateway.handover import Handover
from raftkv.gateway.resume import leader_watch
from raftkv.gateway.resume.saved_state import SavedClient, SavedConversation
from raftkv.gateway.server import Gateway
from tests.support.gateway_nodes import FakeNodes, until

pytestmark = pytest.mark.asyncio

CLUSTER_ID = "c" * 32


@pytest.fixture(autouse=True)
def only_urgent_probes(monkeypatch):
    monkeypatch.setattr(discovery, "_IDLE_S", 600)
    monkeypatch.setattr(discovery, "_URGENT_S", 0.005)
    monkeypatch.setattr(leader_watch, "_HEARTBEAT_S", 0.005)
    monkeypatch.setattr(leader_watch, "_POLL_RETRY_S", 0.02)


@contextlib.asynccontextmanager
async def election():
    """Yield a cluster whose leader has died, and its gateway. Only n1 takes polls."""
    async with FakeNodes() as cluster:
        polled, leader, _ = cluster.nodes
        polled.takes_polls = True
        async with Gateway(cluster.addresses, resume=True) as gateway:
            await until(lambda: polled.polls and not gateway.unready_reason)
            cluster.leader, cluster.term = "", 2
            await leader.kill()
            await until(lambda: gateway.leader is None)
            yield cluster, gateway


async def until_probed(node, times):
    count = node.probe_count + times
    await until(lambda: node.probe_count >= count)


async def test_a_node_with_an_open_poll_is_left_alone_and_found_once_it_leads():
    async with election() as (cluster, gateway):
        polled, _, refusing = cluster.nodes
        count = polled.probe_count
        await until_probed(refusing, 10)
        assert polled.probe_count <= count + 1  # One may have been due.
        cluster.leader = polled.id
        polled.answer_polls(b":1\r\n")
        await until(lambda: gateway.leader == polled.address)


async def test_a_node_that_refuses_polls_is_found_once_it_leads():
    async with election() as (cluster, gateway):
        cluster.leader = "n3"
        await until(lambda: gateway.leader == cluster.nodes[2].address)


async def test_a_node_whose_poll_fails_is_probed_urgently_again():
    async with election() as (cluster, _):
        cluster.nodes[0].answer_polls(b"-CLUSTERDOWN no leader has confirmed this login\r\n")
        await until_probed(cluster.nodes[0], 10)


async def test_a_poll_from_before_the_restart_of_its_node_is_not_relied_on():
    async with election() as (cluster, gateway):
        polled = cluster.nodes[0]
        polled.lose_probes()
        gateway._discovery._nodes[polled.address].wake.set()  # As the regular probe does.
        await until_probed(polled, 10)


async def test_a_poll_that_began_without_a_leader_is_relied_on_only_after_an_answer():
    async with FakeNodes() as cluster:
        polled, _, refusing = cluster.nodes
        cluster.leader, polled.takes_polls = "", True
        async with Gateway(cluster.addresses, resume=True):
            await until(lambda: polled.polls)
            await until_probed(polled, 10)
            polled.answer_polls(b":0\r\n")
            await until(lambda: polled.polls)
            await until_probed(refusing, 3)
            count = polled.probe_count
            await until_probed(refusing, 10)
            assert polled.probe_count <= count + 1  # One may have been due.


async def test_a_node_that_ends_each_poll_at_once_is_not_polled_without_a_pause(monkeypatch):
    async with election() as (cluster, _):
        monkeypatch.setattr(leader_watch, "_POLL_RETRY_S", 600)
        cluster.nodes[0].answer_polls(b":0\r\n")
        await until_probed(cluster.nodes[2], 10)
        assert not cluster.nodes[0].polls


async def test_a_plain_gateway_probes_every_node_while_a_connection_waits():
    async with FakeNodes() as cluster:
        cluster.leader, cluster.nodes[0].takes_polls = "", True
        async with Gateway(cluster.addresses) as gateway:
            await cluster.connect(gateway.address)
            await asyncio.gather(*(until_probed(node, 10) for node in cluster.nodes))


@contextlib.asynccontextmanager
async def restarted(cluster, inherited, **options):
    """Yield a gateway that has inherited an idle client of this cluster."""
    near, far = socket.socketpair()
    saved = SavedClient(inherited, SavedConversation(b"", 0, True, [], [], None, 0.0, b""), [], 0)
    gateway = Gateway(cluster.addresses, resume=True, **options)
    with far:
        await gateway.start(lambda: Handover([], [(near, saved)]))
        try:
            yield gateway
        finally:
            await gateway.close()


@pytest.mark.parametrize(
    ("inherited", "pin", "waits"),
    [(CLUSTER_ID, None, False), (None, CLUSTER_ID, False), (None, None, True)],
    ids=["inherited", "pinned", "unknown"],
)
async def test_a_start_waits_for_a_silent_node_only_if_the_cluster_is_unknown(
    monkeypatch, inherited, pin, waits
):
    monkeypatch.setattr(discovery, "_FIRST_ANSWERS_S", 600)
    monkeypatch.setattr(discovery, "_SILENT_S", 600)
    monkeypatch.setattr(probe, "REPLY_S", 600)
    async with FakeNodes() as cluster:
        cluster.nodes[0].running.clear()
        async with restarted(cluster, inherited, cluster_id=pin) as gateway:
            if waits:
                await until_probed(cluster.nodes[1], 10)
                assert gateway.unready_reason
                cluster.nodes[0].running.set()
            await until(lambda: not gateway.unready_reason)


async def test_the_first_leader_is_confirmed_on_the_connection_that_found_it(monkeypatch):
    monkeypatch.setattr(discovery, "_URGENT_S", 600)
    async with FakeNodes() as cluster:
        async with Gateway(cluster.addresses, resume=True) as gateway:
            await until(lambda: not gateway.unready_reason)
        first = cluster.nodes[1].conversations[0]
        assert [b"RAFT", b"GATEWAY", b"INFO"] in [request[:3] for request in first]
