"""The rules of docs/internals/pubsub.md, and the other push messages, on simulated nodes."""

import ast
import random
from dataclasses import replace

import pytest

from raftkv.config.schema import NotificationsConfig
from raftkv.kv.state.local import event_queue, recent_messages
from raftkv.resp import gateway_frames as frames
from raftkv.server.push import event_delivery
from raftkv.server.push.absent_subscribers import ABSENCE_MS_MAX
from raftkv.server.push.count_delay import DELAY_MS_MAX, DELAY_MS_MIN
from tests.support.repo import GOLDEN
from tests.support.server.harness import Client
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

OK, QUEUED = b"OK", b"QUEUED"
FLUSH = [b"invalidate", None]
COUNTS_V7 = ast.literal_eval((GOLDEN / "gateway-counts-v7.txt").read_text())
SCRIPT = ["EVAL", "return redis.call('PUBLISH', 'c', ARGV[1])", "0"]


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    assert direct(cluster, "CONFIG SET durable-pubsub yes") == [OK]
    cluster.sim.run_until(cluster.sim.converged)
    yield cluster
    events = [event for server in cluster.servers.values() for event in server.observer.events]
    assert not [event for event in events if event[0].endswith("_failed")]


def direct(cluster, *requests):
    return cluster.ask(cluster.client("leader"), *requests)


def subscribed(cluster, *requests):
    client = ResumedClient(cluster)
    client.ask(*requests or ["SUBSCRIBE c"])
    assert client.ended is None
    return client


def texts(messages):
    return [message[-1].decode() for message in messages]


def fail_over(cluster, *clients):
    """Kill the leader, and lose what the clients have not read."""
    for client in clients:
        client.lose(node_notices=False)
    cluster.kill_leader()


def cut_off(cluster, name):
    others = [other for other in cluster.servers if other != name]
    cluster.sim.network.stall([way for one in others for way in ((name, one), (one, name))])


def assert_closed(client):
    assert (client.listen(), client.ended) == ([], frames.CLOSE)


