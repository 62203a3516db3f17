"""How a resuming gateway treats the clients that have no link."""

import asyncio
import contextlib
import math
from types import SimpleNamespace

import pytest

from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.resume.leader_watch import Leader
from tests.support.gateway_nodes import resumer_without_nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.pure, pytest.mark.asyncio]

LEADER = Leader(WatchedNode("n1:1"), ("n1", 1), "cluster")


class IdleClient:
    subscribed_node = None
    is_stalled = is_linking = was_swept = False

    def check_output(self, _elapsed_ms):
        self.was_swept = True

    def report_outage(self, _now_s, *, is_leader_silent):
        pass

    def start_link(self):
        self.is_linking = True
        return True


class OverdueClient(IdleClient):
    is_stalled = True
    stalled_since_s, excused_s = -math.inf, 0
    route, error = SimpleNamespace(failure=""), ""

    def close(self, _reason, error):
        self.error = error


@contextlib.contextmanager
def resumer_without_free_turn(client, leader):
    resumer = resumer_without_nodes()
    resumer.watch.leader = leader
    resumer.clients.add(client)
    resumer.link_turns = asyncio.Semaphore(0)
    sweep = asyncio.create_task(resumer._sweep())
    try:
        yield resumer
    finally:
        sweep.cancel()


async def test_idle_clients_do_not_queue_for_links_ahead_of_later_requests():
    client = IdleClient()
    with resumer_without_free_turn(client, LEADER) as resumer:
        await until(lambda: client.was_swept)
        assert not client.is_linking
        resumer.link_turns.release()
        await until(lambda: client.is_linking)


@pytest.mark.parametrize(
    ("leader", "cause"), [(None, "no leader elected"), (LEADER, "n1:1 leads, but")]
)
async def test_error_after_the_wait_says_whether_there_is_a_leader(leader, cause):
    client = OverdueClient()
    with resumer_without_free_turn(client, leader):
        await until(lambda: client.error)
    assert cause in client.error
