"""Requests that share round trips do not share a timeout, a limit on replies, or a failure."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.replica.writes import proposals
from raftkv.resp.encoder import BULKY_ELEMENTS
from raftkv.server.forwarding import forward_frames, receiver
from tests.support.server.simulated import ServedCluster

VIAS = ("leader", "follower")
INCR = (b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"n")
JOBS = [bytes([number]) * 200_000 for number in range(20)]
POPS = ["MULTI", "LPOP q", "EXEC"] * len(JOBS)


def connect(via, **limits):
    cluster = ServedCluster(limits=Limits(**limits))
    cluster.set_user("app", "~* &* +@all -@admin")
    client = cluster.client(via, "app")
    cluster.ask(client, "SELECT 3")
    return cluster, client


@pytest.fixture
def slow_scripts(monkeypatch):
    """Give each script an entry of its own."""
    monkeypatch.setattr(proposals, "SCRIPTS_MS", -1)


@pytest.fixture
def queue(monkeypatch):
    """A follower's client, and a list that exceeds the limit on one forwarded reply."""
    monkeypatch.setattr(receiver, "REPLIES_BYTES_MAX", 2_000_000)
    cluster, client = connect("follower", output_buffer_bytes_max=1_500_000)
    cluster.ask(client, *[(b"RPUSH", b"q", job) for job in JOBS])
    return cluster, client


def test_large_replies_all_reach_a_followers_client(queue):
    cluster, client = queue
    reads = [f"LINDEX q {number}" for number in range(len(JOBS))]
    assert cluster.ask(client, "INCR n", "PUBLISH c m", *reads) == [1, 0, *JOBS]
    assert cluster.ask(client, *POPS)[2::3] == [[job] for job in JOBS]


def test_large_replies_wait_for_room_on_the_link(queue):
    cluster, client = queue
    leader = cluster.server("leader").service.peers.receiver
    leader._network.queued_bytes = lambda _: Limits().peer_queue_bytes_max
    cluster.send(client, *POPS)
    cluster.sim.run(400)
    assert client.replies() == []
    del leader._network.queued_bytes
    assert cluster.replies(client)[2::3] == [[job] for job in JOBS]
    assert not leader.stalled


def test_large_replies_get_their_turn_on_a_link_that_stays_busy(queue):
    cluster, client = queue
    links = cluster.server("leader").service.peers.receiver._network
    links.queued_bytes = lambda _: Limits().peer_queue_bytes_max // 2
    assert cluster.ask(client, *POPS)[2::3] == [[job] for job in JOBS]


def test_replies_with_many_elements_do_not_share_a_limit(queue):
    cluster, client = queue
    elements = [b"x" * 30] * (BULKY_ELEMENTS + 1)
    cluster.ask(client, (b"RPUSH", b"long", *elements))
    assert cluster.ask(client, "INCR n", *["LRANGE long 0 -1"] * 10) == [1, *[elements] * 10]


JOB = b"x" * 300_000
TAKE = ["EVAL", "return redis.call('LPOP', 'q', 2)", "0"]


@pytest.mark.slow
class TestWritesWithLongReplies:
    """The limits are scaled down: a read's reply has 200 kB at most, and a write's 1.2 MB."""

    @pytest.fixture
    def jobs(self, monkeypatch):
        monkeypatch.setattr(receiver, "REPLIES_BYTES_MAX", 200_000)
        cluster, client = connect("follower", output_buffer_bytes_max=1_000_000)
        cluster.ask(client, *[(b"RPUSH", b"q", JOB)] * 6)
        return cluster, client

    @pytest.mark.parametrize(
        ("requests", "replies"),
        [
            (["LPOP q 2"], [[JOB] * 2]),
            (["BLMPOP 0 1 q LEFT COUNT 2"], [[b"q", [JOB] * 2]]),
            ([TAKE], [[JOB] * 2]),
            (["MULTI", "LPOP q", "LPOP q", "EXEC"], [b"OK", b"QUEUED", b"QUEUED", [JOB] * 2]),
            (["LPOP q 2", "PING", TAKE, "INCR n"], [[JOB] * 2, b"PONG", [JOB] * 2, 1]),
            (["LMPOP 1 q LEFT COUNT 6"], [[b"q", [JOB] * 6]]),
            (["MULTI", "LPOP q 6", "EXEC"], [b"OK", b"QUEUED", [[JOB] * 6]]),
            (["BLMPOP 0 1 q LEFT COUNT 6", "LLEN q"], [[b"q", [JOB] * 6], 0]),
        ],
        ids=[
            "pop",
            "blocking",
            "script",
            "MULTI",
            "pipeline",
            "from the log",
            "MULTI from the log",
            "blocking beyond the limit",
        ],
    )
    def test_the_reply_reaches_the_client(self, jobs, requests, replies):
        cluster, client = jobs
        assert cluster.ask(client, *requests) == replies

    def test_only_the_skipped_reply_is_dropped(self, jobs):
        cluster, client = jobs
        assert cluster.ask(client, "CLIENT REPLY SKIP", "LPOP q", "LPOP q") == [JOB]

    def test_the_reply_waits_for_a_full_link_and_overtakes_none(self, jobs):
        cluster, client = jobs
        leader = cluster.server("leader").service.peers.receiver
        leader._network.queued_bytes = lambda _: Limits().peer_queue_bytes_max
        cluster.send(client, TAKE, "INCR n")
        cluster.sim.run(1000)
        assert client.replies() == []
        del leader._network.queued_bytes
        assert (cluster.replies(client), leader.long_replies.size_bytes) == ([[JOB] * 2, 1], 0)

    def test_a_reply_that_keeps_arriving_does_not_time_out(self, jobs, monkeypatch):
        cluster, client = jobs
        monkeypatch.setattr(forward_frames, "REPLY_PIECE_BYTES", 4000)
        links, sent_ms = cluster.server("leader").service.peers.receiver._network, []
        send, world = links.send, cluster.sim.world
        links.send = lambda *frame: (sent_ms.append(world.now_ms), send(*frame))
        links.queued_bytes = lambda _: (1 << 30) * (world.now_ms in sent_ms[-1:])
        assert cluster.ask(client, TAKE) == [[JOB] * 2]
        assert sent_ms[-1] - sent_ms[0] > 5000

    def test_a_blocking_pop_gets_its_element_although_long_replies_have_no_room(self, jobs):
        cluster, client = jobs
        leader = cluster.server("leader").service.peers.receiver
        leader.long_replies.size_bytes += 4_000_000
        assert cluster.ask(client, "BLPOP q 0") == [[b"q", JOB]]
        assert leader.long_replies.size_bytes == 4_000_000

    def test_the_leader_holds_bounded_replies_and_drops_them_with_the_link(self, jobs):
        cluster, client = jobs
        leader = cluster.server("leader").service.peers.receiver
        leader._network.queued_bytes = lambda _: Limits().peer_queue_bytes_max
        for _ in range(30):
            other = cluster.client("follower", "app")
            cluster.send(other, "SELECT 3", "LMOVE q q LEFT RIGHT")
        cluster.sim.run(300)
        assert 3_000_000 < leader.long_replies.size_bytes <= 4_000_000
        assert other.replies() == [b"OK", JOB]
        leader.peer_down(client.node.node.name)
        assert leader.long_replies.size_bytes == 0