class TestEveryMessageIsLogged:
    @pytest.mark.parametrize("via", ["leader", "follower", "gateway"])
    def test_messages_of_all_kinds_survive_the_leader_in_order(self, cluster, via):
        cluster.set_user("app", "~* &c +@all -@admin")
        client = subscribed(cluster, "SUBSCRIBE c", "SSUBSCRIBE c")
        requests = ["AUTH app any", "SELECT 3", "PUBLISH c 1", "MULTI", "Publish c 2"]
        requests += [[*SCRIPT, "3"], "PUBSUB NUMPAT", "EXEC", [*SCRIPT, "4"], "SPUBLISH c 5"]
        if via == "gateway":
            replies = ResumedClient(cluster).ask(*requests)
        else:
            replies = cluster.ask(cluster.client(via), *requests)
        assert replies == [OK, OK, 1, OK, QUEUED, QUEUED, QUEUED, [1, 1, 0], 1, 1]
        fail_over(cluster, client)
        messages = client.listen()
        assert (texts(messages), messages[-1][:2]) == ([*"12345"], [b"smessage", b"c"])

    def test_a_resent_message_is_delivered_once(self, cluster):
        client, publisher = subscribed(cluster), ResumedClient(cluster)
        publisher.lose_answer("PUBLISH c 1", "MULTI", "PUBLISH c 2", "EXEC", [*SCRIPT, "3"])
        fail_over(cluster, client)
        assert publisher.replies() == [1, OK, QUEUED, [1], 1]
        assert texts(client.listen()) == [*"123"]

    @pytest.mark.parametrize("events", ["", "KEA"])
    def test_a_trial_and_an_aborted_transaction_publish_nothing(self, cluster, events):
        direct(cluster, ["CONFIG", "SET", "notify-keyspace-events", events])
        client = subscribed(cluster)
        direct(cluster, "WATCH k", "SET k 1", "MULTI", "PUBLISH c watched", "EXEC")
        direct(cluster, "MULTI", "PUBLISH c tried", "SORT none", "EXEC")
        session, _ = direct(cluster, "KV SESSION OPEN", "SETRANGE large 2000000 x")
        (reply,) = direct(
            cluster, f"KV ONCE {session} 1 1 KV EXEC 0 2 3 PUBLISH c undone 2 GET large"
        )
        assert reply.startswith("NOTAPPLIED result exceeds")
        assert texts(client.listen()) == ["tried"]

    def test_channel_permissions_hold_in_every_form(self, cluster):
        cluster.set_user("app", "~* &other +@all")
        client, app = subscribed(cluster), cluster.client("leader", "app")
        (session,) = cluster.ask(app, "KV SESSION OPEN")
        wrappers = ["{}", "KV EXEC 0 1 3 {}", "KV TXN 0 1 3 {} 0", f"KV ONCE {session} 1 1 {{}}"]
        requests = [
            one.format(f"{name} c x") for one in wrappers for name in ("PUBLISH", "SPUBLISH")
        ]
        assert cluster.ask(app, "PUBLISH other x", "SPUBLISH other x") == [0, 0]
        assert {reply[:6] for reply in cluster.ask(app, *requests)} == {"NOPERM"}
        cluster.ask(app, [*SCRIPT, "x"], "MULTI", "PUBLISH c x", "EXEC")
        assert client.listen() == []

    def test_maxmemory_refuses_no_message(self, cluster):
        client = subscribed(cluster)
        direct(cluster, "SETRANGE k 5000 x", "CONFIG SET maxmemory 1000")
        assert direct(cluster, "SET k v")[0].startswith("OOM")
        large = "x" * 3_000_000
        direct(
            cluster,
            "PUBLISH c 1",
            "MULTI",
            "PUBLISH c 2",
            "EXEC",
            [*SCRIPT, "3"],
            f"PUBLISH c {large}",
        )
        assert texts(client.listen()) == [*"123", large]

    def test_a_follower_that_redirects_writes_forwards_messages(self, cluster):
        client, publisher = subscribed(cluster), cluster.client("follower")
        cluster.ask(publisher, "RAFT ROUTING redirect")
        first, moved, second = cluster.ask(publisher, "PUBLISH c 1", "SET k v", "PUBLISH c 2")
        assert (first, moved[:5], second, texts(client.listen())) == (1, "MOVED", 1, [*"12"])

    def test_a_node_that_has_missed_the_setting_takes_it_from_its_file(self):
        cluster = ServedCluster()
        cluster.sim.run(2000)
        node = cluster.server("follower").node
        node.crash(power_cut=False)
        direct(cluster, "CONFIG SET durable-pubsub yes")
        client = subscribed(cluster)
        node.config = replace(node.config, notifications=NotificationsConfig(durable_pubsub=True))
        cluster.restart(node)
        assert not node.replica.store.settings
        assert cluster.ask(Client(cluster.servers[node.name]), "PUBLISH c 1") == [1]
        client.lose()
        assert texts(client.listen()) == ["1"]

    def test_messages_in_flight_outlive_turning_the_setting_off(self, cluster):
        client, publisher = subscribed(cluster), cluster.client("leader")
        cluster.ask(publisher, "MULTI", "PUBLISH c 2")
        lagging = cluster.client("follower")
        cut_off(cluster, lagging.node.node.name)
        direct(cluster, "CONFIG SET durable-pubsub no")
        cluster.send(lagging, "PUBLISH c 1")
        cluster.sim.network.heal()
        assert cluster.replies(lagging) == [1]
        assert cluster.ask(publisher, "EXEC") == [[1]]
        assert cluster.cost(publisher, "PUBLISH c 3") == (0, [1])
        assert texts(client.listen()) == [*"123"]


