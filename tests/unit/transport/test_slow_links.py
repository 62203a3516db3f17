"""What a link reports and sends while a long frame arrives."""

from __future__ import annotations

from dataclasses import replace

from raftkv.encoding.framing import encode_frame
from raftkv.transport.link import KIND_PING, REPORT_BYTES
from tests.support.free_ports import free_port
from tests.support.transport.wiring import TIMING, MeshCluster, Node, RawPeer, make_nodes, member
from tests.support.waiting import until

NO_TICKS = replace(TIMING, tick_s=60)
LONG = encode_frame(1, bytes(1000))


async def test_parts_of_a_frame_are_reported_and_their_sender_hears_pings() -> None:
    node = Node("n1", free_port(), timing=NO_TICKS)
    async with MeshCluster(node, others=(member("n2", free_port()),)):
        raw = await RawPeer.connect(node.port)
        await raw.shake_hands("n2", "n1")
        assert not node.receiving
        link = node.mesh._up["n2"]
        for start in range(0, 300, 100):
            link.data_received(LONG[start : start + 100])
            link.tick()
        assert (await raw.next_frame())[0] == KIND_PING
        assert (node.receiving, node.batches) == (["n2"] * 3, [])


async def test_whole_frames_are_reported_only_in_bulk() -> None:
    first, second = make_nodes(2, timing=NO_TICKS)
    async with MeshCluster(first, second) as cluster:
        await cluster.linked()
        for _ in range(REPORT_BYTES // len(LONG) + 1):
            first.mesh._up["n2"].data_received(LONG)
        assert first.receiving == ["n2"]


async def test_bytes_that_outlive_the_side_link_are_not_reported() -> None:
    first, second = make_nodes(2, timing=NO_TICKS)
    async with MeshCluster(first, second):
        await until(lambda: first.mesh._sides.get("n2"))
        first.mesh._sides.get("n2").close("as if the peer had been killed")
        first.mesh._up["n2"].data_received(LONG[:100])
        assert not first.receiving
        await until(lambda: first.mesh._sides.get("n2"))
        first.mesh._up["n2"].data_received(LONG[100:200])
        assert first.receiving == ["n2"]
