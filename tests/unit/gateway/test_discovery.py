"""Which nodes a gateway probes, and which answers it waits for."""

import asyncio
import contextlib

import pytest

from raftkv.gateway import discovery
from raftkv.gateway.resume import leader_watch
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
async def nodes_with_sessions():
    async with FakeNodes() as cluster:
        for node in cluster.nodes:
            node.cluster_id = CLUSTER_ID
        yield cluster


@contextlib.asynccontextmanager
async def election():
    """Yield a cluster whose leader has died, and its gateway. Only n1 takes polls."""
    async with nodes_with_sessions() as cluster:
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
        polled, _, older = cluster.nodes
        count = polled.probe_count
        await until_probed(older, 10)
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
    async with nodes_with_sessions() as cluster:
        polled, _, older = cluster.nodes
        cluster.leader, polled.takes_polls = "", True
        async with Gateway(cluster.addresses, resume=True):
            await until(lambda: polled.polls)
            await until_probed(polled, 10)
            polled.answer_polls(b":0\r\n")
            await until(lambda: polled.polls)
            await until_probed(older, 3)
            count = polled.probe_count
            await until_probed(older, 10)
            assert polled.probe_count <= count + 1  # One may have been due.


async def test_a_node_that_ends_each_poll_at_once_is_not_polled_without_a_pause(monkeypatch):
    async with election() as (cluster, _):
        monkeypatch.setattr(leader_watch, "_POLL_RETRY_S", 600)
        cluster.nodes[0].answer_polls(b":0\r\n")
        await until_probed(cluster.nodes[2], 10)
        assert not cluster.nodes[0].polls


async def test_a_plain_gateway_probes_every_node_while_a_connection_waits():
    async with nodes_with_sessions() as cluster:
        cluster.leader, cluster.nodes[0].takes_polls = "", True
        async with Gateway(cluster.addresses) as gateway:
            await cluster.connect(gateway.address)
            await asyncio.gather(*(until_probed(node, 10) for node in cluster.nodes))
