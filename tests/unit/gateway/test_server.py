"""The gateway in front of fake nodes, on both event loops."""

import asyncio
import functools
import socket
import ssl
import time

import pytest
import uvloop

from raftkv.client.protocol import Login
from raftkv.gateway import discovery, probe, routing
from raftkv.gateway.handover import Handover
from raftkv.gateway.resume.saved_state import SavedBatch, SavedClient, SavedConversation
from raftkv.gateway.server import Gateway
from raftkv.resp import gateway_frames as frames
from tests.support.cluster.wire import encode
from tests.support.gateway_nodes import FakeNodes, until


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def runner(request, monkeypatch):
    monkeypatch.setattr(discovery, "_IDLE_S", 0.01)
    monkeypatch.setattr(discovery, "_URGENT_S", 0.005)
    monkeypatch.setattr(routing, "ELECTION_S", 600)
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner


@pytest.fixture
def cluster(runner):
    cluster = runner.run(FakeNodes().__aenter__())
    yield cluster
    runner.run(cluster.__aexit__())


def on_the_loop(test):
    @functools.wraps(test)
    def run(**fixtures):
        fixtures["runner"].run(test(**fixtures))

    return run


async def who(cluster, gateway):
    return await (await cluster.connect(gateway.address)).call(b"WHO")


@on_the_loop
async def test_one_follower_is_enough_to_find_the_leader_and_its_successor(runner, cluster):
    async with Gateway(cluster.addresses[:1]) as gateway:
        assert await who(cluster, gateway) == b"n2"
        await cluster.nodes[0].kill()
        cluster.leader = "n3"
        assert await who(cluster, gateway) == b"n3"


@on_the_loop
async def test_a_connection_closes_with_its_node_and_no_request_is_repeated(runner, cluster):
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        client.send(encode(b"HANG"))
        await until(lambda: cluster.nodes[1].requests)
        cluster.leader = "n3"
        await cluster.nodes[1].kill()
        with pytest.raises(ConnectionError):
            await client.read()
        assert await who(cluster, gateway) == b"n3"
    assert [node.requests for node in cluster.nodes] == [[], [[b"HANG"]], [[b"WHO"]]]


@on_the_loop
async def test_a_connection_stays_with_its_node_when_another_one_leads(runner, cluster):
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        assert await client.call(b"WHO") == b"n2"
        cluster.leader = "n1"
        assert await who(cluster, gateway) == b"n1"
        assert await client.call(b"WHO") == b"n2"


@pytest.mark.parametrize("fault", ["killed", "paused"])
@on_the_loop
async def test_a_new_connection_is_held_through_an_election(runner, cluster, fault):
    async with Gateway(cluster.addresses) as gateway:
        await until(lambda: gateway.leader)
        if fault == "killed":
            await cluster.nodes[1].kill()
        else:
            cluster.nodes[1].running.clear()
        client = await cluster.connect(gateway.address)
        client.send(encode(b"WHO"))
        client.send(encode(b"ECHO", b"\xff\r\n" * 100_000))
        await asyncio.sleep(0.02)
        cluster.leader = "n1"
        assert await client.read() == b"n1"
        assert await client.read() == b"\xff\r\n" * 100_000


@on_the_loop
async def test_a_follower_serves_if_the_leader_stays_out_of_reach(runner, cluster, monkeypatch):
    await cluster.nodes[1].kill()
    cluster.nodes[0].is_cut_off = True
    monkeypatch.setattr(routing, "ELECTION_S", 0)
    async with Gateway(cluster.addresses[1:]) as gateway:
        assert await who(cluster, gateway) == b"n3"


@pytest.mark.parametrize("fault", ["cut off", "paused"])
@on_the_loop
async def test_clients_of_a_stranded_node_are_disconnected(runner, cluster, fault, monkeypatch):
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        assert await client.call(b"WHO") == b"n2"
        monkeypatch.setattr(discovery, "STRANDED_S", 0.01)
        monkeypatch.setattr(discovery, "_SILENT_S", 0.03)
        cluster.leader = "n1"
        if fault == "paused":
            cluster.nodes[1].running.clear()
        else:
            cluster.nodes[1].is_cut_off = True
        with pytest.raises(ConnectionError):
            await client.read()


