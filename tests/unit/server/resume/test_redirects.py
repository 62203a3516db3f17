"""CLIENT TRACKING with REDIRECT behind the resuming gateway, on simulated nodes."""

import ast
import itertools
import random

import pytest

from raftkv.resp import gateway_frames as frames
from raftkv.server.push import redirect_targets
from tests.support.repo import GOLDEN
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

OK = b"OK"
CHANNEL = b"__redis__:invalidate"
SUBSCRIBE = f"SUBSCRIBE {CHANNEL.decode()}"
NO_TARGET = "ERR The client ID you want redirect to does not exist"
ALL = None


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    yield cluster
    events = [event for server in cluster.servers.values() for event in server.observer.events]
    assert not [event for event in events if event[0].endswith("_failed")]


def direct(cluster, *requests):
    return cluster.ask(cluster.client("leader"), *requests)


class Target(ResumedClient):
    """The connection that receives the invalidations."""

    def __init__(self, cluster, resp=2, login=(), **options):
        super().__init__(cluster, **options)
        self._start = [b"invalidate"] if resp == 3 else [b"message", CHANNEL]
        self.id = self.ask(*login, "CLIENT ID")[-1]
        self.ask("HELLO 3" if resp == 3 else SUBSCRIBE)
        self.request = f"CLIENT TRACKING ON REDIRECT {self.id}"

    def invalidated(self):
        """Resume if need be, and return the keys of each message that has arrived."""
        messages = self.listen()
        assert [one[:-1] for one in messages] == [self._start] * len(messages)
        assert self.ended is None
        return [one[-1] for one in messages]


def reader_of(target, modes="", setup=(), **options):
    reader = ResumedClient(target.cluster, **options)
    assert reader.ask(*setup, f"{target.request} {modes}")[-1] == OK
    assert reader.ended is None
    return reader


def pair(cluster, resp=2, modes="", setup=()):
    """Return a target and a reader; the gateway of the target knows that it is one."""
    target = Target(cluster, resp)
    reader = reader_of(target, modes, setup)
    assert target.invalidated() == []
    return target, reader


def fail_over(cluster, *clients):
    for client in clients:
        client.lose(node_notices=False)
    cluster.kill_leader()
    cluster.sim.run_until(lambda: cluster.server("leader").service.leader_tracker.leads)


def transfer(cluster):
    old = cluster.sim.leader()
    direct(cluster, f"RAFT TRANSFER {cluster.server('follower').node.name}")
    cluster.sim.run_until(lambda: cluster.sim.leader() not in (None, old))
    cluster.sim.run(100)


def is_resumable(cluster, client):
    number = client.link.connection.number
    return b" resumable=1" in direct(cluster, f"CLIENT LIST ID {number}")[0]


