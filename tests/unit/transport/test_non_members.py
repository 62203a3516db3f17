"""Nodes that are no member here: refused, asked, or let in because they know more."""

from __future__ import annotations

import dataclasses

from raftkv.engine.ready import PeerHello
from raftkv.transport.handshake import RefusalReason
from raftkv.types import Member
from tests.support.transport.wiring import TIMING, MeshCluster, Node, make_nodes
from tests.support.waiting import until

KNOCKING = dataclasses.replace(TIMING, tick_s=0.02, knock_ticks=5)


def without(cluster: MeshCluster, node: Node) -> list[Member]:
    return [each for each in cluster.members if each.id != node.id]


async def test_a_removed_node_dials_and_is_refused_as_unknown() -> None:
    first, second = make_nodes(2, timing=KNOCKING)
    cluster = MeshCluster(first, second)
    second_members = without(cluster, first)
    async with cluster:
        second.mesh.set_members(second_members)
        await until(lambda: first.refusals)
        peer, refusal = first.refusals[0]
        assert peer == second.id
        assert refusal.reason is RefusalReason.UNKNOWN_NODE
        assert refusal.by_peer
        assert refusal.proven


def knows_more(hello: PeerHello) -> bool:
    return hello.last_index > 5


async def test_a_non_member_with_a_newer_log_links_from_either_side() -> None:
    first, second = make_nodes(2, timing=KNOCKING)
    for node in (first, second):
        node.mesh._credentials.local = node.mesh._credentials.local._replace(
            may_be_new_member=knows_more
        )
    for stranger, host in ((second, first), (first, second)):
        cluster = MeshCluster(first, second)
        await first.mesh.start()
        await second.mesh.start()
        host.mesh.set_members(without(cluster, stranger))
        stranger.mesh.set_members(cluster.members)
        await cluster.linked()
        await first.mesh.stop()
        await second.mesh.stop()


async def test_a_non_member_without_a_newer_log_is_refused() -> None:
    first, second = make_nodes(2)
    first.mesh._credentials.local = first.mesh._credentials.local._replace(
        may_be_new_member=lambda hello: hello.last_index > 9
    )
    cluster = MeshCluster(first, second)
    async with cluster:
        first.mesh.set_members(without(cluster, second))
        await until(lambda: second.refusals)
        assert second.refusals[0][1].reason is RefusalReason.UNKNOWN_NODE
