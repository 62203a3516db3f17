"""Forwards of many clients: bundles on the link, and the pipelines that the leader reuses."""

from __future__ import annotations

import gc

import msgspec
import pytest

from raftkv.config.schema import Limits
from raftkv.encoding.framing import encode_frame
from raftkv.seams import TIMEOUT
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.forwarding import receiver
from raftkv.server.forwarding.forward_frames import ANONYMOUS, decode_replies
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.types import NodeId
from raftkv.types.peer_frames import (
    PEER_FORWARD_REPLIES,
    PEER_FORWARD_REPLY,
    PEER_FORWARDS,
)
from tests.support.cluster.wire import encode
from tests.support.repo import GOLDEN
from tests.support.server.harness import FrontEnds, pipeline

N1, N2 = NodeId("n1"), NodeId("n2")
pack = msgspec.msgpack.encode


class Proxy:
    """A leader and a follower whose event loop the test runs; the frames between them are noted."""

    def __init__(self, **options):
        self.cluster = FrontEnds(on_follower="proxy", **options)
        self.leader, self.follower = self.cluster["n1"], self.cluster["n2"]
        self.frames = []
        self.soon = []
        self.follower.service.flush_queue.call_soon = lambda call: self.soon.append(call) or True
        self.leader.network.is_holding = self.follower.network.is_holding = True

    def send(self, *requests):
        """Send each request from a new client of the follower."""
        clients = [self.follower.client() for _ in requests]
        for client, request in zip(clients, requests, strict=True):
            client.send(request)
        return clients

    def end_pass(self):
        while self.soon:
            self.soon.pop(0)()

    def deliver(self, node):
        self.frames += [(kind, body) for _, kind, body in node.network.frames]
        node.network.deliver()

    def forward(self):
        self.end_pass()
        self.deliver(self.follower)

    def round(self):
        self.forward()
        self.leader.replica.turn()
        self.deliver(self.leader)

    def ask(self, client, request):
        client.send(request)
        for _ in "12":
            self.round()
            self.follower.replica.turn()
        (reply,) = client.replies()
        return reply

    @property
    def kinds(self):
        return [kind for kind, _ in self.frames]