class TestDeliveryAtApply:
    def test_a_lagging_follower_sends_a_new_subscriber_nothing_old(self, cluster):
        client, name = cluster.client("follower"), cluster.server("follower").node.name
        cut_off(cluster, name)
        direct(cluster, "PUBLISH c old")
        cluster.send(client, "SUBSCRIBE c")
        cluster.sim.network.heal()
        assert cluster.replies(client) == [[b"subscribe", b"c", 1]]
        direct(cluster, "PUBLISH c new")
        cluster.sim.run(300)
        assert texts(client.replies()) == ["new"]

    def test_a_new_subscriber_gets_none_of_the_queued_messages(self, cluster):
        client = cluster.client("leader")
        script = ["EVAL", "for i = 1, 1500 do redis.call('PUBLISH', 'c', i) end", "0"]
        cluster.send(client, script, "SUBSCRIBE c")
        cluster.sim.run(200)
        assert client.replies() == [None, [b"subscribe", b"c", 1]]

    @pytest.mark.slow
    def test_a_burst_beyond_the_buffer_limit_reaches_a_subscriber_that_reads(self, cluster):
        client = subscribed(cluster)
        direct(cluster, "MULTI", *[f"PUBLISH c {'x' * 500_000}"] * 20, "EXEC")
        assert (len(client.listen()), client.ended) == (20, None)

    def test_messages_and_events_arrive_in_order_and_before_the_unsubscription(self, cluster):
        direct(cluster, "CONFIG SET notify-keyspace-events E$")
        client = cluster.client("follower")
        cluster.ask(client, "HELLO 3", "PSUBSCRIBE *")
        replies = cluster.ask(client, "MULTI", "PUBLISH c 1", "SET 2 x", "EXEC", "PUNSUBSCRIBE")
        assert texts(one for one in replies if one[0] == b"pmessage") == [*"12"]

    def test_only_sentinel_clients_subscribe_without_a_leader(self, cluster):
        server = cluster.server("follower")
        cut_off(cluster, server.node.name)
        cluster.sim.run(3000)
        assert cluster.ask(Client(server), "SUBSCRIBE c")[0].startswith("CLUSTERDOWN")
        assert cluster.ask(Client(server), "SUBSCRIBE +sdown") == [[b"subscribe", b"+sdown", 1]]

    def test_nodes_without_subscribers_keep_keyspace_events(self, cluster):
        direct(cluster, "CONFIG SET notify-keyspace-events KEx")
        client = subscribed(cluster, "PSUBSCRIBE __key*@2__:*")
        direct(cluster, "SELECT 2", "SET k v PX 10")
        cluster.sim.run(500)
        fail_over(cluster, client)
        assert texts(client.listen()) == ["expired", "k"]

    def test_a_restarted_cluster_replays_from_its_log(self, cluster):
        client = subscribed(cluster)
        direct(cluster, "PUBLISH c 1")
        cluster.sim.run(2000)
        client.lose()
        for node in cluster.sim.nodes.values():
            node.crash(power_cut=False)
        for node in cluster.sim.nodes.values():
            cluster.restart(node)
        assert texts(client.listen()) == ["1"]


