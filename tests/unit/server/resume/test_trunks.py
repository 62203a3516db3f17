"""A gateway's trunk on a simulated node: who may open streams, and what ends only one."""

import re
from itertools import pairwise

import pytest

from raftkv.config.schema import Limits
from raftkv.resp import gateway_frames, trunk_frames
from raftkv.resp.gateway_frames import encode_batch, encode_frame
from raftkv.server.net.trunks import StreamConnection
from raftkv.transport import trunk as trunk_module
from tests.support.cluster.wire import encode
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster
from tests.support.server.trunks import GatewayTrunk

LOGIN = "gateway secret"


@pytest.fixture
def cluster():
    return ServedCluster()


def operate(cluster, request):
    operator = cluster.client("leader")
    (reply,) = cluster.ask(operator, request)
    operator.connection.connection_lost(None)
    return reply


@pytest.fixture
def trunk(cluster):
    return GatewayTrunk(cluster)


@pytest.fixture
def logged_in(cluster):
    assert operate(cluster, "ACL SETUSER gateway on >secret +raft +ping +acl") == b"OK"
    return GatewayTrunk(cluster, LOGIN)


def streams_of(trunk, count):
    flows = [trunk.multiplexer.open() for _ in range(count)]
    trunk.run()
    return flows


def listed(cluster):
    lines = operate(cluster, "CLIENT LIST").decode().splitlines()[:-1]
    return [dict(re.findall(r"(\S+?)=(\S*)", line)) for line in lines]


def test_each_stream_is_a_client_with_its_own_settings_and_address(cluster, trunk):
    first, second = streams_of(trunk, 2)
    assert trunk.ask(first, "SELECT 3", "SET k 1", "GET k") == [b"OK", b"OK", b"1"]
    assert trunk.ask(second, "GET k") == [None]
    rows = listed(cluster)
    assert [(row["db"], row.get("trunk")) for row in rows] == [("0", "1"), ("3", None), ("0", None)]
    assert len({row["addr"] for row in rows}) == 3
    assert len(trunk.service.clients) == 2


def test_clients_without_a_port_get_different_ones_also_through_different_trunks(cluster, trunk):
    for one in (trunk, trunk, GatewayTrunk(cluster)):
        assert one.connect(address=("", "0"))[1] == [b"OK"]
    addresses = [row["addr"] for row in listed(cluster) if "gateway" in row]
    assert len(set(addresses)) == 3


def test_a_stream_has_the_login_of_the_gateway_only_until_it_gets_its_client(cluster, logged_in):
    assert logged_in.ask(logged_in.multiplexer.open(), "ACL WHOAMI") == [b"gateway"]
    logged_in.connect()
    assert [row["user"] for row in listed(cluster) if "gateway" in row] == ["default"]


@pytest.mark.parametrize(
    "change",
    ["SETUSER gateway resetpass >other", "SETUSER gateway off", "DELUSER gateway"],
)
def test_a_trunk_admits_no_client_once_its_login_is_revoked(cluster, logged_in, change):
    assert logged_in.connect()[1] == [b"OK"]
    operate(cluster, f"ACL {change}")
    assert (logged_in.connect()[1], logged_in.multiplexer.is_retired) == ([], True)


def test_a_trunk_is_refused_streams_if_its_password_was_revoked_before_it_began(cluster):
    operate(cluster, "ACL SETUSER gateway on >secret +raft")
    client = cluster.client("leader")
    client.send(f"AUTH {LOGIN}")
    cluster.sim.run_until(lambda: client.transport.written)
    client.replies()
    operate(cluster, "ACL SETUSER gateway <secret >other")
    cluster.client = lambda _via: client
    assert GatewayTrunk(cluster).connect()[1] == []


def test_a_trunk_without_a_login_admits_no_client_once_default_has_a_password(cluster, trunk):
    operate(cluster, "ACL SETUSER default >secret")
    assert trunk.connect()[1] == []


