"""The sockets, sessions and limits of the resuming gateway, in front of a real node."""

import contextlib
import re
import shutil
import socket
import struct
import time

import pytest

from raftkv.client.tls import Tls
from raftkv.gateway import discovery
from raftkv.gateway.resume import conversation, leader_watch, resumer, session_pool
from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.tls import ListenerTls
from raftkv.resp import gateway_frames as frames
from raftkv.transport import output_stall
from tests.support.cluster.gateways import serving
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.tls import CLIENT, address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import Wire, encode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def config_set(node):
    """Return a function that turns durable Pub/Sub on or off until the test ends."""
    yield lambda value: node.call("CONFIG", "SET", "durable-pubsub", value)
    node.call("RAFT", "CONFIG", "RESET", "durable-pubsub")


@pytest.fixture
def served(node):
    with serving([node.client]) as (gateway, statistics), Wire(gateway.address) as wire:
        assert wire.call("PING") == b"PONG"
        yield wire, statistics


def blocked(node):
    return int(node.info("clients")["blocked_clients"])


def lose_answers(monkeypatch):
    receive = ResumedClient.frame_received

    def lose(client, kind, count, body):
        if kind == frames.ANSWER:
            client.link_lost()
        else:
            receive(client, kind, count, body)

    monkeypatch.setattr(ResumedClient, "frame_received", lose)
    monkeypatch.setattr(conversation, "LOSSES_MAX", 2)


def test_a_restart_keeps_a_blocked_client_and_closes_a_relayed_one(config_set, node, served):
    config_set("no")
    wire, statistics = served
    with Wire(wire.address) as subscriber:
        subscriber.send(b"INCR n\r\nSUBSCRIBE a\r\nSUBSC")
        assert [subscriber.read(), subscriber.read()] == [1, [b"subscribe", b"a", 1]]
        subscriber.send(b"RIBE b\r\n")
        assert subscriber.read() == [b"subscribe", b"b", 2]
        assert wire.call("PUBLISH", "a", "m") == 1
        assert subscriber.read() == [b"message", b"a", b"m"]
        wire.send(b"BRPOP jobs 0\r\n")
        wait_until(lambda: blocked(node))
        node.kill()
        assert subscriber.read_to_end() == b""
    node.start()
    node.call("LPUSH", "jobs", "a")
    assert wire.read() == [b"jobs", b"a"]
    assert (statistics().resumed_total, statistics().closed_total["relay_lost"]) == (1, 1)


@pytest.mark.parametrize(
    ("end", "last"),
    [
        (b"", b""),
        (b"QUIT\r\nINCR n\r\n", b"+OK\r\n"),
        (b"BLPOP jobs 0\r\n", b""),
        (b"*x\r\n", b"-ERR Protocol error: invalid multibulk length\r\n"),
    ],
)
def test_a_half_closed_connection_gets_its_replies(served, end, last):
    wire, _ = served
    wire.send(b"INCR n\r\n" * 2000 + end)
    wire.socket.shutdown(socket.SHUT_WR)
    assert wire.read_to_end() == b"".join(b":%d\r\n" % n for n in range(1, 2001)) + last


def test_subscribers_are_counted_as_resumed_or_closed(config_set, node, served):
    config_set("yes")
    wire, statistics = served
    wire.call("SUBSCRIBE", "a")
    node.kill()
    node.start()
    # The setting is in the last entry, which only a leader knows to be committed.
    node.call("SET", "elected", "1")
    node.call("PUBLISH", "a", "m")
    assert wire.read() == [b"message", b"a", b"m"]
    config_set("no")
    node.kill()
    node.start()
    assert wire.read_to_end() == b""
    assert (statistics().subscribers_resumed_total, statistics().subscribers_closed_total) == (1, 1)


def test_the_gateway_reports_its_sessions_once_its_subscribers_are_back(node, served, monkeypatch):
    wire, statistics = served
    wire.call("SUBSCRIBE", "a")
    order, ask, receive = [], leader_watch._ask, ResumedClient.frame_received

    def note_report(probe, action, *ids):
        order.extend([set(ids)] * (action == b"RESTORED"))
        return ask(probe, action, *ids)

    def note_restored(client, kind, count, body):
        order.extend(["restored"] * (kind == frames.RESTORED))
        receive(client, kind, count, body)

    monkeypatch.setattr(leader_watch, "_ask", note_report)
    monkeypatch.setattr(ResumedClient, "frame_received", note_restored)
    newest = max(node.call("KV", "SESSION", "LIST"))
    node.kill()
    node.start()
    wait_until(lambda: len(order) == 2)
    assert (order[0], newest in order[1], statistics().resumable) == ("restored", True, 1)


