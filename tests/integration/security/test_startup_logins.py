"""Applications that start together with a new cluster find every command there."""

import asyncio
from contextlib import ExitStack

import aiohttp
import pytest

from raftkv.client.protocol import encode_request
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

SETTINGS = ("timing.leader_wait_ms=4998", "timing.request_timeout_ms=4999")
ASKED = {
    b"SELECT 1": b"OK",
    b"XADD events 1-1 kind login": b"1-1",
    b"PFADD visitors ada": 1,
    b"EVAL return(redis.call('XADD','scripted','1-1','a','b')) 0": b"1-1",
}


def test_commands_that_wait_for_the_first_leader_are_not_refused_as_too_new(tmp_path):
    with RealCluster(tmp_path, overrides=SETTINGS) as cluster, ExitStack() as stack:
        first, second, last = cluster.nodes
        # A cluster is founded by all of its members.
        last.start()
        last.pause()
        first.start()
        second.start()
        wires = {line: stack.enter_context(Wire(first.client)) for line in ASKED}
        for line, wire in wires.items():
            wire.call("RAFT", "ROUTING", "PROXY")
            wire.send(encode_request(line.split()))
        last.resume()
        assert {line: wire.read() for line, wire in wires.items()} == ASKED


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_a_restart_is_not_logged_as_an_upgrade(tmp_path, has_snapshot):
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        told = []
        for _ in range(2):
            cluster.start()
            assert node.call("PFADD", "visitors", "ada") in (0, 1)
            if has_snapshot:
                node.call("RAFT", "SNAPSHOT")
            node.stop()
            told.append("formats_raised" in node.log_since_start())
        assert told == [True, False]


# A node whose admin port is made only once another node has asked it something for a page.
LATE_NODE = """
import asyncio, runpy
from raftkv.node.peers import PEER_OBSERVE, AdminPort, PeerRouter
from raftkv.admin import peer_reports

peer_reports.PATIENCE_S = 3600
asked, frames, make_admin = asyncio.Event(), PeerRouter._on_frames, AdminPort.build_server

def watched(self, node, some):
    frames(self, node, some)
    if any(kind == PEER_OBSERVE for kind, _ in some):
        asked.set()

async def late(self):
    if self._replica.node_id == "n2":
        await asked.wait()
    return await make_admin(self)

PeerRouter._on_frames, AdminPort.build_server = watched, late
runpy.run_module("raftkv", run_name="__main__")
"""


@pytest.mark.asyncio
async def test_a_report_requested_during_startup_reaches_the_page(tmp_path):
    (tmp_path / "late_node.py").write_text(LATE_NODE)
    with RealCluster(tmp_path, size=2) as cluster:
        for node in cluster.nodes:
            node.module = "late_node"
        cluster.start()
        async with (
            asyncio.timeout(20),
            aiohttp.ClientSession() as session,
            session.ws_connect(f"http://{cluster['n1'].admin}/api/live") as page,
        ):
            # Only a node itself knows the address of its admin port.
            while cluster["n2"].admin not in await page.receive_str():
                pass
