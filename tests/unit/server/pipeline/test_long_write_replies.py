"""A write cannot be repeated for its reply, so that reply is sent whatever its size.

The limits are scaled down: an output buffer has 200 kB, and a forwarded read's reply 50 kB.
"""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.guard import GUARD
from raftkv.server.forwarding import receiver
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

BUFFER = 200_000
LIMITS = Limits(output_buffer_bytes_max=BUFFER, value_bytes_max=100_000)
JOBS = [b"%01000d" % number for number in range(1000)]
ENTRIES = [[b"%d-0" % number, [b"job", job]] for number, job in enumerate(JOBS, 1)]
OK, QUEUED = b"OK", b"QUEUED"
TOO_LARGE = f"ERR the reply exceeds limits.output_buffer_bytes_max ({BUFFER} bytes)"
TAKE_ALL = ["MULTI", "LRANGE q 0 -1", "DEL q", "EXEC"]


@pytest.fixture(autouse=True)
def short_forwards(monkeypatch):
    monkeypatch.setattr(receiver, "REPLIES_BYTES_MAX", 50_000)
    monkeypatch.setattr(receiver, "_EARLY_BYTES", 10_000)


def connect(via):
    """Return a cluster, and a function that asks it as a restricted user in database 3."""
    cluster = ServedCluster(limits=LIMITS)
    cluster.set_user("app", "~* &* +@all -@admin")
    if via == "gateway":
        ask = ResumedClient(cluster).ask
        ask("AUTH app any")
    else:
        client = cluster.client(via, "app")

        def ask(*requests):
            return cluster.ask(client, *requests)

    ask("SELECT 3", (b"RPUSH", b"q", *JOBS))
    return cluster, ask


@pytest.mark.parametrize("via", ["leader", "follower", "gateway"])
class TestEveryWay:
    @pytest.mark.parametrize(
        ("requests", "replies"),
        [
            (["LPOP q 1000"], [JOBS]),
            (["BLMPOP 0 1 q LEFT COUNT 1000"], [[b"q", JOBS]]),
            (TAKE_ALL, [OK, QUEUED, QUEUED, [JOBS, 1]]),
            (
                ["LPOP q 30", "LPOP q 500", "LLEN q", "LPOP q 500", "INCR n"],
                [JOBS[:30], JOBS[30:530], 470, JOBS[530:], 1],
            ),
        ],
        ids=["pop", "blocking", "MULTI", "pipeline"],
    )
    def test_what_was_taken_reaches_the_client(self, via, requests, replies):
        _, ask = connect(via)
        assert ask(*requests) == replies
        assert ask("EXISTS q") == [0]

    @pytest.mark.slow
    def test_a_consumer_gets_the_entries_that_it_has_read(self, via):
        _, ask = connect(via)
        ask(*[(b"XADD", b"s", id_, *fields) for id_, fields in ENTRIES], "XGROUP CREATE s g 0")
        assert ask("XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s >") == [[[b"s", ENTRIES]]]
        assert ask("XREAD BLOCK 0 STREAMS s 0") == [TOO_LARGE]

    def test_one_string_may_exceed_the_output_buffer(self, via):
        _, ask = connect(via)
        payload, deleted = ask("MULTI", "DUMP q", "DEL q", "EXEC")[-1]
        assert (len(payload) > BUFFER, deleted) == (True, 1)
        assert ask((b"RESTORE", b"q", b"0", payload), "LPOP q 1000") == [OK, JOBS]

    def test_reads_keep_their_limit_also_beside_a_write(self, via):
        _, ask = connect(via)
        assert ask("INCR n", "LRANGE q 0 -1", "INCR n") == [1, TOO_LARGE, 2]
        assert ask("MULTI", "LRANGE q 0 -1", "EXEC")[-1] == TOO_LARGE


class TestMemory:
    def test_the_leader_encodes_no_more_than_the_link_takes(self):
        cluster, _ = connect("leader")
        client = cluster.client("follower", "app")
        leader = cluster.server("leader").service.peers.receiver
        leader._network.queued_bytes = lambda _: Limits().peer_queue_bytes_max
        cluster.send(client, "SELECT 3", "BLMPOP 0 1 q LEFT COUNT 1000")
        cluster.sim.run(500)
        assert 0 < leader.long_replies.size_bytes < BUFFER
        del leader._network.queued_bytes
        assert cluster.replies(client) == [OK, [b"q", JOBS]]
        assert (leader.long_replies.size_bytes, leader.stalled) == (0, {})

    def test_a_follower_without_room_for_the_bytes_takes_the_results_from_its_log(
        self, monkeypatch
    ):
        _, ask = connect("follower")
        asked = []
        monkeypatch.setattr(GUARD.meter, "allowed_bytes", lambda held: asked.append(held) or 0)
        assert ask(*TAKE_ALL)[-1] == [JOBS, 1]
        assert 0 < max(asked) < 5 * BUFFER

    def test_a_read_that_is_forwarded_with_a_write_keeps_its_limit(self):
        cluster, ask = connect("follower")
        ask((b"SET", b"k", bytes(50_000)))
        links, sizes = cluster.server("leader").service.peers.receiver._network, []
        send = links.send
        links.send = lambda *frame: (sizes.append(len(frame[-1])), send(*frame))
        # The follower finds both results in its log.
        assert ask("INCR n", "MGET" + " k" * 100) == [1, [bytes(50_000)] * 100]
        assert sum(sizes) < 2 * BUFFER

    def test_a_client_is_not_evicted_for_the_size_of_such_a_reply(self):
        node = Node(limits=LIMITS)
        node.service.clients.clients_memory_max = 3 * BUFFER
        client = node.client_after(encode("RPUSH", "q", *JOBS))
        client.transport.narrow(client.connection)
        client.send("LPOP q 1000")
        for _ in range(50):
            node.replica.turn()
            node.service.clients.memory.measure()
            client.transport.take_all()
        assert (client.transport.aborted, client.replies()) == (False, [JOBS])