def test_a_second_password_leaves_a_trunk_in_use(cluster, logged_in):
    operate(cluster, "ACL SETUSER gateway >next")
    assert logged_in.connect()[1] == [b"OK"]


def test_losing_the_permission_closes_the_links_and_refuses_new_ones(cluster, logged_in):
    flow, _ = logged_in.connect()
    operate(cluster, "ACL SETUSER gateway -raft|gateway")
    assert logged_in.connect()[1][0].startswith("NOPERM")
    assert flow.is_peer_gone


def test_a_retired_trunk_serves_its_streams_and_closes_after_the_last(cluster, logged_in):
    (flow,) = streams_of(logged_in, 1)
    operate(cluster, "ACL SETUSER gateway resetpass")
    logged_in.connect()
    assert logged_in.events("trunk_retired")[0]["reason"] == "its login is no longer valid"
    assert (logged_in.ask(flow, "PING"), logged_in.transport.closed) == ([b"PONG"], False)
    logged_in.multiplexer.close(flow)
    logged_in.run()
    assert (logged_in.transport.closed, logged_in.transport.aborted) == (True, False)


@pytest.mark.parametrize("action", ["TRUNK", "AWAIT"])
def test_a_stream_cannot_become_a_trunk_or_a_poll(trunk, action):
    replies = trunk.ask(trunk.multiplexer.open(), f"RAFT GATEWAY {action}")
    assert replies == [f"ERR RAFT GATEWAY {action} cannot be sent in a stream"]


def test_a_trunk_needs_the_gateway_permission(cluster):
    cluster.set_user("app", "~* &* +@all -@admin")
    client = cluster.client("follower", "app")
    assert cluster.ask(client, "RAFT GATEWAY TRUNK")[0].startswith("NOPERM")


def test_a_connection_that_is_still_in_use_is_closed_instead_of_becoming_a_trunk(cluster):
    client = cluster.client("leader")
    cluster.send(client, "HELLO 3", "SUBSCRIBE news", "RAFT GATEWAY TRUNK")
    cluster.sim.run(100)
    assert client.transport.aborted


def test_streams_count_towards_maxclients_but_need_no_descriptor(cluster, trunk):
    registry = trunk.service.clients
    registry.clients_max, registry.clients_possible = 3, 1
    replies = [trunk.connect()[1] for _ in range(4)]
    assert replies == [[b"OK"]] * 3 + [["ERR max number of clients reached"]]


def test_the_number_of_trunks_is_bounded(cluster, trunk):
    trunk.service.clients.clients_max = 1
    replies = cluster.ask(cluster.client("leader"), "RAFT GATEWAY TRUNK")
    assert replies == ["ERR max number of trunks reached"]


def test_streams_count_towards_quotas_and_their_trunk_does_not(cluster, trunk):
    operate(cluster, "CONFIG SET user-clients-max 2")
    replies = [trunk.connect()[1][0] for _ in range(3)]
    assert replies[:2] == [b"OK"] * 2
    assert replies[2].startswith("ERR max number of clients")
    assert trunk.connect(is_resumed=True)[1] == [b"OK"]


@pytest.mark.parametrize("filters", ["TYPE normal", "USER default", "ADDR 127.0.0.1:50000"])
def test_client_kill_spares_a_trunk_unless_it_names_its_id(cluster, trunk, filters):
    # A client on the gateway's machine may have the same port as the trunk.
    flow, _ = trunk.connect(address=("", "50000"))
    assert operate(cluster, f"CLIENT KILL {filters}") == 1
    assert (trunk.connect()[1], flow.is_peer_gone) == ([b"OK"], True)


def test_client_kill_with_the_id_of_a_trunk_ends_its_streams(cluster, trunk):
    streams_of(trunk, 2)
    assert operate(cluster, f"CLIENT KILL ID {trunk.client.connection.number}") == 1
    cluster.sim.run(10)
    assert (trunk.transport.aborted, len(trunk.service.clients)) == (True, 0)