class TestBundles:
    def test_the_forwards_of_one_pass_share_a_frame_and_so_do_their_replies(self):
        proxy = Proxy()
        clients = proxy.send(*["INCR n"] * 50)
        proxy.round()
        assert [client.replies() for client in clients] == [[n] for n in range(1, 51)]
        assert proxy.kinds == [PEER_FORWARDS, PEER_FORWARD_REPLIES]

    def test_no_bundle_outgrows_the_smallest_frame(self):
        proxy = Proxy()
        values = [bytes([n]) * 60_000 for n in range(10)]
        clients = proxy.send(*[encode("SET", "k", value, "GET") for value in values])
        proxy.round()
        assert [client.replies() for client in clients] == [[v] for v in [None, *values[:-1]]]
        assert set(proxy.kinds) == {PEER_FORWARDS, PEER_FORWARD_REPLIES}
        assert max(len(body) for _, body in proxy.frames) < 256 * 1024

    def test_a_reply_over_the_limit_fails_only_its_own_client(self):
        proxy = Proxy()
        assert proxy.leader.client().ask(encode("SET", "a", b"x" * 4_000_000)) == b"OK"
        clients = proxy.send("INCR n", "MGET a a a a a", "INCR n")
        proxy.round()
        assert [client.replies() for client in clients] == [
            [1],
            ["NOTAPPLIED reply too large to be proxied"],
            [2],
        ]

    @pytest.mark.parametrize("size", [30_000, 100_000], ids=["bundled", "alone"])
    def test_replies_never_overflow_the_queue_of_a_slow_link(self, size):
        proxy = Proxy(limits=Limits(peer_queue_bytes_max=1 << 20))
        assert proxy.leader.client().ask(encode("SET", "a", bytes(size))) == b"OK"
        *readers, writer = proxy.send(*["GET a"] * 40, "INCR n")
        proxy.round()
        assert sum(len(body) for _, body in proxy.frames) < 1 << 20
        replies = {client.replies()[0] for client in readers}
        assert replies == {bytes(size), "NOTAPPLIED reply too large to be proxied"}
        assert writer.replies() == [1]
        assert proxy.ask(readers[-1], "GET a") == bytes(size)

    def test_a_request_over_the_leaders_limits_is_dropped_alone(self):
        node = Proxy(limits=Limits(request_arguments_max=100)).leader
        term = node.replica.term
        requests = [[b"DEL", *[b"k"] * 100], [b"INCR", b"n"]]
        body = pack([(n, 2, 0, ANONYMOUS, term, [one]) for n, one in enumerate(requests)])
        node.listener.received(N2, PEER_FORWARDS, body)
        node.replica.turn()
        assert [decode_replies(body) for _, _, body in node.network.frames] == [[(1, 0, b":1\r\n")]]
        assert [name for name, _ in node.observer.events] == ["forward_malformed"]

    def test_unsent_forward_is_executed_once_after_a_reconnect(self):
        proxy = Proxy()
        (client,) = proxy.send("INCR n")
        proxy.follower.listener.peer_down(N1)
        proxy.follower.listener.peer_up(N1)
        proxy.follower.wait(50)
        proxy.round()
        assert client.replies() == [1]
        assert proxy.leader.client().ask("GET n") == b"1"

    def test_a_cancellation_does_not_overtake_its_forward(self):
        proxy = Proxy()
        (client,) = proxy.send("BLPOP jobs 0")
        client.lose()
        proxy.round()
        assert proxy.leader.client().ask("RPUSH jobs a") == 1
        proxy.round()
        assert proxy.leader.client().ask("LLEN jobs") == 1
        assert proxy.leader.service.peers.receiver.waiting == {}

    def test_each_client_finds_its_own_results_in_the_log(self):
        proxy = Proxy()
        clients = proxy.send("INCR n", pipeline("INCR n", "GET n"), "SET k v")
        other = proxy.cluster["n3"].client()
        other.send("INCRBY n 10")
        proxy.forward()
        proxy.leader.replica.answer_proposed()
        proxy.follower.listener.peer_down(N1)
        assert [client.replies() for client in clients] == [[11], [12, b"12"], [b"OK"]]

    @pytest.mark.parametrize(
        ("kind", "body"),
        [
            (PEER_FORWARDS, b""),
            (PEER_FORWARDS, pack([(1, 4, 0, 0, 1, [[b"GET", b"a"]])])),
            (PEER_FORWARDS, pack([(1, 2, 16, 0, 1, [[b"GET", b"a"]])])),
            (PEER_FORWARDS, pack([(1, 2, 0, 0, 1, [])])),
            (PEER_FORWARDS, pack([(1, 2, 0, 0, 1, [[]])])),
            (PEER_FORWARDS, pack([(1, 2, 0, 0, 1, [[b"GET", 1]])])),
            (PEER_FORWARD_REPLIES, pack([(1, 0)])),
        ],
    )
    def test_malformed_bundle_is_logged_and_ignored(self, kind, body):
        node = Proxy().leader
        node.listener.received(N2, kind, body)
        assert (node.replica.asked, node.network.frames) == ([], [])
        assert [name for name, _ in node.observer.events] == ["forward_malformed"]

    def test_bundles_match_the_golden_file(self):
        proxy = Proxy()
        proxy.send("INCR n", pipeline("HELLO 3", "SELECT 1", "SET a 1", "GET b"))
        proxy.round()
        golden = (GOLDEN / "peer-forwards-v5.txt").read_text(encoding="ascii").splitlines()[1:]
        assert [encode_frame(*frame).hex() for frame in proxy.frames] == golden

    def test_early_replies_match_the_golden_file(self, monkeypatch):
        monkeypatch.setattr(receiver, "_EARLY_BYTES", 1)
        proxy = Proxy()
        (client,) = proxy.send(pipeline("INCR n", "SCAN 0"))
        proxy.round()
        proxy.round()
        assert client.replies() == [1, [b"0", [b"n"]]]
        early = [encode_frame(*one).hex() for one in proxy.frames if one[0] == PEER_FORWARD_REPLY]
        golden = (GOLDEN / "peer-forward-continued.txt").read_text("ascii").splitlines()[1:]
        assert early == golden

    def test_results_in_the_log_are_not_used_after_early_replies(self, monkeypatch):
        monkeypatch.setattr(receiver, "_EARLY_BYTES", 1)
        proxy = Proxy()
        (client,) = proxy.send(pipeline("INCR n", "INCRBY m 10"))
        proxy.forward()
        ((commands, completion),) = proxy.leader.replica.proposed
        # The first entry holds only the marker and the first request.
        results = proxy.leader.shared.apply(commands[:2])
        proxy.follower.service.on_forwards_applied(
            proxy.leader.shared.store.forward_markers, results
        )
        completion.resolve_first(results)
        proxy.leader.replica.end_turn()
        proxy.leader.network.deliver()
        proxy.follower.listener.peer_down(N1)
        assert client.replies() == [1, "UNKNOWN link to the leader lost"]