def test_a_relayed_subscriber_is_closed_once_its_silent_node_has_a_successor(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(discovery, "STRANDED_S", 3600)
    with RealCluster(tmp_path, overrides=["notifications.durable_pubsub=false"]) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        with serving([leader.client]) as (gateway, statistics), Wire(gateway.address) as wire:
            wire.call("SUBSCRIBE", "a")
            leader.pause()
            assert wire.read_to_end() == b""
            assert statistics().subscribers_closed_total == 1
            leader.kill()
    assert "after SUBSCRIBE, a failover will close the client at localhost:" in caplog.text


def test_only_a_waiting_client_that_has_asked_gets_notices(node, served):
    unasked, _ = served
    with Wire(unasked.address) as wire, Wire(unasked.address) as idle:
        for one in (unasked, wire, idle):
            one.call("HELLO", 3)
        for one in (wire, idle):
            assert one.call("CLIENT", "MAINT_NOTIFICATIONS", "ON") == b"OK"
        idle.call("CLIENT", "TRACKING", "ON")
        node.pause()
        unasked.send(b"INCR n\r\n")
        wire.send(b"BRPOP jobs 0\r\n")
        names = [wire.read()[0] for _ in range(3)]
        assert idle.read() == [b"invalidate", None]
        node.resume()
        assert (unasked.read(), idle.call("PING")) == (1, b"PONG")
        node.call("LPUSH", "jobs", "a")
        names += iter(lambda: wire.read()[0], b"jobs")
        assert names == [b"FAILING_OVER", b"FAILED_OVER"] * (len(names) // 2)


def test_a_cache_is_emptied_when_its_link_is_lost_and_when_tracking_goes_on(node, served):
    wire, _ = served
    wire.call("HELLO", 3)
    wire.call("CLIENT", "TRACKING", "ON", "BCAST")
    node.kill()
    assert wire.read() == [b"invalidate", None]
    node.start()
    # Other connections may have filled the cache meanwhile.
    assert wire.read() == [b"invalidate", None]
    node.call("SET", "k", "v")
    assert wire.read() == [b"invalidate", [b"k"]]


def test_an_idle_reader_is_resumed_with_its_target_and_one_that_is_reset_is_not(node, served):
    target, statistics = served
    request = ("CLIENT", "TRACKING", "ON", "REDIRECT", target.call("CLIENT", "ID"), "BCAST")
    target.call("SUBSCRIBE", "__redis__:invalidate")
    with Wire(target.address) as reader, Wire(target.address) as reset:
        assert [reader.call(*request), reset.call(*request)] == [b"OK", b"OK"]
        reset.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        reset.close()
        wait_until(lambda: node.call("CLIENT", "LIST").count(b" flags=tB ") == 1)
        node.call("SET", "a", "v")
        assert target.read() == [b"message", b"__redis__:invalidate", [b"a"]]
        node.kill()
        assert target.read() == [b"message", b"__redis__:invalidate", None]
        node.start()
        wait_until(lambda: statistics().resumed_total == 2)
        node.call("SET", "b", "v")
        assert {*iter(lambda: str(target.read()[2]), "[b'b']")} == {"None"}


def test_a_client_with_notices_can_finish_a_large_request_during_an_outage(node, served):
    wire, _ = served
    wire.call("HELLO", 3)
    wire.call("CLIENT", "MAINT_NOTIFICATIONS", "ON")
    node.kill()
    wire.send(encode("STRLEN", "k" * 1000) * 40_000 + b"PING\r\n")
    node.start()
    assert [*iter(wire.read, b"PONG")].count(0) == 40_000


def test_a_client_that_left_stops_waiting(node, served):
    wire, statistics = served
    wire.send(b"BRPOP jobs 0\r\n")
    wait_until(lambda: blocked(node))
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wire.close()
    wait_until(lambda: statistics().resumable == 0)
    assert blocked(node) == 0


def test_the_requests_of_a_client_that_does_not_wait_are_executed(node, served):
    with Wire(served[0].address) as wire:
        wire.send(b"SELECT 0\r\nINCR n\r\n" * 10)
    wait_until(lambda: node.call("GET", "n") == b"10")
    wait_until(lambda: served[1]().resumable == 1)


def test_short_connections_share_sessions(node, served):
    before = node.call("KV", "SESSION", "LIST")
    for count in range(1, 21):
        with Wire(served[0].address) as wire:
            assert wire.pipeline([("INCR", "n"), ("QUIT",)]) == [count, b"OK"]
    assert node.call("KV", "SESSION", "LIST") == before


def test_the_session_of_a_blocked_client_is_renewed(node, served, monkeypatch):
    wire, _ = served
    wire.send(b"BRPOP jobs 0\r\n")
    wait_until(lambda: blocked(node))
    with_time = node.call("KV", "SESSION", "OPEN", "TTL", frames.SESSION_TTL_S * 1000)
    monkeypatch.setattr(session_pool, "RENEWAL_S", 0.1)

    def remaining_ms(id_):
        return node.call("KV", "SESSION", "INFO", id_)[5]

    wait_until(lambda: remaining_ms(with_time - 1) > remaining_ms(with_time) + 50)


def test_a_batch_is_given_up_with_its_session_after_many_resends(node, served, monkeypatch):
    wire, statistics = served
    before = len(node.call("KV", "SESSION", "LIST"))
    lose_answers(monkeypatch)
    wire.send(b"INCR n\r\n")
    assert wire.read_to_end().startswith(b"-UNKNOWN")
    assert (node.call("GET", "n"), statistics().closed_total["resends"]) == (b"1", 1)
    wait_until(lambda: len(node.call("KV", "SESSION", "LIST")) == before - 1)


def test_beyond_the_pool_requests_run_but_are_not_resent(node, monkeypatch):
    monkeypatch.setattr(session_pool, "SESSIONS_MAX", 1)
    with serving([node.client]) as (gateway, statistics), Wire(gateway.address) as waiter:
        waiter.send(b"BRPOP jobs 0\r\n")
        wait_until(lambda: blocked(node))
        with Wire(gateway.address) as wire:
            assert wire.call("INCR", "n") == 1
            lose_answers(monkeypatch)
            wire.send(b"INCR n\r\n")
            assert wire.read_to_end().startswith(b"-UNKNOWN")
        assert (node.call("GET", "n"), statistics().unprotected_total) == (b"2", 2)


def test_a_very_large_answer_is_passed_on_as_the_client_reads(served, monkeypatch):
    wire, statistics = served
    monkeypatch.setattr(conversation, "ANSWER_BYTES_MAX", 1 << 20)
    value = b"x" * 500_000
    wire.call("SET", "v", value)
    wire.send(b"GET v\r\n" * 100)
    for _ in range(100):
        assert wire.read() == value
        assert statistics().buffer_bytes < 8 << 20


@pytest.mark.parametrize("count", [8, 40])
def test_a_long_answer_that_is_written_in_parts_keeps_its_order(served, count):
    wire, _ = served
    values = [b"%05d" % number * 100_000 for number in range(count)]
    wire.pipeline([("RPUSH", "long", value) for value in values])
    assert wire.pipeline([("LRANGE", "long", 0, -1), ("DEL", "long")]) == [values, 1]


def test_the_client_with_the_largest_buffer_is_closed_at_the_limit(node, monkeypatch):
    monkeypatch.setattr(resumer, "BUFFER_BYTES_MAX", 1 << 20)
    with serving([node.client]) as (gateway, statistics), Wire(gateway.address) as wire:
        assert wire.call("PING") == b"PONG"
        with Wire(wire.address) as greedy, contextlib.suppress(ConnectionError):
            greedy.send(encode("SET", "v", b"x" * (4 << 20))[:-9])
            greedy.read_to_end()
        assert (wire.call("PING"), statistics().closed_total["memory"]) == (b"PONG", 1)


def test_an_invalidation_waits_behind_a_pending_reply(served):
    wire, _ = served
    wire.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "k")])
    assert wire.call("SET", "k", 1) == b"OK"
    assert wire.read() == [b"invalidate", [b"k"]]
    assert wire.call("GET", "k") == b"1"