@pytest.mark.parametrize("resp", [2, 3])
class TestFailover:
    @pytest.mark.parametrize("order", [*itertools.permutations(range(3))], ids=str)
    def test_the_cache_is_emptied_after_the_last_return_in_any_order(self, cluster, resp, order):
        target, reader = pair(cluster, resp)
        clients = [target, reader, reader_of(target, setup=["HELLO 3"])]
        fail_over(cluster, *clients)
        *earlier, last = (clients[position] for position in order)
        for client in earlier:
            client.listen()
        if last is target:
            target.take_output()
        else:
            target.listen()
            assert last.listen() == []
        assert set(target.invalidated()) == {ALL}
        assert [one.ask(f"GET {n}") for n, one in enumerate(clients[1:])] == [[None]] * 2
        direct(cluster, "MSET 0 v 1 v unread v")
        assert sorted(target.invalidated()) == [[b"0"], [b"1"]]

    def test_the_gateway_empties_the_cache_as_soon_as_the_link_is_lost(self, cluster, resp):
        target, reader = pair(cluster, resp)
        fail_over(cluster, target, reader)
        assert ([one[-1] for one in target.take_output()], reader.take_output()) == ([ALL], [])
        assert [one.conversation.awaits_pushes for one in (target, reader)] == [True, True]

    def test_a_new_reader_waits_until_its_target_has_returned(self, cluster, resp):
        target = Target(cluster, resp)
        fail_over(cluster, target)
        reader = ResumedClient(cluster)
        reader.start(target.request, "GET b")
        assert reader.listen(3000) == []
        target.listen()
        assert reader.replies() == [OK, None]
        direct(cluster, "SET b 1")
        assert target.invalidated() == [[b"b"]]

    @pytest.mark.parametrize("fault", ["leader", "link"])
    def test_a_target_whose_gateway_never_learned_of_a_reader_is_emptied(
        self, cluster, resp, fault
    ):
        target = Target(cluster, resp)
        reader = reader_of(target)
        reader.ask("GET k")
        direct(cluster, "SET k 1")
        if fault == "leader":
            fail_over(cluster, target, reader)
            reader.listen()
        else:
            target.lose()
        target.take_output()
        assert set(target.invalidated()) == {ALL}

    def test_both_ends_stay_resumable_through_further_failovers(self, cluster, resp):
        target, reader = pair(cluster, resp)
        for _ in range(2):
            transfer(cluster)
            reader.listen()
            assert set(target.invalidated()) == {ALL}
            assert [is_resumable(cluster, one) for one in (target, reader)] == [True, True]
        assert reader.ask("CLIENT GETREDIR") == [target.id]

    def test_a_kept_result_is_invalidated_after_its_replay(self, cluster, resp):
        target, reader = pair(cluster, resp, setup=["HELLO 3", "SET k old"])
        reader.lose_answer("GET k", "INCR n")
        direct(cluster, "SET k new")
        reader._connect()
        target.invalidated()
        assert (reader.replies(), target.invalidated()) == ([b"old", 1], [ALL])

    def test_the_cache_is_emptied_when_only_a_reader_has_lost_its_link(self, cluster, resp):
        target, reader = pair(cluster, resp)
        reader.lose()
        assert target.invalidated() == [ALL]

    def test_no_value_stays_stale_through_random_faults(self, cluster, resp):
        rng, cache, keys = random.Random(resp), {}, [b"a", b"b", b"c"]
        target, first = pair(cluster, resp)
        readers = [first, reader_of(target)]

        def follow_messages():
            for named in target.invalidated():
                for key in keys if named is ALL else named:
                    cache.pop(key, None)

        for step in range(10):
            clients = [target, *readers]
            if step % 3 == 0:
                old = cluster.sim.leader()
                fail_over(cluster, *clients)
                cluster.restart(old)
            else:
                rng.choice(clients).lose(node_notices=rng.random() < 0.5)
            for _ in range(6):
                key, action = rng.choice(keys), rng.choice(["read", "read", "write", "listen"])
                if action == "read":
                    (cache[key],) = rng.choice(readers).ask([b"GET", key])
                elif action == "write":
                    ResumedClient(cluster).ask([b"INCR", key])
                else:
                    follow_messages()
            assert [reader.listen(0) for reader in readers] == [[], []]
            follow_messages()
            assert cache == {key: direct(cluster, [b"GET", key])[0] for key in cache}