class TestReusedPipelines:
    def test_reused_pipeline_applies_the_settings_of_each_client(self):
        proxy = Proxy()
        plain, other = proxy.follower.client(), proxy.follower.client()
        other.send(pipeline("HELLO 3", "SELECT 2"))
        other.replies()
        for _ in "12":
            assert proxy.ask(other, "HSET two f v") in (0, 1)
            assert proxy.ask(plain, "HSET zero f v") in (0, 1)
            assert proxy.ask(other, "HGETALL two") == {b"f": b"v"}
            assert proxy.ask(plain, "HGETALL zero") == [b"f", b"v"]
            assert proxy.ask(other, "KEYS *") == [b"two"]
            assert proxy.ask(plain, "KEYS *") == [b"zero"]
        assert len(proxy.leader.service.peers.receiver.idle) == 1

    def test_permissions_are_those_of_the_forwards_user_at_that_moment(self):
        leader = Proxy().leader
        admin = leader.client()
        assert admin.ask("ACL SETUSER ann on nopass ~a* +@all") == b"OK"
        ann = leader.shared.store.users.by_name[b"ann"].number

        def write_as(user):
            forward = (1, 2, 0, user, leader.replica.term, [[b"SET", b"b", b"1"]])
            leader.listener.received(N2, PEER_FORWARDS, pack([forward]))
            leader.replica.turn()
            ((_, outcome, reply),) = decode_replies(leader.network.frames.pop()[2])
            return reply.split()[0] if reply else outcome

        users = [ANONYMOUS, ann, ANONYMOUS, ann, OPERATOR, ann, 0]
        assert [*map(write_as, users)] == [b"+OK", b"-NOPERM"] * 3 + [b"+OK"]
        for change, user, before, after in [
            ("SETUSER ann ~b", ann, b"-NOPERM", b"+OK"),
            ("DELUSER ann", ann, b"+OK", b"-NOAUTH"),
            ("SETUSER default off", ANONYMOUS, b"+OK", 1),
        ]:
            assert write_as(user) == before
            assert admin.ask(f"ACL {change}") in (b"OK", 1)
            assert [write_as(user), write_as(user)] == [after] * 2
        assert len(leader.service.peers.receiver.idle) == 1

    def test_an_unknown_outcome_does_not_reach_the_next_client(self):
        proxy = Proxy()
        (first,) = proxy.send("INCR n")
        proxy.forward()
        proxy.leader.replica.fail_all(TIMEOUT)
        proxy.round()
        assert first.replies() == ["UNKNOWN timeout"]
        assert proxy.ask(proxy.follower.client(), "INCR m") == 1

    def test_a_cancelled_wait_does_not_reach_the_next_client(self):
        proxy = Proxy()
        (gone,) = proxy.send("BLPOP jobs 0")
        proxy.round()
        gone.lose()
        proxy.round()
        (next_one,) = proxy.send("BLPOP jobs 0")
        proxy.round()
        assert proxy.leader.client().ask("RPUSH jobs a") == 1
        proxy.round()
        proxy.round()
        assert next_one.replies() == [[b"jobs", b"a"]]

    def test_the_leader_keeps_a_bounded_number_when_a_follower_vanishes(self, monkeypatch):
        monkeypatch.setattr(receiver, "IDLE_PIPELINES_MAX", 3)
        proxy = Proxy()
        service = proxy.leader.service
        # Young objects only: the collector of a node does not look at old ones either.
        gc.collect(0)
        gc.disable()
        try:
            proxy.send(*["INCR n", "BLPOP jobs 0"] * 10)
            proxy.round()
            assert len(service.peers.receiver.waiting) == len(service.blocked) == 10
            proxy.leader.listener.peer_down(N2)
            assert len(service.peers.receiver.waiting) == len(service.blocked) == 0
            pipelines = [one for one in gc.get_objects(0) if type(one) is RequestPipeline]
            assert sum(one.context is service.peers.receiver.context for one in pipelines) == 3
        finally:
            gc.enable()


def test_the_workers_of_a_silent_follower_are_passed_over_until_it_is_heard():
    proxy = Proxy()
    leader = proxy.leader
    (far,) = proxy.send("BLPOP jobs 0")
    proxy.round()
    near = leader.client()
    near.send("BLPOP jobs 0")
    leader.network.silent.add(N2)
    leader.service.tick()
    assert leader.client().ask("RPUSH jobs a b") == 2
    proxy.round()
    assert (near.replies(), far.replies()) == ([[b"jobs", b"a"]], [])
    leader.network.silent.clear()
    leader.service.tick()
    leader.service.tick()
    proxy.round()
    assert far.replies() == [[b"jobs", b"b"]]