class TestPositions:
    @pytest.mark.parametrize("seed", range(3))
    def test_a_link_that_breaks_at_any_byte_repeats_and_loses_nothing(self, cluster, seed):
        rng, received = random.Random(seed), []
        client = subscribed(cluster, "HELLO 3", "SUBSCRIBE c")
        for number in range(15):
            client.start(*rng.choice([[], ["INCR n"], ["BLPOP q 0.02"], [f"SUBSCRIBE {number}"]]))
            direct(cluster, f"PUBLISH c {number}")
            written = client.link.transport.written
            del written[rng.randrange(len(written) + 20) :]
            client.receive()
            client.lose(node_notices=rng.random() < 0.5)
            received += client.replies() + client.listen(5)
        messages = [one for one in received if isinstance(one, list) and one[0] == b"message"]
        assert texts(messages) == [*map(str, range(15))]

    @pytest.mark.pure
    def test_an_idle_subscriber_keeps_up_with_the_ring(self, cluster, monkeypatch):
        monkeypatch.setattr(recent_messages, "RECENT_BYTES_MAX", 1000)
        client = subscribed(cluster)
        direct(cluster, *["PUBLISH other x"] * 20)
        client.listen(1500)
        fail_over(cluster, client)
        direct(cluster, "PUBLISH c 1")
        assert texts(client.listen()) == ["1"]

    @pytest.mark.parametrize("text", ["x", "x" * 100_000], ids=len)
    def test_a_blocked_subscriber_gets_its_messages(self, cluster, text):
        client = subscribed(cluster, "HELLO 3", "SUBSCRIBE c")
        client.start("BLPOP q 0")
        direct(cluster, f"PUBLISH c {text}")
        assert texts(client.listen()) == [text]

    @pytest.mark.parametrize(("last", "left"), [("UNSUBSCRIBE c", ["d"]), ("RESET", [])])
    def test_an_ended_subscription_is_not_restored(self, cluster, last, left):
        client = subscribed(cluster, "SUBSCRIBE c d", last)
        fail_over(cluster, client)
        direct(cluster, "PUBLISH c c", "PUBLISH d d")
        assert (texts(client.listen()), client.ended) == (left, None)


