"""A node that has just started awaits a link to each member, for a bounded time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.transport.first_links import FirstLinks
from tests.support.free_ports import free_port
from tests.support.transport.wiring import TIMING, MeshCluster, make_nodes, member
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("address", "wait_s"),
    [("192.0.2.1:1", 2), ("[2001:db8::1]:1", 2), ("localhost:1", 2), ("n2.invalid:1", 40)],
)
def test_the_wait_is_longer_for_a_name_than_for_an_address(address: str, wait_s: int) -> None:
    links = FirstLinks([replace(member("n2", 1), peer=address)])
    links.advance(wait_s - 1, {"n2"})
    assert list(links.left_s) == ["n2"]
    links.advance(1, {"n2"})
    assert not links.left_s


async def test_only_members_of_the_start_that_were_never_linked_are_awaited() -> None:
    first, second = make_nodes(2, timing=replace(TIMING, tick_s=60))
    async with MeshCluster(first, second, others=(member("n3", free_port()),)) as cluster:
        assert first.mesh.awaited == ("n2", "n3")
        await cluster.linked()
        await second.mesh.stop()
        await until(lambda: first.downs)
        first.mesh.set_members([*cluster.members, member("n4", free_port())])
        assert first.mesh.awaited == ("n3",)
        first.mesh._tick()
        assert first.mesh.awaited == ()