def test_the_replies_of_a_tracking_client_that_does_not_read_can_be_measured(node):
    node.call("SET", "v", b"x" * 900_000)
    with Wire(node.client) as slow:
        slow.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "k")])
        slow.send(b"GET v\r\n" * 40)
        assert len(slow.read()) == 900_000
        node.call("SET", "k", 1)
        assert b"cmd=get" in node.call("CLIENT", "LIST")
        assert [b"invalidate", [b"k"]] in [slow.read() for _ in range(40)]


def test_short_arguments_count_with_their_overhead(node, served):
    wire, statistics = served
    wire.send(encode("BLPOP", *range(1000), 0))
    wait_until(lambda: blocked(node))
    assert statistics().buffer_bytes > 50_000


def test_a_request_is_held_for_a_bounded_time_and_another_cluster_gets_none(node):
    with (
        serving([node.client], hold_s=1) as (gateway, statistics),
        Wire(gateway.address) as busy,
        Wire(gateway.address) as idle,
    ):
        wait_until(lambda: not gateway.unready_reason)
        backup = ("backup", "create", "saved", "--nodes", node.client)
        assert run_raftkv(*backup, directory=node.directory).returncode == 0
        assert idle.call("INCR", "n") == 1
        node.kill()
        wait_until(lambda: gateway.leader is None)
        assert str(busy.call("INCR", "n")).startswith("CLUSTERDOWN")
        shutil.rmtree(node.cluster.directory / "data" / node.id)
        restore = ("restore", "saved", "--config", str(node.config))
        assert run_raftkv(*restore, directory=node.directory).returncode == 0
        node.start()
        assert idle.read_to_end() == b""
        assert statistics().closed_total["cluster_changed"] == 1
        with Wire(gateway.address) as wire:
            assert wire.call("INCR", "n") == 1