class TestModes:
    @pytest.mark.parametrize(
        ("modes", "before", "after"),
        [
            ("NOLOOP", [], ["GET k"]),
            ("BCAST PREFIX k", [], []),
            ("OPTIN", ["CLIENT CACHING YES"], ["GET k", "GET other"]),
            ("OPTOUT", ["CLIENT CACHING NO"], ["GET other", "GET k"]),
            ("", ["MULTI", "GET k"], ["EXEC"]),
        ],
    )
    def test_tracking_continues_in_its_mode_and_database(self, cluster, modes, before, after):
        target, reader = pair(cluster, modes=modes, setup=["SELECT 2"])
        reader.ask(*before)
        fail_over(cluster, target, reader)
        reader.ask(*after)
        assert set(target.invalidated()) == {ALL}
        direct(cluster, "SET k 0")
        assert target.invalidated() == [[b"k"]] * ("BCAST" in modes)
        direct(cluster, "SELECT 2", "MSET other 1 k 1")
        assert target.invalidated() == [[b"k"]]

    def test_a_restricted_user_learns_only_of_its_own_keys(self, cluster):
        cluster.set_user("app", f"~own* &{CHANNEL.decode()} +@all -@admin")
        target = Target(cluster, login=["AUTH app any"])
        reader = reader_of(target, setup=["AUTH app any"])
        fail_over(cluster, target, reader)
        assert reader.ask("GET own", "GET secret")[1].startswith("NOPERM")
        target.invalidated()
        direct(cluster, "MSET secret 1 own 1")
        assert target.invalidated() == [[b"own"]]

    def test_a_target_that_has_lost_its_channel_is_closed(self, cluster):
        cluster.set_user("app", "&* +@all")
        target = Target(cluster, login=["AUTH app any"])
        target.lose()
        direct(cluster, "ACL SETUSER app resetchannels")
        target.listen()
        assert target.ended == frames.CLOSE

    def test_a_target_with_another_channel_gets_its_durable_messages_too(self, cluster):
        direct(cluster, "CONFIG SET durable-pubsub yes")
        target, reader = pair(cluster)
        target.ask("SUBSCRIBE c")
        fail_over(cluster, target, reader)
        direct(cluster, "PUBLISH c missed")
        assert {one[-1] for one in target.listen()} == {ALL, b"missed"}

    def test_a_reader_that_has_changed_its_target_leaves_the_first_alone(self, cluster):
        first, reader = pair(cluster)
        second = Target(cluster)
        assert reader.ask(second.request) == [OK]
        reader.lose()
        assert (first.invalidated(), second.invalidated()) == ([], [ALL])

    def test_a_target_that_has_unsubscribed_gets_no_message(self, cluster):
        target, reader = pair(cluster)
        target.ask("UNSUBSCRIBE")
        fail_over(cluster, target, reader)
        reader.listen()
        assert target.ask("PING") == [b"PONG"]


class TestAbsentTargets:
    @pytest.mark.parametrize("fault", ["leader", "link"])
    def test_readers_of_a_target_that_does_not_return_are_told_in_the_end(
        self, cluster, fault, monkeypatch
    ):
        monkeypatch.setattr(redirect_targets, "RETURN_MS_MAX", 2000)
        target, reader = pair(cluster, setup=["HELLO 3"])
        if fault == "leader":
            fail_over(cluster, target, reader)
        else:
            target.lose()
        reader.ask("GET k", "SET k 1")
        new = ResumedClient(cluster)
        new.start(target.request)
        assert (reader.listen(1500), new.listen(0)) == ([], [])
        assert reader.listen(1000) == [[b"tracking-redir-broken", target.id]]
        assert b"broken_redirect" in reader.ask("CLIENT TRACKINGINFO")[0][b"flags"]
        assert (new.replies(), new.ended) == ([NO_TARGET], None)
        assert new.ask(target.request) == [NO_TARGET]

        target.take_output()
        assert target.invalidated() == [ALL]
        assert b"broken_redirect" not in reader.ask("CLIENT TRACKINGINFO")[0][b"flags"]

    def test_a_target_is_given_up_soon_once_all_gateways_have_reported(self, cluster):
        target = Target(cluster)
        reader = reader_of(target, pool=target.pool)
        fail_over(cluster, target, reader)
        assert direct(cluster, "RAFT GATEWAY RESTORED {}".format(*target.pool.ids())) == [OK]
        new = ResumedClient(cluster)
        new.start(target.request)
        assert (reader.listen(), reader.ended) == ([], None)
        assert new.listen(2500) == [NO_TARGET]
        reader.listen()
        assert reader.ended == frames.CLOSE, "in RESP2, it can learn this in no other way"

    def test_a_waiting_reader_waits_again_on_the_next_leader(self, cluster):
        target = Target(cluster)
        target.lose()
        reader = ResumedClient(cluster)
        reader.start(target.request)
        transfer(cluster)
        assert reader.listen() == []
        target.listen()
        assert reader.replies() == [OK]

    @pytest.mark.parametrize("end", ["QUIT", "end of input", "CLIENT KILL"])
    def test_a_target_that_has_closed_is_not_awaited(self, cluster, end):
        target, reader = pair(cluster, setup=["HELLO 3"])
        fail_over(cluster, target, reader)
        target.listen()
        reader.ask("GET k")
        if end == "QUIT":
            target.ask("QUIT")
        elif end == "CLIENT KILL":
            direct(cluster, f"CLIENT KILL ID {target.id}")
        else:
            target.link.send(frames.encode_frame(frames.END_OF_INPUT))
        target.link.lose()
        direct(cluster, "SET k 1")
        assert reader.listen() == [[b"tracking-redir-broken", target.id]]
        assert ResumedClient(cluster).ask(target.request) == [NO_TARGET]

    def test_a_reader_that_closes_leaves_the_cache_alone(self, cluster):
        target, reader = pair(cluster)
        reader.ask("QUIT")
        assert target.invalidated() == []

    def test_a_target_is_awaited_while_its_closed_link_is_still_listed(self, cluster):
        target = Target(cluster)
        target.link.connection.eof_received()
        assert is_resumable(cluster, reader_of(target))

    def test_an_id_that_no_leader_has_issued_is_refused(self, cluster):
        fail_over(cluster)
        reader = ResumedClient(cluster)
        (own,) = reader.ask("CLIENT ID")
        requests = [f"CLIENT TRACKING ON REDIRECT {n}" for n in (own + 99, own + 2**32, 2**55)]
        assert (reader.ask(*requests), reader.ended) == ([NO_TARGET] * 3, None)

    def test_a_direct_reader_is_refused_while_the_target_is_away(self, cluster):
        target = Target(cluster)
        target.lose()
        assert direct(cluster, target.request) == [NO_TARGET]