@on_the_loop
async def test_a_slow_node_is_used_once_it_answers(runner, cluster, monkeypatch, caplog):
    monkeypatch.setattr(discovery, "_SILENT_S", 0)
    async with Gateway(cluster.addresses[1:2]) as gateway:
        await until(lambda: "no answer in time" in caplog.text)
        assert await who(cluster, gateway) == b"n2"


@on_the_loop
async def test_a_node_that_cannot_check_logins_is_tried_last(runner, cluster, monkeypatch, caplog):
    monkeypatch.setattr(routing, "ELECTION_S", 0)
    cluster.password, cluster.nodes[0].is_cut_off = b"secret", True
    async with Gateway(cluster.addresses[::2], login=Login(b"default", b"outdated")) as gateway:
        await until(lambda: "WRONGPASS" in caplog.text and "CLUSTERDOWN logins" in caplog.text)
        client = await cluster.connect(gateway.address)
        assert await client.call(b"AUTH", b"secret") == b"OK"


@on_the_loop
async def test_connections_stay_while_there_is_no_better_node(runner, cluster, monkeypatch):
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        assert await client.call(b"WHO") == b"n2"
        for node in cluster.nodes:
            node.is_cut_off = True
        await until(lambda: gateway.leader is None)
        monkeypatch.setattr(discovery, "STRANDED_S", 0)
        await asyncio.sleep(0.04)
        assert await client.call(b"WHO") == b"n2"


@on_the_loop
async def test_without_any_node_the_client_is_told_why(runner, cluster, caplog):
    await cluster.nodes[0].kill()
    async with Gateway(cluster.addresses[:1], hold_s=0.02) as gateway:
        await until(lambda: "cannot reach" in caplog.text)
        error = str(await (await cluster.connect(gateway.address)).read())
    assert error.startswith("CLUSTERDOWN the gateway found no node")
    assert f"{cluster.addresses[0]}: Connection refused" in error


@on_the_loop
async def test_a_client_that_gives_up_waiting_leaves_nothing_behind(runner, cluster):
    def waiting():
        return sum("_place" in repr(task) for task in asyncio.all_tasks())

    cluster.leader = ""
    async with Gateway(cluster.addresses, hold_s=600) as gateway:
        client = await cluster.connect(gateway.address)
        await until(waiting)
        client.writer.close()
        await until(lambda: not waiting())


@on_the_loop
async def test_the_login_of_the_gateway_lets_no_client_in(runner, cluster):
    cluster.password = b"secret"
    async with Gateway(cluster.addresses[:1], login=Login(b"default", b"secret")) as gateway:
        client = await cluster.connect(gateway.address)
        assert str(await client.call(b"WHO")).startswith("NOAUTH")
        assert await client.call(b"AUTH", b"secret") == b"OK"
        assert await client.call(b"WHO") == b"n2"


@on_the_loop
async def test_a_wrong_login_is_reported_once_and_clients_are_still_served(runner, cluster, caplog):
    cluster.password = b"secret"
    async with Gateway(cluster.addresses[:1], login=Login(b"default", b"outdated")) as gateway:
        for _ in range(3):
            client = await cluster.connect(gateway.address)
            assert await client.call(b"AUTH", b"secret") == b"OK"
    assert caplog.text.count("WRONGPASS") == cluster.nodes[0].logins.count(b"outdated") == 1
    assert "outdated" not in caplog.text


@on_the_loop
async def test_a_node_that_refused_the_login_while_new_is_found_once_it_leads(
    runner, cluster, monkeypatch
):
    monkeypatch.setattr(probe, "LOGIN_RETRY_S", 3600)
    new = cluster.nodes[0]
    cluster.password, new.is_new = b"secret", True
    async with Gateway(cluster.addresses, login=Login(b"default", b"secret")) as gateway:
        await until(lambda: new.logins and gateway.leader)
        new.is_new, cluster.leader, cluster.term = False, new.id, 2
        await until(lambda: gateway.leader == new.address)


