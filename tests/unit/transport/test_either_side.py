"""Either node of a pair can restore their link, and dials that cross leave exactly one."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

import pytest

from raftkv.transport.dialer import Backoff
from raftkv.transport.handshake import Handshake, HandshakeState, RefusalReason
from raftkv.transport.link import KIND_PING, KIND_PONG
from tests.support.free_ports import free_port
from tests.support.transport.wiring import (
    HELLO,
    TIMING,
    MeshCluster,
    Node,
    RawPeer,
    make_nodes,
    member,
)
from tests.support.waiting import until

QUICK = replace(TIMING, tick_s=0.01, dead_ticks=1000, knock_ticks=1)


@pytest.mark.parametrize("moved", [0, 1], ids=["lower id", "greater id"])
async def test_a_node_on_a_new_address_links_while_its_name_resolves_to_the_old(moved, name_server):
    ports = {"n1.invalid": free_port(), "n2.invalid": free_port()}
    members = [replace(member(name[:2], 1), peer=f"{name}:{ports[name]}") for name in ports]

    name_server.free.set()

    cluster = MeshCluster(*(Node(name[:2], port, timing=QUICK) for name, port in ports.items()))
    cluster.members = members
    async with cluster:
        await cluster.linked()
        old, stayed = cluster.nodes[moved], cluster.nodes[1 - moved]
        await old.mesh.stop()
        new = cluster.nodes[moved] = Node(old.id, free_port(), timing=QUICK)
        new.mesh.set_members(members)
        await new.mesh.start()
        await cluster.linked()
        stayed.send(new.id, 1, b"found")
        await until(lambda: new.received(stayed.id) == [(1, b"found")])
        assert (len(new.ups), len(stayed.ups)) == (1, 2)


@pytest.mark.parametrize("lead", range(-8, 9))
async def test_dials_that_cross_leave_one_link_and_log_nothing_else(lead: int) -> None:
    """One node begins `lead` passes of the event loop before the other."""
    nodes = make_nodes(2, timing=replace(TIMING, knock_ticks=0))
    cluster = MeshCluster(*nodes)
    async with cluster:
        for node in nodes:
            node.mesh._dialers.get("n1" if node.id == "n2" else "n2").pause()
        for node in nodes if lead < 0 else nodes[::-1]:
            node.mesh._dialers.resume()
            for _ in range(abs(lead)):
                await asyncio.sleep(0)
        # A link and its side link.
        await until(
            lambda: all(
                [one.is_up for one in n.mesh._connections.open] == [True] * 2 for n in nodes
            )
        )
        for node in nodes:
            assert [name for name, _ in node.observer.events] == ["peer_link_up"]
            assert node.mesh.counters()["links_refused_total"] == 0


@pytest.fixture
def no_retries(monkeypatch):
    """Timing with which only a dial at once happens within a test."""
    monkeypatch.setattr(Backoff, "next_delay_s", lambda *_, **__: 3600.0)
    return replace(TIMING, tick_s=3600.0)


@contextlib.asynccontextmanager
async def led_by(position: int, timing):
    """Yield a leader and its follower, which are linked."""
    nodes = make_nodes(2, timing=timing, hello=replace(HELLO, refusal_ms=100))
    async with MeshCluster(*nodes) as cluster:
        await cluster.linked()
        leader, follower = nodes[position], nodes[1 - position]
        follower.leader = leader.id
        yield leader, follower


@pytest.mark.parametrize("position", [0, 1], ids=["lower id", "greater id"])
async def test_a_leader_that_refuses_the_next_dial_is_reported_gone(position, no_retries):
    async with led_by(position, no_retries) as (leader, follower):
        await leader.mesh.stop()
        await until(lambda: follower.gone)
        assert follower.gone == follower.downs == [leader.id]
        assert leader.ups[0][1].refusal_ms == 100


async def test_a_leader_that_closes_the_next_dial_unanswered_is_reported_gone(no_retries):
    async with led_by(1, no_retries) as (leader, follower):
        leader.mesh.listener.stop()
        proxy = await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", leader.port)
        async with proxy:
            leader.mesh.drop(follower.id, "a test")
            await until(lambda: follower.gone)


@pytest.mark.parametrize("position", [0, 1], ids=["lower id", "greater id"])
async def test_a_living_leader_is_linked_again_at_once_but_not_in_a_loop(position, no_retries):
    async with led_by(position, no_retries) as (leader, follower):
        leader.mesh.drop(follower.id, "a test")
        await until(lambda: len(follower.ups) == len(leader.ups) == 2)
        leader.mesh.drop(follower.id, "a test")
        await until(lambda: len(follower.downs) == 2)
        await asyncio.sleep(0.05)
        assert (len(follower.ups), follower.gone) == (2, [])


@contextlib.asynccontextmanager
async def dialed_by_n2(probe_ticks: int):
    """Yield a node n2, and the raw n1 that it has dialed and linked with."""
    accepted: asyncio.Queue[RawPeer] = asyncio.Queue()
    server = await asyncio.start_server(
        lambda *streams: accepted.put_nowait(RawPeer(*streams)), "127.0.0.1", port := free_port()
    )
    node = Node("n2", free_port(), timing=replace(QUICK, probe_ticks=probe_ticks))
    local = node.mesh._credentials.local._replace(
        node_id="n1", incarnation=b"i" * 16, is_member=bool
    )
    async with MeshCluster(node, others=(member("n1", port),)):
        raw, handshake = await accepted.get(), Handshake(local, bytes(32), target=None)
        server.close()
        while handshake.state is not HandshakeState.PROVEN:
            raw.writer.write(handshake.receive(*await raw.next_frame()))
        raw.writer.write(handshake.admit())
        await until(node.linked)
        yield node, raw


@pytest.mark.parametrize("incarnation", [b"i" * 16, b"j" * 16], ids=["same process", "restarted"])
async def test_a_dial_of_the_lower_id_replaces_a_half_open_link(incarnation: bytes) -> None:
    async with dialed_by_n2(probe_ticks=2) as (node, _silent):
        new = await RawPeer.connect(node.port)
        handshake = await new.shake_hands("n1", "n2", incarnation=incarnation)
        assert handshake.state is HandshakeState.ESTABLISHED
        assert (len(node.ups), len(node.downs)) == (2, 1)


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({}, RefusalReason.WRONG_DIRECTION),
        ({"incarnation": b"j" * 16}, RefusalReason.ALREADY_LINKED),
        ({"secret": b"x" * 32}, RefusalReason.WRONG_SECRET),
    ],
)
async def test_a_dial_of_the_lower_id_leaves_a_live_link_alone(claims, reason: RefusalReason):
    async def answer_pings(raw: RawPeer) -> None:
        while frame := await raw.next_frame():
            if frame[0] == KIND_PING:
                raw.send(KIND_PONG, frame[1])

    async with dialed_by_n2(probe_ticks=1000) as (node, live):
        answering = asyncio.create_task(answer_pings(live))
        late = await RawPeer.connect(node.port)
        assert (await late.shake_hands("n1", "n2", **claims)).refusal.reason is reason
        assert not node.downs
        answering.cancel()