def test_the_idle_timeout_ends_a_stream_but_not_its_trunk(cluster, trunk):
    (flow,) = streams_of(trunk, 1)
    operate(cluster, "CONFIG SET timeout 1")
    trunk.run(3000)
    assert (flow.is_peer_gone, trunk.connect()[1]) == (True, [b"OK"])


@pytest.mark.pure
def test_an_exception_ends_only_its_stream(trunk, monkeypatch):
    broken, other = streams_of(trunk, 2)
    with monkeypatch.context() as patch:
        patch.setattr(StreamConnection, "data_received", lambda *_: 1 / 0)
        assert trunk.ask(broken, "PING") == []
    assert (broken.is_peer_gone, trunk.ask(other, "PING")) == (True, [b"PONG"])
    assert "ZeroDivisionError" in trunk.events("connection_failed")[0]["error"]


@pytest.mark.parametrize(
    ("received", "reason"),
    [
        (b"*1\r\n$4\r\nPING\r\n", "kind 42"),
        ((trunk_frames.HEADER.pack(trunk_frames.DATA, 1, 65_536) + bytes(65_536)) * 5, "window"),
    ],
    ids=["malformed", "beyond the window"],
)
def test_a_bad_frame_ends_the_trunk_with_a_log_line_and_keeps_the_writes(
    cluster, trunk, received, reason
):
    assert trunk.ask(trunk.multiplexer.open(), "SET k 1") == [b"OK"]
    trunk.trunk.data_received(received)
    trunk.trunk.connection_lost(None)
    cluster.sim.run(10)
    assert reason in trunk.events("trunk_failed")[0]["reason"]
    assert (trunk.transport.aborted, trunk.service.clients.by_number) == (True, {})
    assert operate(cluster, "GET k") == b"1"


def test_a_peer_that_pings_without_reading_loses_its_trunk(trunk):
    trunk.transport.narrow(trunk.trunk)
    trunk.transport.buffered = 5 << 20
    trunk.trunk.pause_writing()
    trunk.multiplexer.ping()
    trunk.run()
    assert trunk.transport.aborted
    assert "reads none" in trunk.events("trunk_failed")[0]["reason"]


def test_input_that_waits_in_a_stream_counts_and_can_get_it_evicted(cluster, trunk):
    stopped, other = streams_of(trunk, 2)
    (waiting, _) = sorted(trunk.service.clients.streams, key=lambda one: one.number)
    waiting.set_paused(True)
    trunk.multiplexer.write(stopped, b"PING\r\n" * 30_000)
    trunk.run(100)
    assert trunk.service.clients.memory.held_bytes == 180_000
    operate(cluster, "CONFIG SET maxmemory-clients 100000")
    trunk.run(100)
    assert (stopped.is_peer_gone, trunk.ask(other, "PING")) == (True, [b"PONG"])


def test_streams_are_opened_and_closed_a_few_in_each_iteration(trunk):
    registry, limit = trunk.service.clients, trunk_module.STREAMS_PER_ITERATION
    callbacks = []
    trunk.service.flush_queue.call_soon = lambda call: callbacks.append(call) or True

    def counts_after_each_iteration():
        trunk.trunk.data_received(trunk.multiplexer.take_output([]))
        counts = [len(registry.streams)]
        while callbacks:
            for _ in range(len(callbacks)):
                callbacks.pop(0)()
            counts.append(len(registry.streams))
        return counts

    flows = [trunk.multiplexer.open() for _ in range(trunk_module.UNACCEPTED_MAX + 9)]
    opening = counts_after_each_iteration()
    for flow in flows:
        trunk.multiplexer.close(flow)
    counts = opening + counts_after_each_iteration()
    assert (max(counts), counts[-1]) == (trunk_module.UNACCEPTED_MAX, 0)
    assert max(abs(after - before) for before, after in pairwise(counts)) == limit


@pytest.fixture
def downloading(cluster, trunk):
    """A stream with more replies than its window and its limit on output can hold."""
    operate(cluster, "SETRANGE large 999999 x")
    (flow,) = streams_of(trunk, 1)
    (connection,) = trunk.service.clients.streams
    trunk.send(flow, "GET large")
    return flow, connection