@on_the_loop
async def test_the_gateway_warns_if_the_nodes_redirect(runner, cluster, caplog):
    cluster.routing = "redirect"
    async with Gateway(cluster.addresses) as gateway:
        assert await who(cluster, gateway) == b"n2"
    assert f"{cluster.addresses[1]} redirects instead of proxying" in caplog.text


@pytest.mark.parametrize(("password", "warns"), [(b"", True), (b"secret", False)])
@on_the_loop
async def test_exposing_an_open_cluster_logs_a_warning(runner, cluster, caplog, password, warns):
    cluster.password = password
    found = discovery.Discovery(cluster.addresses, None, None, is_exposed=True)
    found.start()
    await found.next_node()
    await found.close()
    assert ("requires no password" in caplog.text) == warns


@on_the_loop
async def test_replies_arrive_after_the_client_has_stopped_sending(runner, cluster):
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        client.send(encode(b"WHO"))
        client.writer.write_eof()
        assert await client.read() == b"n2"
        with pytest.raises(ConnectionError):
            await client.read()


@on_the_loop
async def test_a_client_that_does_not_read_is_not_read_either(runner, cluster):
    value = b"x" * 2**20
    async with Gateway(cluster.addresses) as gateway:
        client = await cluster.connect(gateway.address)
        assert await client.call(b"WHO") == b"n2"
        for count in range(1, 200):  # noqa: B007
            client.send(encode(b"ECHO", value))
            try:
                await asyncio.wait_for(client.writer.drain(), 0.05)
            except TimeoutError:
                break
        assert count < 100, "the gateway buffers without bound"
        for _ in range(count):
            assert await client.read() == value


@on_the_loop
async def test_connections_beyond_the_limit_are_refused(runner, cluster):
    async with Gateway(cluster.addresses, clients_max=1) as gateway:
        assert await who(cluster, gateway) == b"n2"
        client = await cluster.connect(gateway.address)
        assert str(await client.read()) == "ERR max number of clients reached"


@on_the_loop
async def test_a_unix_socket_replaces_a_dead_one_but_not_a_live_one(runner, cluster, tmp_path):
    path = str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(path)
    async with Gateway(cluster.addresses, path) as gateway:
        with pytest.raises(OSError, match="already in use"):
            await Gateway(cluster.addresses, path).start()
        assert gateway.url == f"unix://{path}"
        assert await who(cluster, gateway) == b"n2"
    assert not (tmp_path / "s").exists()


@pytest.mark.parametrize("listen", ["6379", ":0", "redis://127.0.0.1:1", "h:65536", "127.0.0.1:1"])
def test_an_invalid_listen_address_is_named(listen):
    with pytest.raises(ValueError, match=listen):
        Gateway("127.0.0.1:1", listen)


@on_the_loop
async def test_two_clusters_are_told_apart_without_a_login(runner, cluster, caplog):
    cluster.password = b"secret"
    for node, letter in zip(cluster.nodes, "aab", strict=True):
        node.cluster_id = letter * 32
    async with Gateway(cluster.addresses, hold_s=0.05) as gateway:
        await until(lambda: "belong to 2 clusters" in caplog.text)
        assert "belong to 2 clusters" in str(await who(cluster, gateway))


@on_the_loop
async def test_both_sockets_probe_a_silent_machine_as_early_as_a_node_does(runner, cluster):
    idle = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE
    async with Gateway(cluster.addresses) as gateway:
        await who(cluster, gateway)
        (client,) = gateway._clients
        for transport in (client.transport, client._other):
            opened = transport.get_extra_info("socket")
            assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert opened.getsockopt(socket.IPPROTO_TCP, idle) == 300
            assert opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 3


@pytest.mark.parametrize(
    "info",
    [b"-ERR unknown subcommand 'GATEWAY'", b"-ERR syntax error", b"*6" + b"\r\n:7" * 6],
    ids=["0.3.0", "0.4.0", "0.6.0"],
)
@on_the_loop
async def test_clients_are_refused_until_the_leader_runs_0_7_0(runner, cluster, info):
    cluster.nodes[1].info = info + b"\r\n"
    async with Gateway(cluster.addresses, resume=True) as gateway:
        assert "upgrade every node to 0.7.0" in str(await who(cluster, gateway))
        assert "upgrade every node to 0.7.0" in gateway.unready_reason
        cluster.leader = "n3"
        await until(lambda: not gateway.unready_reason)
    assert not cluster.nodes[1].requests


