"""The order in which a resuming gateway links its clients."""

import asyncio

import pytest

from raftkv.gateway.discovery import Discovery, WatchedNode
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.statistics import Counters
from tests.support.waiting import until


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


@pytest.mark.pure
@pytest.mark.asyncio
async def test_idle_clients_do_not_queue_for_links_ahead_of_later_requests():
    discovery, client = Discovery([], None, None, is_exposed=False), IdleClient()
    resumer = Resumer(
        discovery, Linker(None, None), Counters(),
        listen_tls=None, hold_s=30, clients_max=10, read_ahead_bytes_max=1000,
    )  # fmt: skip
    resumer.watch.leader = Leader(WatchedNode("n1:1"), ("n1", 1), "cluster")
    resumer.clients.add(client)
    resumer.link_turns = asyncio.Semaphore(0)
    sweep = asyncio.create_task(resumer._sweep())
    try:
        await until(lambda: client.was_swept)
        assert not client.is_linking
        resumer.link_turns.release()
        await until(lambda: client.is_linking)
    finally:
        sweep.cancel()