def test_a_stream_that_gets_no_credit_is_stuck(trunk, downloading):
    trunk.run(1000)
    assert trunk.service.clients.stalled[downloading[1]].is_stuck


def test_a_stream_that_waits_for_its_turn_in_a_moving_trunk_is_not_stuck(trunk, downloading):
    trunk.trunk.pause_writing()
    for _ in range(20):
        trunk.multiplexer.ping()
        trunk.run(50)
    assert not trunk.service.clients.stalled[downloading[1]].is_stuck


def test_a_closing_stream_whose_output_is_not_taken_is_reset(trunk, downloading):
    flow, connection = downloading
    trunk.run()
    connection.close()
    trunk.run(1000 * trunk_module.CLOSING_S - 100)
    assert not flow.is_peer_gone
    trunk.run(200)
    assert (flow.is_peer_gone, len(trunk.service.clients)) == (True, 0)


def test_a_stream_with_unsent_output_ends_as_soon_as_its_peer_closes(trunk, downloading):
    trunk.run()
    trunk.multiplexer.reset(downloading[0])
    trunk.run()
    assert len(trunk.service.clients) == 0


def test_a_half_closed_stream_gets_its_replies(trunk):
    flow = trunk.multiplexer.open()
    trunk.send(flow, "INCR n", "INCR n")
    trunk.multiplexer.end(flow)
    assert (trunk.ask(flow), flow.is_peer_gone) == ([1, 2], True)


@pytest.mark.parametrize("lost", ["stream", "trunk"])
def test_a_blocked_client_takes_no_job_after_it_is_lost(cluster, trunk, lost):
    flow = trunk.multiplexer.open()
    trunk.ask(flow, "BRPOP jobs 0")
    trunk.multiplexer.reset(flow) if lost == "stream" else trunk.trunk.connection_lost(None)
    trunk.run()
    operate(cluster, "LPUSH jobs a")
    assert operate(cluster, "LLEN jobs") == 1


def test_a_silent_trunk_loses_only_its_resumable_links_although_its_gateway_lives(cluster, trunk):
    living, control = GatewayTrunk(cluster), cluster.client("leader")
    (resumable, _), (relay, _), (other, _) = trunk.connect(), trunk.connect(), living.connect()
    request = encode("CLIENT", "REPLY", "ON")
    trunk.multiplexer.write(relay, encode_batch(gateway_frames.BATCH, 1, 0, 1, 0, request))
    trunk.run()
    trunk.multiplexer.write(relay, encode_frame(gateway_frames.RELAY) + b"BRPOP jobs 0\r\n")
    for _ in range(10):
        cluster.ask(control, "RAFT GATEWAY INFO g")
        living.multiplexer.ping()
        living.run(0)
        trunk.run(500)
    assert [one.is_peer_gone for one in (resumable, relay, other)] == [True, False, False]
    operate(cluster, "LPUSH jobs a")
    assert operate(cluster, "LLEN jobs") == 1
    trunk.multiplexer.ping()
    trunk.run(1000)
    assert b"jobs" in trunk.multiplexer.read(relay)


def test_a_node_that_stops_answers_its_streams_and_then_closes_the_trunk(cluster, trunk):
    (flow,) = streams_of(trunk, 1)
    trunk.send(flow, "INCR n")
    trunk.run(0)
    trunk.service.drain()
    assert trunk.ask(flow) == [1]
    assert (trunk.transport.closed, trunk.transport.aborted) == (True, False)


def test_the_disk_watchdog_gets_the_socket_of_a_trunk(trunk):
    class Socket:
        def fileno(self):
            return 77

    streams_of(trunk, 1)
    trunk.transport.get_extra_info = lambda _name: Socket()
    assert [one.abandon() for one in trunk.service.clients.all()] == [77, -1]