class TestEndsThatStayOnTheirNode:
    @pytest.mark.parametrize("number", ["{}", "999", "-1", "x", "9" * 5000], ids=len)
    def test_a_reader_is_relayed_unless_it_names_the_client_of_a_gateway(self, cluster, number):
        number = number.format(*direct(cluster, "CLIENT ID"))
        reader = ResumedClient(cluster)
        reader.ask(f"CLIENT TRACKING ON redirect {number}")
        assert reader.ended == frames.RELAY

    @pytest.mark.parametrize("kind", ["direct", "relayed later", "relayed in its absence"])
    def test_the_target_of_such_a_reader_is_not_resumed(self, cluster, kind):
        target, reader = pair(cluster)
        if kind == "direct":
            assert direct(cluster, target.request) == [OK]
        else:
            if kind == "relayed in its absence":
                target.lose()
            reader.ask("CLIENT REPLY ON")
        target.listen()
        assert not is_resumable(cluster, target)
        assert target.conversation.link_lost(0) == "unprotected"

    def test_a_relayed_target_closes_when_its_node_stops_leading(self, cluster):
        direct(cluster, "CONFIG SET durable-pubsub no")
        target, reader = pair(cluster)
        target.ask("SUBSCRIBE other")
        late, bystander = ResumedClient(cluster), ResumedClient(cluster)
        late.ask(target.request)
        bystander.ask("SUBSCRIBE other")
        assert [one.ended for one in (target, late, bystander)] == [frames.RELAY] * 3
        transfer(cluster)
        assert (target.link.transport.closed, bystander.link.transport.closed) == (True, False)
        assert (reader.listen(), reader.ended) == ([], None)

    def test_a_relayed_reader_closes_when_its_node_stops_leading(self, cluster):
        target, reader = pair(cluster)
        target.lose()
        reader.ask("CLIENT REPLY ON")
        transfer(cluster)
        assert reader.link.transport.closed


def test_the_state_of_protocol_8_keeps_its_format(cluster):
    states = ast.literal_eval((GOLDEN / "gateway-redirect-v8.txt").read_text())
    target, reader = clients = [ResumedClient(cluster) for _ in states]
    for client, state in zip(clients, states.values(), strict=True):
        for frame in [*frames.FrameReader().read(state), (frames.PUSHES, 0, b"")]:
            client.conversation.receive(*frame)
    assert [one.conversation.flags for one in clients] == [
        frames.HAS_CACHE_CHANNEL,
        frames.REDIRECTS,
    ]
    target.listen()
    assert target.link.connection.settings.is_redirect_target
    reader.ask("GET k", "SET k 1")
    assert [one[-1] for one in target.listen()] == [ALL, [b"k"]]