def test_clients_are_refused_until_the_gateway_has_its_permission(node, tmp_path_factory):
    rules = "on >secret +raft|status +raft|members +raft|routing"
    node.call("ACL", "SETUSER", "gateway", *rules.split())
    path = str(tmp_path_factory.mktemp("g") / "s")
    with serving([node.client], path, login=(b"gateway", b"secret")) as (gateway, _):
        with Wire(path) as wire:
            assert b"+raft|gateway, or it must run with --no-resume" in wire.read_to_end()
        node.call("ACL", "SETUSER", "gateway", "+raft|gateway")
        wait_until(lambda: not gateway.unready_reason)
        with Wire(path) as wire:
            assert wire.call("INCR", "n") == 1
        node.call("ACL", "SETUSER", "gateway", "resetpass")
        node.call("ACL", "SETUSER", "default", "-raft|gateway")
        with Wire(path) as wire:
            assert b"WRONGPASS" in wire.read_to_end()
        wait_until(lambda: "WRONGPASS" in gateway.unready_reason)
        node.call("ACL", "SETUSER", "default", "+@all")


def test_required_certificates_are_verified_and_name_no_user(tmp_path):
    files, others = make_certificates(tmp_path / "tls"), make_certificates(tmp_path / "other")
    tls = Tls(f"{files}/ca.pem", f"{files}/{CLIENT}.pem", f"{files}/{CLIENT}-key.pem")

    def gateway_for(ca):
        listener = ListenerTls(f"{files}/node1.pem", f"{files}/node1-key.pem", ca)
        return serving([address_of(node)], tls=tls, listen_tls=lambda: listener.context)

    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        encrypt(cluster, files, "tls.client_certificates=required")
        cluster.start()
        node = cluster.wait_for_leader()
        node.call("ACL", "SETUSER", CLIENT, "on", "~*", "+@all")
        stranger = client_context(files)
        stranger.load_cert_chain(others / f"{CLIENT}.pem", others / f"{CLIENT}-key.pem")
        for ca in (None, f"{others}/ca.pem"):
            with gateway_for(ca) as (gateway, _), Wire(gateway.address, stranger) as wire:
                assert "--listen-ca" in str(wire.read())
        with gateway_for(f"{files}/ca.pem") as (gateway, _):
            with Wire(gateway.address, client_context(files, name=CLIENT)) as wire:
                replies = wire.pipeline([("ACL", "WHOAMI"), ("RESET",), ("ACL", "WHOAMI")])
                assert replies == [b"default", b"RESET", b"default"]
            with pytest.raises(OSError), Wire(gateway.address, stranger) as wire:
                wire.call("PING")


def test_a_half_closed_client_gets_all_replies_of_what_was_read_ahead(node, served):
    value = b"v" * 100_000
    for address in (node.client, served[0].address):
        with Wire(address) as wire:
            wire.send(encode("ECHO", value) * 500)
            wire.socket.shutdown(socket.SHUT_WR)
            assert all(wire.read() == value for _ in range(500))
            assert wire.read_to_end() == b""


def send_until_closed(wire, request):
    with contextlib.suppress(ConnectionError):
        while True:
            wire.send(request)