def test_a_follower_keeps_the_replies_of_one_forward_until_its_client_reads(queue):
    cluster, client = queue
    cluster.send(client, *POPS)
    client.connection.pause_writing()
    cluster.sim.run(500)
    assert client.connection.service.clients.memory.held_bytes > 1_500_000
    client.connection.resume_writing()
    assert cluster.replies(client)[2::3] == [[job] for job in JOBS]


def test_a_follower_without_room_holds_bounded_replies_for_a_client_that_does_not_read(queue):
    cluster, client = queue
    client.connection.service.clients.clients_memory_max = 100_000
    cluster.send(client, *POPS)
    client.connection.writable = False
    cluster.sim.run(500)
    assert 1_500_000 < client.connection.pipeline.replies.results_bytes() < 3_000_000
    client.connection.resume_writing()
    replies = [one for one in cluster.replies(client) if one not in (b"OK", b"QUEUED")]
    assert (replies[0], replies[-1]) == ([JOBS[0]], "UNKNOWN reply too large to be proxied")


@pytest.mark.parametrize("requests", [[INCR], ["MULTI", INCR, "EXEC"]], ids=["bare", "MULTI"])
def test_a_forward_that_makes_progress_does_not_time_out(slow_scripts, requests):
    cluster, client = connect("follower")
    cluster.sim.network.delay_ms = (50, 50)
    begun_ms = cluster.sim.world.now_ms
    replies = cluster.ask(client, *requests * 50)
    assert cluster.sim.world.now_ms - begun_ms > 4000
    expected = [[n] if len(requests) == 1 else [b"OK", b"QUEUED", [n]] for n in range(1, 51)]
    assert replies == [reply for group in expected for reply in group]


@pytest.mark.parametrize(
    ("later", "replies"),
    [
        (["PUBLISH c m", "GET n"], [0, b"40"]),
        (["PING", "INCR n", "PING", "GET n"], [b"PONG", 41, b"PONG", b"41"]),
        (["PING", "MULTI", "INCR n", "EXEC"], [b"PONG", b"OK", b"QUEUED", [41]]),
    ],
    ids=["PUBLISH", "PING", "open MULTI"],
)
@pytest.mark.parametrize("via", VIAS)
def test_scripts_continue_in_order_after_a_transfer(slow_scripts, via, later, replies):
    cluster, client = connect(via)
    leader, operator = cluster.server("leader"), cluster.client("leader")
    goal = leader.replica.store.applied_index + 5
    cluster.send(client, *[INCR] * 40, *later[:-1])
    cluster.sim.run_until(lambda: leader.replica.store.applied_index >= goal)
    cluster.ask(operator, "RAFT TRANSFER")
    assert leader.replica.store.applied_index < goal + 30
    assert cluster.replies(client) + cluster.ask(client, later[-1]) == [*range(1, 41), *replies]


@pytest.mark.parametrize("is_reading", [True, False])
def test_only_unsent_replies_of_scripts_count_toward_their_limit(slow_scripts, is_reading):
    cluster, client = connect("leader", output_buffer_bytes_max=1_000_000)
    cluster.send(client, *[(b"EVAL", b"return string.rep('x', 100000)", b"0")] * 20)
    client.connection.writable = is_reading
    cluster.sim.run(500)
    client.connection.resume_writing()
    assert cluster.replies(client).count(b"x" * 100_000) == (20 if is_reading else 9)


def test_a_script_that_imitates_a_refusal_runs_once():
    cluster, client = connect("follower")
    script = b"redis.call('INCR', 'n') return {err='NOTAPPLIED not leader'}"
    assert cluster.ask(client, (b"EVAL", script, b"0")) == ["NOTAPPLIED not leader"]
    assert cluster.ask(client, "GET n") == [b"1"]


@pytest.mark.parametrize("change", ["RESET", "AUTH default any", "HELLO 2 AUTH default any"])
def test_a_read_keeps_the_user_who_sent_it(change):
    cluster, client = connect("follower")
    cluster.set_user("default", "-get")
    assert cluster.ask(client, "GET n", change)[0] is None
