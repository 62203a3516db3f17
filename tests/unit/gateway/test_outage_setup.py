"""When the gateway takes a client's setup to another node than the leader, and how often."""

import asyncio
import time

import pytest

from raftkv.client.status import NodeStatus
from raftkv.gateway.clock import SYSTEM_CLOCK
from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.outage_setup import OutageSetup, PendingSetup
from raftkv.gateway.routing import ProbeAnswer
from tests.support.gateway_nodes import resumer_without_nodes

STATUS = NodeStatus(address="", fields={"cluster_id": "a"})
REPORTS = [ProbeAnswer(address=one, endpoint=(one, 1), asked_s=0, status=STATUS) for one in "xy"]


class Client:
    pending = PendingSetup((), b"", b"HELLO\r\n")

    def pending_setup(self, _leader):
        return self.pending


class Nodes:
    """Stands in for the linker; the nodes refuse links, or never answer."""

    def __init__(self, *, hangs=False):
        self.asked, self._hangs = [], hangs
        self.setup = OutageSetup(self, lambda: REPORTS, SYSTEM_CLOCK)
        self.setup.leader_changed(Leader(None, ("", 0), "a"))

    async def open_for_setup(self, node, _addresses):
        self.asked.append(node.address)
        if self._hangs:
            await asyncio.Event().wait()
        raise ConnectionError

    async def look(self, *ages_s, is_silent):
        now_s = time.monotonic()
        for age_s in ages_s:
            self.setup.look(now_s + age_s, is_leader_silent=is_silent)
            await asyncio.sleep(0)
        return "".join(self.asked)


@pytest.mark.parametrize(
    ("is_silent", "ages_s", "asked"),
    [
        (True, [-9], ""),
        (True, [-9, -8], "x"),
        (False, [-9, -8], ""),
        (False, [3], "x"),
        (True, range(20), "xyxy"),
    ],
)
def test_nodes_are_tried_in_turn_if_the_leader_stays_silent_or_is_late(is_silent, ages_s, asked):
    async def run():
        nodes = Nodes()
        nodes.setup.opened(Client())
        return await nodes.look(*ages_s, is_silent=is_silent)

    assert asyncio.run(run()) == asked


def test_a_client_that_was_set_up_long_ago_is_left_to_the_leader():
    async def run():
        nodes, client = Nodes(), Client()
        nodes.setup.opened(client)
        client.pending = None
        await nodes.look(3, is_silent=False)
        client.pending = Client.pending
        return await nodes.look(4, 5, is_silent=True)

    assert asyncio.run(run()) == ""


def test_links_are_limited_and_end_with_the_outage():
    async def run():
        nodes = Nodes(hangs=True)
        for _ in range(200):
            nodes.setup.opened(Client())
        asked = await nodes.look(0, 1, 2, is_silent=True)
        nodes.setup.leader_changed(Leader(None, ("", 0), "a", term=2))
        await asyncio.sleep(0)
        return len(asked), len(asyncio.all_tasks())

    assert asyncio.run(run()) == (64, 1)


@pytest.mark.parametrize(("client_cas", "is_served"), [(None, True), (frozenset([b"ca"]), False)])
def test_a_client_needs_the_certificate_that_the_last_leader_required(client_cas, is_served):
    client = ResumedClient(resumer_without_nodes())
    client._conversation.queue.ahead.add(b"HELLO 3\r\n")
    leader = Leader(None, ("", 0), "a", limits=(99, 99), client_cas=client_cas)
    assert (client.pending_setup(leader) is not None) == is_served