def test_a_client_that_is_stuck_at_the_limit_is_closed(node, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.gateway.resume.read_pacer.DEADLOCKED_MS", 750)
    monkeypatch.setattr("raftkv.gateway.resume.dismissal.TICKS_MAX", 2)
    with serving([node.client], read_ahead_bytes_max=4 << 20) as (gateway, statistics):
        with Wire(gateway.address) as wire:
            send_until_closed(wire, encode("ECHO", bytes(100_000)))
        assert statistics().closed_total["stuck"] == 1
    assert "has reached --read-ahead (4194304 bytes)" in caplog.text


def test_a_client_that_got_only_errors_is_not_read_ahead(served, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.gateway.resume.read_pacer.DEADLOCKED_MS", 750)
    monkeypatch.setattr("raftkv.gateway.resume.dismissal.TICKS_MAX", 2)
    with Wire(served[0].address) as wire:
        send_until_closed(wire, encode("x" * 128, "y" * 128) * 100)
    assert "has not logged in" in caplog.text


@pytest.mark.parametrize("resume", [False, True], ids=["plain", "relayed"])
def test_a_client_that_waits_to_send_learns_that_its_node_is_gone(node, monkeypatch, resume):
    monkeypatch.setattr(output_stall, "STALLED_MS", 0)
    request = encode("ECHO", bytes(100_000))
    with serving([node.client], resume=resume) as (gateway, _), Wire(gateway.address) as wire:
        assert wire.call("CLIENT", "REPLY", "ON") == b"OK"
        wire.send(request * 600)
        node.kill()
        send_until_closed(wire, request)


def test_the_clients_sockets_follow_the_leaders_tcp_keepalive(node):
    option = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE

    def idle_seconds():
        opened = [one._socket.transport.get_extra_info("socket") for one in [*clients]]
        return [
            one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            and one.getsockopt(socket.IPPROTO_TCP, option)
            for one in opened
        ]

    with serving([node.client]) as (gateway, statistics), Wire(gateway.address) as wire:
        clients = gateway._resumer.clients
        assert wire.call("CONFIG", "SET", "tcp-keepalive", 20) == b"OK"
        wait_until(lambda: idle_seconds() == [20])
        with Wire(gateway.address) as later:
            assert (later.call("PING"), idle_seconds()) == (b"PONG", [20, 20])
            for seconds in (0, 300):
                node.call("CONFIG", "SET", "tcp-keepalive", seconds)
                wait_until(lambda expected=[seconds] * 2: idle_seconds() == expected)
        assert statistics().resumed_total == 0


def test_a_full_gateway_is_not_ready(node):
    with serving([node.client], clients_max=1) as (gateway, _):
        with Wire(gateway.address):
            wait_until(lambda: "max number of clients (1)" in gateway.unready_reason)
        wait_until(lambda: not gateway.unready_reason)


def test_a_killed_leader_is_replaced_without_a_timeout_a_probe_or_a_handshake(
    tmp_path, monkeypatch
):
    """With passwords and TLS everywhere. Nodes are probed only when a poll has been answered."""
    timeout_ms, login = 2000, (b"gateway", b"GATEWAY_PASSWORD")

    async def refuse(*_):
        raise ConnectionError("no handshakes")

    overrides = (f"timing.election_timeout_ms=[{timeout_ms}, 2200]",)
    with (
        ProductionCluster(tmp_path, overrides=overrides) as cluster,
        contextlib.ExitStack() as stack,
    ):
        cluster.start()
        leader, tls = cluster.wait_until_settled(), Tls(str(cluster.app.cacert))
        gateway, _ = stack.enter_context(serving(cluster.addresses, login=login, tls=tls))
        wires = [stack.enter_context(Wire(gateway.address)) for _ in range(5)]
        for wire in wires:
            assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
        linker = gateway._resumer.linker
        wait_until(lambda: all(one.all for one in linker.trunks._nodes.values()))
        monkeypatch.setattr(discovery, "_IDLE_S", 3600)
        monkeypatch.setattr(discovery.Discovery, "_hurry", lambda *_: None)
        since_s = time.monotonic()
        wait_until(lambda: all(one.asked_s > since_s for one in gateway._discovery._reports()))
        monkeypatch.setattr(linker, "_connect", refuse)
        leader.kill()
        assert [wire.call("INCR", "n") for wire in wires] == [1, 2, 3, 4, 5]
        log = cluster.wait_for_leader().log_text()
        assert int(re.findall(r"role=candidate .*silent_ms=(\d+)", log)[-1]) < timeout_ms
