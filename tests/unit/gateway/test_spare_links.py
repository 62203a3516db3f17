"""How many spare connections a gateway keeps at a node, and when it closes them."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from raftkv.gateway.resume import spare_links
from raftkv.gateway.resume.spare_links import Demand, SpareLinks
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


class Link:
    is_lost = False

    def abort(self):
        self.is_lost = True


class Follower:
    """A node, and the gateway's spares there."""

    address, may_lead_next = "n1:7001", True
    report = SimpleNamespace(endpoint=("127.0.0.1", 7001))

    def __init__(self):
        self.demand, self.credentials, self.links = Demand(3, 1000, True), object(), []
        self.spares = SpareLinks(self._open, lambda: self.credentials)
        self.spares.demand = lambda: self.demand

    async def _open(self, _address, _endpoint):
        self.links.append(Link())
        return self.links[-1]

    async def has(self, count):
        await until(lambda: sum(not link.is_lost for link in self.links) == count)


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    monkeypatch.setattr(spare_links, "_LOOK_S", 0.001)


@contextlib.asynccontextmanager
async def with_three_spares():
    node = Follower()
    task = asyncio.create_task(node.spares.keep_at(node))
    await node.has(3)
    yield node
    task.cancel()
    await node.has(0)


async def test_spares_follow_the_clients_up_to_a_limit():
    async with with_three_spares() as node:
        node.demand = Demand(1, 1000, True)
        await node.has(1)
        node.demand = Demand(5000, 5000, True)
        await node.has(spare_links.SPARES_MAX)


async def test_spares_leave_their_descriptors_to_clients_even_without_a_leader():
    async with with_three_spares() as node:
        node.demand = Demand(999, 1, False)
        await node.has(1)


@pytest.mark.parametrize("change", [{"report": None}, {"may_lead_next": False}])
async def test_spares_are_closed_at_a_node_that_is_silent_or_cannot_lead_next(change):
    async with with_three_spares() as node:
        vars(node).update(change)
        await node.has(0)


async def test_spares_are_replaced_when_they_break_or_the_certificates_change():
    async with with_three_spares() as node:
        node.links[2].abort()
        assert node.spares.take(node) is node.links[1]
        node.links[1].abort()
        await node.has(3)
        before, node.credentials = [*node.links], object()
        await until(lambda: all(link.is_lost for link in before))
        await node.has(3)


async def test_nothing_is_opened_or_closed_right_after_an_election():
    async with with_three_spares() as node:
        node.spares.leader_changed()
        node.may_lead_next, node.demand = False, Demand(9, 1000, True)
        await asyncio.sleep(0.02)
        assert [link.is_lost for link in node.links] == [False] * 3