class TestRestoring:
    @pytest.mark.parametrize("verb", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
    def test_a_revoked_channel_is_not_replayed(self, cluster, verb):
        cluster.set_user("app", "&c +@all")
        client = subscribed(cluster, "AUTH app any", f"{verb} c")
        client.lose()
        direct(cluster, "ACL SETUSER app resetchannels", "PUBLISH c x", "SPUBLISH c x")
        assert_closed(client)

    def test_a_subscriber_without_a_login_is_closed_once_one_is_needed(self, cluster):
        cluster.set_user("gateway", "&* +@all")
        client = ResumedClient(cluster, "gateway")
        client.ask("SUBSCRIBE c")
        client.lose()
        cluster.ask(cluster.client("leader", "gateway"), "ACL SETUSER default off", "PUBLISH c x")
        assert_closed(client)

    def test_a_replay_omits_the_events_of_unreadable_keys(self, cluster):
        cluster.set_user("app", "~own &* +@all")
        direct(cluster, "CONFIG SET notify-keyspace-events E$")
        client = subscribed(cluster, "AUTH app any", "PSUBSCRIBE *:set")
        client.lose()
        direct(cluster, "MSET secret 1 own 2")
        assert texts(client.listen()) == ["own"]

    @pytest.mark.pure
    def test_replays_examine_the_messages_of_others_once(self, cluster, monkeypatch):
        clients, examined, group = [], [], event_delivery._grouped
        monkeypatch.setattr(
            event_delivery,
            "_grouped",
            lambda events: group(examined.append(one) or one for one in events),
        )
        for number in range(3):
            clients.append(subscribed(cluster))
            clients[-1].lose()
            direct(cluster, f"PUBLISH c {number}", "PUBLISH other x", "SPUBLISH c x")
        assert [texts(clients[at].listen()) for at in (1, 0, 2)] == [[*"12"], [*"012"], ["2"]]
        assert len(examined) == 9

    def test_a_leader_that_is_behind_lets_the_gateway_try_again(self, cluster):
        client = subscribed(cluster)
        client.lose()
        position = bytearray(client.conversation._position)
        position[frames.HEADER.size] += 1
        client.conversation._position = bytes(position)
        client._connect()
        assert (client.link, client.ended) == (None, None)
        direct(cluster, "PUBLISH c seen")
        direct(cluster, "PUBLISH c missed")
        assert texts(client.listen()) == ["missed"]


class TestGaps:
    @pytest.mark.pure
    @pytest.mark.parametrize(
        ("subscription", "missed"),
        [
            ("SUBSCRIBE c", "PUBLISH c x"),
            ("SSUBSCRIBE c", "SPUBLISH c x"),
            ("PSUBSCRIBE c*", "PUBLISH cc x"),
            ("SUBSCRIBE __keyevent@0__:set", "SET k v"),
        ],
    )
    def test_a_subscriber_beyond_the_ring_is_closed(
        self, cluster, monkeypatch, subscription, missed
    ):
        monkeypatch.setattr(recent_messages, "RECENT_BYTES_MAX", 1000)
        direct(cluster, "CONFIG SET notify-keyspace-events E$")
        client = subscribed(cluster, subscription)
        client.lose()
        direct(cluster, missed, *["PUBLISH other x"] * 20)
        assert_closed(client)

    @pytest.mark.pure
    @pytest.mark.parametrize("subscription", ["SUBSCRIBE c", "PSUBSCRIBE c*"])
    def test_a_flood_on_other_channels_closes_nobody(self, cluster, monkeypatch, subscription):
        monkeypatch.setattr(recent_messages, "RECENT_BYTES_MAX", 1000)
        client = subscribed(cluster, subscription)
        client.lose()
        direct(cluster, *["PUBLISH other x"] * 20, "PUBLISH c 1")
        assert texts(client.listen()) == ["1"]

    @pytest.mark.pure
    def test_a_subscriber_is_closed_if_its_channel_is_forgotten(self, cluster, monkeypatch):
        monkeypatch.setattr(recent_messages, "RECENT_BYTES_MAX", 1000)
        monkeypatch.setattr(recent_messages, "_DROPPED_BYTES_MAX", 1000)
        client = subscribed(cluster)
        client.lose()
        direct(cluster, "PUBLISH c x", *[f"PUBLISH other:{number} x" for number in range(20)])
        assert_closed(client)

    @pytest.mark.parametrize("finally_", ["no", "yes"])
    def test_a_subscriber_is_closed_if_the_setting_was_off(self, cluster, finally_):
        client = subscribed(cluster)
        client.lose()
        direct(
            cluster,
            "CONFIG SET durable-pubsub no",
            "PUBLISH c x",
            f"CONFIG SET durable-pubsub {finally_}",
        )
        assert_closed(client)

    def test_nobody_is_resumed_across_the_message_of_a_node_that_lags(self, cluster):
        client = subscribed(cluster)
        client.lose()
        cluster.server("follower").service.peers.publications.publish(b"c", b"unlogged")
        cluster.sim.run(50)
        assert_closed(client)

    @pytest.mark.pure
    @pytest.mark.parametrize("is_told", [True, False])
    def test_a_dropped_event_closes_the_subscribers(self, cluster, monkeypatch, is_told):
        client = subscribed(cluster)
        monkeypatch.setattr(event_queue, "QUEUED_BYTES_MAX", 1)
        direct(cluster, "PUBLISH other 1", "PUBLISH c 2")
        if not is_told:
            client.lose()
        errors = [reply[:22] for reply in client.listen()]
        assert (errors, client.ended) == (["ERR messages were lost"] * is_told, frames.CLOSE)

    def test_installing_a_snapshot_closes_the_subscribers(self, cluster):
        client, context = cluster.client("follower"), cluster.server("follower").replica.context
        cluster.ask(client, "SUBSCRIBE c")
        context.replace_store(context.store)
        cluster.sim.run(100)
        assert (client.replies()[0][:22], client.transport.closed) == (
            "ERR messages were lost",
            True,
        )

    @pytest.mark.parametrize(
        ("setting", "channel"),
        [("no", "c"), ("yes", "+sdown")],
    )
    def test_a_subscriber_that_could_miss_messages_is_relayed(self, cluster, setting, channel):
        direct(cluster, f"CONFIG SET durable-pubsub {setting}")
        client = ResumedClient(cluster)
        client.ask("PING")
        assert b" resumable=1" in direct(cluster, "CLIENT LIST")[0]
        client.ask(f"SUBSCRIBE {channel}")
        assert client.ended == frames.RELAY
        assert b" resumable=0" in direct(cluster, "CLIENT LIST")[0]


def report(cluster, client):
    ids = " ".join(map(str, client.pool.ids()))
    assert direct(cluster, f"RAFT GATEWAY RESTORED {ids}") == [OK]


def count_within(cluster, asker, duration_ms):
    cluster.sim.run(duration_ms)
    return [reply[1] for reply in asker.replies()]


class TestEndOfTheWait:
    @pytest.mark.parametrize("via", ["leader", "follower"])
    @pytest.mark.parametrize("change", ["kill", "transfer", "silence"])
    def test_pubsub_waits_until_every_gateway_has_reported(self, cluster, via, change):
        clients, old = [subscribed(cluster), subscribed(cluster)], cluster.sim.leader()
        cluster.sim.run(100)
        if change == "transfer":
            direct(cluster, f"RAFT TRANSFER {cluster.server('follower').node.name}")
        elif change == "kill":
            cluster.kill_leader()
        else:
            cut_off(cluster, old.name)
        cluster.sim.run_until(lambda: cluster.sim.leader() not in (None, old))
        cluster.sim.run(100)
        others = set(cluster.servers) - {old.name, cluster.sim.leader().name}
        asker = cluster.client(via) if via == "leader" else Client(cluster.servers[others.pop()])
        cluster.send(asker, "PUBSUB NUMSUB c")
        for client in clients:
            assert count_within(cluster, asker, 200) == []
            client.lose(node_notices=False)
            client.listen(0)
            report(cluster, client)
        assert count_within(cluster, asker, 700 if change == "silence" else 200) == [2]

    def test_the_announcement_of_version_7_keeps_its_format(self, cluster):
        peers, leader = cluster.server("follower").service.peers, cluster.sim.leader().name
        peers.remote_subscriptions.received(leader, COUNTS_V7["settled in term 9"])
        assert cluster.server("follower").service.push.count_delay._announced[0] == 9

    def test_a_gateway_that_does_not_report_is_awaited_for_the_whole_delay(self, cluster):
        prompt, late = subscribed(cluster), subscribed(cluster)
        fail_over(cluster, prompt, late)
        prompt.listen()
        report(cluster, prompt)
        # A gateway also closes sessions that it has not renewed during a long outage.
        direct(cluster, f"RAFT GATEWAY CLOSE {late.pool.ids()[0]}")
        asker = cluster.client("leader")
        cluster.send(asker, "PUBSUB NUMSUB c")
        assert count_within(cluster, asker, DELAY_MS_MIN - 400) == []
        late.listen()
        assert count_within(cluster, asker, 1000) == [2]

    def test_pubsub_waits_for_a_silent_leader_that_had_subscribers_of_its_own(self, cluster):
        client, old = subscribed(cluster), cluster.sim.leader()
        direct(cluster, "SUBSCRIBE c")
        cluster.sim.run(100)
        cut_off(cluster, old.name)
        client.lose(node_notices=False)
        cluster.sim.run_until(lambda: cluster.sim.leader() not in (None, old))
        client.listen()
        report(cluster, client)
        asker = cluster.client("leader")
        cluster.send(asker, "PUBSUB NUMSUB c")
        assert count_within(cluster, asker, 300) == []
        cluster.sim.network.heal()
        assert count_within(cluster, asker, 700) == [2]


class TestAbsentSubscribers:
    def leave(self, cluster, *, is_reset=False):
        client = subscribed(cluster, "SUBSCRIBE c", "PSUBSCRIBE c*")
        client.link.send(COUNTS_V7["away"])
        if not is_reset:
            client.link.connection.eof_received()
        client.lose()
        cluster.sim.run(200)
        return client

    @pytest.mark.parametrize("via", ["leader", "follower"])
    @pytest.mark.parametrize("is_reset", [False, True])
    def test_a_subscriber_counts_once_while_its_gateway_restarts(self, cluster, via, is_reset):
        client = self.leave(cluster, is_reset=is_reset)
        requests = ["PUBSUB NUMSUB c", "PUBSUB NUMPAT", "PUBLISH c m"]
        cluster.sim.run(DELAY_MS_MAX)
        for _ in range(2):
            assert cluster.ask(cluster.client(via), *requests) == [[b"c", 1], 1, 2]
            assert (texts(client.listen(200)), client.ended) == (["m", "m"], None)

    @pytest.mark.parametrize("end", ["time", "transfer"])
    def test_a_subscriber_that_does_not_return_is_forgotten(self, cluster, end):
        self.leave(cluster)
        service = cluster.server("leader").service
        if end == "time":
            cluster.sim.run(ABSENCE_MS_MAX)
        else:
            direct(cluster, f"RAFT TRANSFER {cluster.server('follower').node.name}")
        assert (service.push.subscriptions.channels, service.memory_budget.used) == ({}, 0)

    def test_a_link_that_closes_after_its_successor_was_restored_does_not_count(self, cluster):
        client = subscribed(cluster)
        old = client.link
        old.send(frames.encode_frame(frames.AWAY))
        client.lose(node_notices=False)
        client.listen()
        old.lose()
        assert direct(cluster, "PUBLISH c m") == [1]


class TestCounts:
    @pytest.mark.parametrize("via", ["leader", "follower"])
    def test_pubsub_waits_for_the_restored_subscribers(self, cluster, via):
        client = subscribed(cluster)
        fail_over(cluster, client)
        cluster.sim.run(200)
        plain, queued = cluster.client(via), cluster.client(via)
        cluster.send(plain, "PUBSUB NUMSUB c")
        cluster.send(queued, "MULTI", "PUBSUB NUMSUB c", "EXEC", "SET k v")
        cluster.sim.run(DELAY_MS_MIN / 2)
        client.listen(DELAY_MS_MAX)
        assert (plain.replies(), queued.replies()[2:]) == ([[b"c", 1]], [[[b"c", 1]], OK])

    @pytest.mark.parametrize("via", ["leader", "follower"])
    @pytest.mark.parametrize("fault", ["leader", "link", "both"])
    def test_a_subscriber_that_pubsub_has_overlooked_is_closed(self, cluster, via, fault):
        client = subscribed(cluster)
        client.lose()
        if fault == "leader":
            cluster.kill_leader()
        cluster.sim.run(3500 if fault == "both" else 100)
        assert cluster.ask(cluster.client(via), "PUBSUB NUMSUB c") == [[b"c", 0]]
        cluster.sim.run(100)
        if fault == "both":
            cluster.kill_leader()
        assert_closed(client)

    def test_a_late_subscriber_is_resumed_if_nobody_has_counted_its_channels(self, cluster):
        client = subscribed(cluster)
        direct(cluster, "PUBSUB NUMSUB c", "PUBLISH c 1")
        cluster.sim.run(100)
        fail_over(cluster, client)
        cluster.sim.run(DELAY_MS_MAX + 500)
        direct(cluster, "PUBSUB NUMSUB other")
        assert texts(client.listen()) == ["1"]

    def test_a_subscriber_of_a_silent_leader_counts_once(self, cluster):
        client, old = subscribed(cluster), cluster.sim.leader()
        cluster.ask(cluster.client("leader"), "SUBSCRIBE stays")
        cluster.sim.run(50)
        cut_off(cluster, old.name)
        link = client.link
        client.lose(node_notices=False)
        cluster.sim.run_until(lambda: cluster.sim.leader() not in (None, old))
        client.listen()
        assert direct(cluster, "PUBLISH c x") == [1]
        link.lose()
        cluster.sim.network.heal()
        assert direct(cluster, "PUBSUB NUMSUB c stays") == [[b"c", 1, b"stays", 1]]


class TestCaches:
    @pytest.mark.parametrize(
        ("before", "after"),
        [
            (["CLIENT TRACKING ON"], ["GET k"]),
            (["CLIENT TRACKING ON BCAST PREFIX k"], ["PING"]),
            (["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES"], ["GET k", "GET other"]),
            (["CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", "GET other"], ["GET k"]),
            (["CLIENT TRACKING ON", "MULTI", "GET k"], ["EXEC"]),
        ],
    )
    def test_tracking_continues_with_an_empty_cache(self, cluster, before, after):
        client = subscribed(cluster, "HELLO 3", "SELECT 2", *before)
        fail_over(cluster, client)
        assert client.ask(*after)[0] == FLUSH
        direct(cluster, "SELECT 2", "MSET other 1 k 1")
        assert client.listen() == [[b"invalidate", [b"k"]]]

    @pytest.mark.parametrize(
        ("protocol", "head"), [(2, [b"message", b"__redis__:invalidate"]), (3, [b"invalidate"])]
    )
    def test_a_connection_stays_its_own_target(self, cluster, protocol, head):
        client = subscribed(cluster, f"HELLO {protocol}")
        (number,) = client.ask("CLIENT ID")
        client.ask(f"CLIENT TRACKING ON BCAST REDIRECT {number}", "SUBSCRIBE __redis__:invalidate")
        fail_over(cluster, client)
        assert client.listen()[-1] == [*head, None]
        direct(cluster, "SELECT 2", "SET k 1")
        assert (client.listen(), client.ended) == ([[*head, [b"k"]]], None)

    def test_a_kept_result_is_invalidated_after_its_replay(self, cluster):
        client = subscribed(cluster, "HELLO 3", "CLIENT TRACKING ON", "SET k old")
        client.lose_answer("GET k", "INCR n")
        direct(cluster, "SET k new")
        assert client.replies() == [FLUSH, FLUSH, b"old", 1, FLUSH]


def test_a_client_keeps_its_id(cluster):
    client = ResumedClient(cluster)
    (own,) = client.ask("CLIENT ID")
    fail_over(cluster, client)
    assert client.ask("CLIENT ID") == [own] != ResumedClient(cluster).ask("CLIENT ID")
    unnoticed = client.link
    client.lose(node_notices=False)
    client.start("BLPOP q 0")
    cluster.sim.run(100)
    assert unnoticed.transport.closed
    unnoticed.lose()
    assert (direct(cluster, f"CLIENT UNBLOCK {own}"), client.replies()) == ([1], [None])


def test_notices_need_the_request_resp3_and_a_gateway(cluster):
    request = "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none"
    client = ResumedClient(cluster)
    refusals = client.ask(request)[0], direct(cluster, "HELLO 3", request)[1]
    assert all("unknown subcommand" in one for one in refusals)
    for end in ("CLIENT MAINT_NOTIFICATIONS OFF", "HELLO 2", "RESET"):
        assert client.ask("HELLO 3", request, "PING")[1:] == [OK, b"PONG"]
        client.lose()
        client.ask("PING")
        assert client.conversation.flags == frames.WANTS_NOTICES
        client.ask(end)
        assert client.conversation.flags == 0


def test_the_state_of_a_subscriber_keeps_its_format(cluster):
    state = ast.literal_eval((GOLDEN / "gateway-state-v6.txt").read_text())
    client = ResumedClient(cluster)
    for frame in [*frames.FrameReader().read(state), (14, 0, b"")]:
        client.conversation.receive(*frame)
    while cluster.server("leader").replica.store.applied_index < 50:
        direct(cluster, "PUBLISH c seen")
    direct(cluster, "PUBLISH c 1", "SPUBLISH s 2", "PUBLISH p1 3")
    assert texts(client.listen()) == [*"123"]
    assert client.ask("CLIENT ID") == [2**32 + 99]
    assert client.conversation.flags == frames.WANTS_NOTICES | frames.HAS_CACHE
    assert client.ask("CLIENT TRACKINGINFO")[0][b"prefixes"] == [b"k"]