def test_resumed_clients_with_a_login_leave_the_quota_of_default_to_new_clients(cluster):
    cluster.set_user("app", "~* +@all")
    client = ResumedClient(cluster)
    client.ask("AUTH app any")
    trunk = GatewayTrunk(cluster)
    operate(cluster, "CONFIG SET user-clients-max 3")
    for flow in [trunk.connect(is_resumed=True)[0] for _ in range(3)]:
        trunk.multiplexer.write(flow, client.conversation.saved_state())
    # The logins are still being checked.
    trunk.run(0)
    assert not cluster.client("leader").connection.pipeline.ending


def test_a_link_on_a_connection_that_a_quota_has_refused_gets_that_error(cluster):
    """A gateway repeats a refused CONNECT. After an OK, it would close its client instead."""
    assert cluster.ask(cluster.client("leader"), "CONFIG SET user-clients-max 1") == [b"OK"]
    cluster_id = cluster.server("leader").replica.configuration.cluster_id
    for action in (f"CONNECT {cluster_id} 6379 10.0.0.9 7 1", "TRUNK"):
        client = cluster.client("leader")
        cluster.send(client, f"RAFT GATEWAY {action}")
        cluster.sim.run(10)
        assert client.transport.written.startswith(b"-ERR max number of clients")


def test_a_subscriber_whose_gateway_restarts_stays_counted_although_its_output_waits(
    cluster, trunk
):
    operate(cluster, "CONFIG SET durable-pubsub yes")
    flow, _ = trunk.connect()
    request = encode("SUBSCRIBE", "news")
    trunk.multiplexer.write(flow, encode_batch(gateway_frames.BATCH, 1, 0, 1, 0, request))
    trunk.run(100)
    operate(cluster, [b"PUBLISH", b"news", bytes(500_000)])
    trunk.multiplexer.write(flow, encode_frame(gateway_frames.AWAY))
    trunk.multiplexer.reset(flow)
    trunk.run()
    assert not trunk.service.clients.streams
    assert operate(cluster, "PUBSUB NUMSUB news") == [b"news", 1]


@pytest.mark.parametrize(("is_trunk_busy", "is_closed"), [(True, False), (False, True)])
def test_a_subscriber_is_too_slow_only_if_it_does_not_wait_for_the_trunk(
    cluster, trunk, is_trunk_busy, is_closed
):
    trunk.service.push.senders.buffer_bytes_max = 200_000
    trunk.ask(trunk.multiplexer.open(), "SUBSCRIBE news")
    if is_trunk_busy:
        trunk.trunk.pause_writing()
    for _ in range(8):
        operate(cluster, [b"PUBLISH", b"news", bytes(100_000)])
        cluster.sim.run(1)
    assert bool(trunk.events("subscriber_too_slow")) == is_closed


def test_a_subscriber_that_waits_for_the_trunk_has_the_limit_of_replies():
    cluster = ServedCluster(limits=Limits(output_buffer_bytes_max=1 << 20, value_bytes_max=1 << 19))
    trunk = GatewayTrunk(cluster)
    trunk.service.push.senders.buffer_bytes_max = 200_000
    trunk.ask(trunk.multiplexer.open(), "SUBSCRIBE news")
    trunk.trunk.pause_writing()
    for _ in range(15):
        operate(cluster, [b"PUBLISH", b"news", bytes(100_000)])
        cluster.sim.run(1)
    assert trunk.events("client_too_slow")


def test_messages_that_wait_behind_a_reply_are_limited_also_in_a_busy_trunk(cluster, trunk):
    trunk.service.push.senders.buffer_bytes_max = 200_000
    trunk.send(trunk.multiplexer.open(), "HELLO 3", "SUBSCRIBE news", "BLPOP jobs 0")
    trunk.run(100)
    (connection,) = trunk.service.clients.streams
    assert connection.pipeline.replies.queue
    trunk.trunk.pause_writing()
    cluster.ask(cluster.client("leader"), *[[b"PUBLISH", b"news", bytes(100_000)]] * 4)
    assert trunk.events("subscriber_too_slow")