@on_the_loop
async def test_a_cluster_that_has_yet_to_raise_its_version_is_waited_for(runner, cluster):
    leader = cluster.nodes[1]
    leader.level, leader.info = 2, b"-NOTAPPLIED not yet\r\n"
    async with Gateway(cluster.addresses, resume=True) as gateway:
        (await cluster.connect(gateway.address)).send(encode("INCR", "n"))
        await until(lambda: "not yet" in gateway.unready_reason and gateway.statistics().waiting)
        leader.level, leader.info = 8, None
        await until(lambda: not gateway.statistics().waiting)
        assert gateway.statistics().resumable == 1


def inherited(cluster_id, addresses=()):
    """Return a handover with a client whose BLPOP is in doubt in session 17, and that client."""
    near, far = socket.socketpair()
    batch = SavedBatch(17, 0.0, 1, 1)
    conversation = SavedConversation(b"", 0, True, [[b"BLPOP", b"q", b"0"]], [], batch, 0.0, b"")
    far.setblocking(False)
    return Handover([*addresses], [(near, SavedClient(cluster_id, conversation, [], 0))]), far


@pytest.mark.parametrize("change", ["cluster", "address", "--no-resume", "TLS"])
@on_the_loop
async def test_a_restart_closes_the_clients_that_are_out_of_place(runner, cluster, change):
    cluster.revision = time.time_ns() // 1000  # As after a restore.
    handover, far = inherited(
        ("d" if change == "cluster" else "c") * 32, ["0.0.0.0:1"] * (change == "address")
    )
    tls = (lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) if change == "TLS" else None
    gateway = Gateway(cluster.addresses, resume=change != "--no-resume", listen_tls=tls)
    with far:
        await gateway.start(lambda: handover)
        receive = asyncio.get_running_loop().sock_recv
        assert (await receive(far, 1000)).startswith(b"-UNKNOWN")
        assert await receive(far, 1) == b""
        await until(lambda: not gateway.unready_reason)
        await gateway.close()
    # In the same cluster, a gateway that resumes still settles the session of the pop.
    is_settled = any(b"17" in one for one in cluster.nodes[1].session_requests)
    assert is_settled == (change in ("address", "TLS"))


@on_the_loop
async def test_a_request_is_dropped_if_its_client_closes_during_a_restart(runner, cluster):
    near, far = socket.socketpair()
    idle = SavedConversation(b"", 0, True, [], [], None, 0.0, b"")
    gateway = Gateway(cluster.addresses, resume=True)
    with far:
        far.sendall(encode("INCR", "n"))
    await gateway.start(lambda: Handover([], [(near, SavedClient("c" * 32, idle, [], 0))]))
    await until(lambda: not gateway.unready_reason)
    statistics = gateway.statistics()
    await gateway.close()
    assert (statistics.resumable, statistics.resumed_total) == (0, 0)


@pytest.mark.parametrize("reply", [b"", b"*2\r\n$1\r\nq\r\n$1\r\na\r\n"], ids=["none", "job"])
@on_the_loop
async def test_a_wait_that_a_restart_ends_is_answered_or_handed_over(runner, cluster, reply):
    async with Gateway(cluster.addresses, resume=True) as gateway:
        wire = await cluster.connect(gateway.address)
        await until(lambda: gateway.statistics().sessions and gateway.statistics().resumable)
        (client,) = gateway._resumer.clients
        await until(lambda: client._link)
        wire.send(encode("BLPOP", "q", 0))
        await until(lambda: client._conversation.batch)
        client.leave()
        client.frame_received(frames.CLOSE, 1, reply)
        connection, saved = client.hand_over()
        with connection:
            state = saved.conversation
            assert (bool(state.batch), bool(state.requests)) == (not reply, not reply)
            if reply:
                assert await wire.read() == [b"q", b"a"]
