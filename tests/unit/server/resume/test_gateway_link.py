"""The rules of docs/internals/gateway.md, on simulated nodes."""

import ast
import random

import pytest

from raftkv.config.schema import Limits
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.kv.apply import gateway_sessions
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import RESULT_LOST, Opcode
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import BATCH_HEAD, encode_batch, encode_frame
from raftkv.seams import SHUTTING_DOWN
from raftkv.server.clients.runs import Run
from tests.support.repo import GOLDEN
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

OK, QUEUED = b"OK", b"QUEUED"


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    yield cluster
    events = [event for server in cluster.servers.values() for event in server.observer.events]
    assert not [event for event in events if event[0].endswith("_failed")]


@pytest.fixture
def client(cluster):
    return ResumedClient(cluster)


@pytest.fixture
def direct(cluster):
    return lambda *requests: cluster.ask(cluster.client("leader"), *requests)


class TestLostAnswers:
    def test_the_next_leader_returns_the_results_without_executing_again(self, cluster, client):
        script = ["EVAL", "return redis.call('INCR', 'n')", "0"]
        client.lose_answer("INCR n", script, "MULTI", "INCR n", "EXEC", "GET n")
        cluster.kill_leader()
        assert client.ask("GET n") == [1, 2, OK, QUEUED, [3], b"3", b"3"]

    def test_a_late_copy_is_not_executed(self, cluster, client, direct):
        client.ask("PING")
        link, late = client.link, []
        link.send = late.append
        client.start("INCR n")
        client.lose(node_notices=False)
        client.start()
        cluster.sim.run(100)
        link.connection.data_received(*late)
        cluster.sim.run(100)
        assert client.replies() == [1]
        link.connection.data_received(*late)
        assert direct("INCR n") == [2]

    def test_no_part_of_an_incomplete_answer_is_passed_on(self, cluster, client, direct):
        direct(["SET", "large", b"x" * 100_000])
        client.start("INCR n", "GET large")
        cluster.sim.run(100)
        del client.link.transport.written[-1:]
        client.receive()
        client.lose()
        assert client.replies() == [1, b"x" * 100_000]

    def test_the_state_in_an_incomplete_answer_is_not_saved(self, cluster, client):
        client.ask("MULTI")
        client.start("INCR n")
        del client.link.transport.written[-1:]
        client.receive()
        client.lose()
        assert client.replies() == [QUEUED]
        client.lose()
        assert client.ask("EXEC") == [[1]]

    def test_a_write_that_has_waited_is_numbered_too(self, client):
        client.ask("PING")
        pipeline = client.link.connection.pipeline
        pipeline.waiting_since_ms = pipeline.clock.now_ms()
        client.lose_answer("INCR n")
        assert client.ask("GET n") == [1, b"1"]

    def test_a_link_that_was_handed_back_proposes_nothing_more(self, cluster, client, direct):
        client.ask("PING")
        pipeline = client.link.connection.pipeline
        requests = [[b"SET", b"k", b"v"]]
        pipeline.proposer.numbering.admit(requests)
        pipeline.proposer.numbering.source.hand_back()
        run = Run(pipeline, requests, 0, 1)
        pipeline.proposer.propose(run, [(int(Opcode.SET), b"k", b"v")], pipeline.begin(run))
        assert run.failure is SHUTTING_DOWN
        assert direct("GET k") == [None]

    @pytest.mark.parametrize("level", ["linearizable", "stale"])
    def test_reads_before_a_write_keep_their_results(self, client, level):
        client.ask(f"RAFT READS {level}", "RPUSH jobs a b")
        client.lose_answer(*["LRANGE jobs 0 -1"] * 100, "DEL jobs")
        assert client.replies() == [[b"a", b"b"]] * 100 + [1]

    def test_a_slow_read_is_answered_before_the_next_write_starts(self, client):
        client.ask("SET a 1")
        client.lose_answer("KEYS *", "DEL a")
        assert client.replies() == [[b"a"], 1]

    def test_an_expired_session_closes_the_client(self, client, direct):
        client.lose_answer("INCR n")
        assert direct(f"RAFT GATEWAY CLOSE {client.conversation.batch.session.id}") == [[1]]
        assert (client.replies(), client.ended) == ([], frames.CLOSE)
        assert direct("GET n") == [b"1"]

    @pytest.mark.parametrize("requests", [["INCR n"], ["MULTI", "INCR n", "EXEC"], ["BLPOP q 0"]])
    def test_an_executed_write_is_never_reported_as_denied(self, cluster, client, requests):
        cluster.set_user("app", "~* +@all")
        client.ask("AUTH app any", "RPUSH q a")
        client.lose_answer(*requests)
        cluster.set_user("app", "-@write")
        assert (client.replies(), client.ended) == ([], frames.CLOSE)

    @pytest.mark.parametrize(
        ("requests", "replies"),
        [
            (["SET k 1"], [OK]),
            (["BRPOPLPUSH jobs taken 0"], [b"a"]),
            (["MULTI", "SET k 1", "EXEC"], [OK, QUEUED, [OK]]),
        ],
    )
    def test_a_write_is_replayed_at_maxmemory(self, client, direct, requests, replies):
        direct("CONFIG SET maxmemory 10000", "RPUSH jobs a")
        client.lose_answer(*requests)
        direct(["SET", "v", b"x" * 20_000])
        assert client.replies() == replies
        assert client.ask("SET w 1")[0].startswith("OOM")


JOB = b"x" * 1_200_000
TAKE = ["EVAL", "return redis.call('LPOP', 'q')", "0"]


@pytest.mark.slow
class TestLargeResults:
    @pytest.fixture
    def no_room(self, monkeypatch):
        monkeypatch.setattr(gateway_sessions, "LARGE_RESULTS_BYTES_MAX", 0)

    @pytest.mark.parametrize(
        ("requests", "replies"),
        [
            (["LPOP q"], [JOB]),
            (["BRPOP q 0"], [[b"q", JOB]]),
            ([TAKE], [JOB]),
            (["MULTI", "LPOP q", "EXEC"], [OK, QUEUED, [JOB]]),
            (["MULTI", "LINDEX q 0", "EXEC", "DEL q"], [OK, QUEUED, [JOB], 1]),
            ([*["LINDEX q 0"] * 5, "DEL q"], [*[JOB] * 5, 1]),
        ],
        ids=["pop", "blocking", "script", "transaction", "read", "pipeline"],
    )
    def test_the_next_leader_returns_a_large_result(self, cluster, client, requests, replies):
        client.ask("SELECT 2", ["RPUSH", "q", JOB])
        client.lose_answer(*requests)
        cluster.kill_leader()
        assert client.ask("EXISTS q") == [*replies, 0]

    @pytest.mark.pure
    @pytest.mark.parametrize("before", [[], ["INCR n"]])
    def test_a_transaction_that_only_reads_runs_again(self, cluster, client, no_room, before):
        client.ask(["SET", "v", b"x" * 12_000])
        client.lose_answer(*before, *["MULTI", *["GET v"] * 100, "PING", "EXEC"] * 2)
        assert cluster.server("leader").replica.store.status.session_bytes < 1000
        assert client.replies()[-1] == [*[b"x" * 12_000] * 100, b"PONG"]
        assert client.ask("INCR n") == [1 + len(before)]

    @pytest.mark.parametrize("queued", [["MULTI", "INCR n"], ["MULTI", "INCR n", "MULTI"]])
    def test_a_transaction_whose_write_came_in_an_earlier_batch_runs_once(self, client, queued):
        client.ask(*queued)
        client.lose_answer("GET n", "EXEC")
        assert (client.replies()[-1], client.ask("GET n")) == ([1, b"1"], [b"1"])

    def test_a_script_that_only_reads_runs_again_and_its_reply_is_not_logged(self, cluster, client):
        script = ["EVAL", "return redis.call('GET', 'v')", "0"]
        client.ask(script, ["SET", "v", JOB])
        client.lose_answer(script)
        assert cluster.server("leader").replica.store.status.session_bytes < 1000
        assert client.replies() == [JOB]

    @pytest.mark.pure
    @pytest.mark.parametrize("take", ["LPOP q", TAKE])
    def test_without_room_a_result_is_returned_and_only_its_replay_fails(
        self, client, no_room, take
    ):
        assert client.ask(["RPUSH", "q", JOB, JOB], take) == [2, JOB]
        client.lose_answer(take, "INCR n")
        assert client.ask("EXISTS q") == [RESULT_LOST.message, 1, 0]

    @pytest.mark.pure
    @pytest.mark.parametrize(
        ("last", "first"),
        [("INCR n", "NOTAPPLIED fenced"), ("INCR", JOB)],
        ids=["executed", "refused"],
    )
    def test_without_room_a_read_runs_again_unless_a_later_write_was_executed(
        self, client, no_room, last, first
    ):
        client.ask(["SET", "v", JOB])
        client.lose_answer("GET v", last)
        assert client.replies()[0] == first


EVENTS = "notify-keyspace-events"


class TestAdministration:
    def test_a_connection_stays_resumable_after_settings_and_resets(self, cluster, client):
        requests = [f"CONFIG SET {EVENTS} Ex", "CONFIG SET hz 5 timeout 0", "CONFIG RESETSTAT"]
        requests += ["SLOWLOG RESET", "LATENCY RESET", "MEMORY PURGE", "ACL LOG RESET", "SAVE"]
        assert client.ask(*requests) == [OK, OK, OK, OK, 0, OK, OK, OK]
        client.lose_answer("INCR n")
        cluster.kill_leader()
        assert client.ask(f"CONFIG GET {EVENTS}") == [1, [EVENTS.encode(), b"xE"]]

    @pytest.mark.parametrize(
        ("request_", "reply"),
        [
            ("CLIENT KILL ID 999999", 0),
            ("CLIENT UNBLOCK 999999", 0),
            ("CLIENT PAUSE 1 WRITE", OK),
            ("ACL SETUSER other on >secret", OK),
            ("ACL DELUSER nobody", 0),
            (f"RAFT CONFIG RESET {EVENTS}", OK),
        ],
    )
    def test_a_connection_is_resumable_again_after_it_has_acted_on_others(
        self, cluster, client, request_, reply
    ):
        client_id = client.ask("SELECT 2", "CLIENT ID")[1]
        assert client.ask("INCR n", request_, request_, "INCR n") == [1, reply, reply, 2]
        client.lose_answer("INCR n")
        cluster.kill_leader()
        assert client.ask("CLIENT ID") == [3, client_id]

    def test_a_request_that_acts_on_others_runs_only_once_the_gateway_would_not_resend_it(
        self, cluster, client, direct
    ):
        client.lose_answer("ACL SETUSER other on")
        while client.conversation.is_protected:
            assert b"other" not in direct("ACL USERS")[0]
            client.start()
            cluster.sim.run_until(client.receive)
        client.start()
        cluster.sim.run(100)
        assert b"other" in direct("ACL USERS")[0]
        assert client.conversation.link_lost(0) == "unprotected"

    def test_the_failure_of_a_request_that_acts_on_others_is_passed_on(self, cluster, client):
        follower = cluster.server("follower").node
        follower.crash(power_cut=False)
        cluster.sim.run(1000)
        error, count = client.ask(f"RAFT ON {follower.name} CLIENT KILL ID 7", "INCR n")
        assert (error.split()[:2], count) == (["NOTAPPLIED", follower.name], 1)

    def test_a_transaction_that_acts_on_others_is_relayed(self, client):
        assert client.ask("MULTI", "CLIENT KILL ID 999999") == [OK]
        assert client.ended == frames.RELAY

    def test_a_resent_setting_does_not_undo_a_later_one(self, cluster, client, direct):
        client.lose_answer(f"CONFIG SET {EVENTS} Ex timeout 77")
        direct(f"CONFIG SET {EVENTS} Kg")
        cluster.kill_leader()
        reply, events, timeout = client.ask(f"CONFIG GET {EVENTS}", "CONFIG GET timeout")
        assert (reply, events[1], timeout[1]) == (OK, b"gK", b"77")

    def test_a_late_copy_of_a_setting_is_not_executed(self, cluster, client, direct):
        client.ask("INCR n")
        link, late = client.link, []
        link.send = late.append
        client.start(f"CONFIG SET {EVENTS} Ex")
        client.lose(node_notices=False)
        assert client.ask(f"CONFIG SET {EVENTS} Kg") == [OK, OK]
        link.connection.data_received(*late)
        cluster.sim.run(100)
        assert direct(f"CONFIG GET {EVENTS}")[0][1] == b"gK"

    def test_an_unknown_outcome_of_a_setting_is_not_passed_on(self, cluster, client):
        client.start(f"CONFIG SET {EVENTS} Ex")
        batches = cluster.server("leader").replica.writes.batches
        assert client.link.connection.pipeline.backlog.is_stopped
        while not batches.pending:
            cluster.sim.run(0.01)
        batches.expire(1 << 60)
        assert client.replies() == [OK]

    def test_a_setting_that_a_deposed_leader_holds_is_not_forwarded(self, cluster, client):
        client.ask("PING")
        old = cluster.server("leader")
        cluster.send(
            cluster.client("leader"), f"RAFT TRANSFER {cluster.server('follower').node.name}"
        )
        client.start(f"CONFIG SET {EVENTS} Ex")
        cluster.sim.run(300)
        assert (client.replies(), old.service.statistics.forwards_sent) == ([OK], 0)


class TestBlocking:
    def test_a_replayed_pop_does_not_wait_behind_other_clients(self, cluster, client, direct):
        client.start("BRPOP jobs 5")
        cluster.sim.run(100)
        direct("LPUSH jobs a")
        client.lose_answer()
        cluster.send(cluster.client("leader"), "BRPOP jobs 0")
        assert client.replies() == [[b"jobs", b"a"]]

    def test_a_pop_waits_only_for_the_rest_of_its_timeout(self, cluster, client):
        client.start("BRPOP jobs 3")
        started_ms = cluster.sim.world.now_ms
        cluster.sim.run(2000)
        client.lose()
        assert client.replies() == [None]
        assert 2900 < cluster.sim.world.now_ms - started_ms < 3300

    def test_the_waiter_of_a_lost_link_takes_no_element(self, cluster, client, direct):
        client.start("BRPOP jobs 5")
        cluster.sim.run(100)
        client.lose(node_notices=False)
        client.start()
        cluster.sim.run_until(client.receive)
        direct("LPUSH jobs a")
        assert client.replies() == [[b"jobs", b"a"]]

    def test_a_stream_reader_gets_what_was_added_in_the_gap(self, cluster, client, direct):
        client.ask("SELECT 3", "XADD s 1 f old")
        client.start("XREAD BLOCK 3000 STREAMS s $")
        cluster.sim.run(100)
        client.receive()
        client.lose()
        direct("SELECT 3", "XADD s 2 f new")
        assert client.replies() == [[[b"s", [[b"2-0", [b"f", b"new"]]]]]]

    def test_a_pop_outlasts_any_number_of_links(self, cluster, client, direct):
        client.start("BRPOP jobs 0")
        for _ in range(20):
            client.lose()
            for _ in range(2):
                client.start()
                cluster.sim.run(50)
                client.receive()
        direct("LPUSH jobs a")
        assert client.replies() == [[b"jobs", b"a"]]


class TestLeadership:
    @pytest.mark.parametrize("request_", ["BRPOP jobs 0", "INCR n"])
    def test_a_draining_node_closes_without_a_reply(self, cluster, client, request_):
        client.start(request_)
        cluster.server("leader").service.drain()
        cluster.sim.run(100)
        assert (client.link.transport.written, client.link.transport.closed) == (b"", True)

    def test_a_former_leader_forwards_nothing(self, cluster, client, direct, monkeypatch):
        client.ask("PING")
        services = cluster.server("leader").service.client_services
        monkeypatch.setattr(services, "hand_back_to_gateways", lambda: None)
        direct(f"RAFT TRANSFER {cluster.server('follower').node.name}")
        client.start("INCR n")
        cluster.sim.run(200)
        client.lose()
        assert client.replies() == [1]

    def test_an_unknown_outcome_is_not_passed_on(self, cluster, client):
        client.start("INCR n")
        server = cluster.server("leader")
        batches = server.replica.writes.batches
        while not batches.pending:
            cluster.sim.run(0.01)
        batches.expire(1 << 60)
        assert client.replies() == [1]


class TestState:
    def test_settings_move_to_the_next_leader(self, cluster, client, direct):
        direct("ACL SETUSER app on >secret ~* +@all -@admin")
        client.ask("HELLO 3 AUTH app secret SETNAME w1", "SELECT 2", "RAFT READS lease")
        client.ask("CLIENT SETINFO LIB-NAME lib", "HSET h a 1")
        client.lose()
        cluster.kill_leader()
        fields, level, line = client.ask("HGETALL h", "RAFT READS", "CLIENT INFO")
        assert (fields, level) == ({b"a": b"1"}, b"lease")
        assert {b"user=app", b"name=w1", b"lib-name=lib", b"addr=10.0.0.9:7"} <= set(line.split())

    @pytest.mark.parametrize(("other", "result"), [("k", None), ("j", [1])])
    def test_a_watch_of_a_missing_key_moves_too(self, cluster, client, direct, other, result):
        client.ask("WATCH k", "MULTI", "INCR n")
        client.lose()
        direct(f"SET {other} 1")
        direct(f"DEL {other}")
        cluster.kill_leader()
        assert client.ask("EXEC") == [result]

    @pytest.mark.parametrize(("other", "result"), [("SET k 2", None), ("SET j 2", [1, 2])])
    def test_a_watch_sees_what_changed_in_the_gap(self, client, direct, other, result):
        client.ask("SET k 1", "WATCH k", "MULTI", "INCR n")
        client.lose()
        direct(other)
        client.ask("INCR n")
        client.lose_answer("EXEC")
        assert client.replies() == [result]

    @pytest.mark.parametrize(
        "change",
        [
            ["ACL SETUSER app resetpass >other"],
            ["ACL SETUSER app off"],
            ["ACL DELUSER app", "ACL SETUSER app on >secret ~* +@all"],
        ],
    )
    @pytest.mark.parametrize("login", ["AUTH app secret", "AUTH app:secret"])
    def test_a_revoked_login_is_not_restored(self, client, direct, change, login):
        direct("ACL SETUSER app on >secret ~* +@all")
        assert client.ask(login) == [OK]
        client.lose()
        direct(*change)
        assert (client.ask("GET k"), client.ended) == ([], frames.CLOSE)

    @pytest.mark.parametrize("login", ["AUTH app:se:cret", "HELLO 3 AUTH default app:se:cret"])
    def test_a_password_that_names_its_user_is_saved_as_that_login(
        self, cluster, client, direct, login
    ):
        direct("ACL SETUSER app on >se:cret ~* +@all")
        client.ask(login)
        state = client.conversation.saved_state()
        assert b"se:cret" in state
        assert b"app:" not in state
        client.lose()
        cluster.kill_leader()
        assert client.ask("ACL WHOAMI") == [b"app"]

    def test_a_login_of_default_is_restored_after_its_password_came_to_name_a_user(
        self, cluster, direct
    ):
        cluster.set_user("gateway", "+raft")
        client = ResumedClient(cluster, "gateway")
        direct("ACL SETUSER default >app:secret")
        assert client.ask("AUTH default app:secret") == [OK]
        direct("AUTH app:secret", "ACL SETUSER app on >secret +@all", "ACL SETUSER default nopass")
        client.lose()
        assert client.ask("ACL WHOAMI") == [b"default"]


class TestPermissions:
    def test_an_application_cannot_act_as_a_gateway(self, cluster):
        cluster.set_user("app", "~* +@all -@admin")
        assert "NOPERM" in cluster.ask(cluster.client("leader", "app"), "RAFT GATEWAY OPEN 1")[0]

    def test_a_client_does_not_inherit_the_login_of_the_gateway(self, cluster, direct):
        cluster.set_user("gateway", "~* +@all")
        direct("ACL SETUSER default off")
        assert ResumedClient(cluster, "gateway").ask("GET k")[0].startswith("NOAUTH")

    def test_clients_that_share_a_session_keep_their_replies_and_rights(self, cluster, client):
        cluster.set_user("app", "~own +@all")
        other = ResumedClient(cluster, pool=client.pool)
        other.ask("AUTH app any")
        assert client.ask("SET secret s", "GETDEL secret") == [OK, b"s"]
        other.lose_answer("INCR own", "GETDEL secret")
        count, denial = other.replies()
        assert (count, denial[:6]) == (1, "NOPERM")

    def test_kept_results_are_out_of_reach_of_other_clients(self, client, direct):
        client.lose_answer("INCR n")
        id_, n = client.conversation.batch.session.id, client.conversation.batch.session.first
        replies = direct(
            f"KV OUTCOME {id_} {n}", f"KV ONCE {id_} {n} {n} INCR n", f"KV SESSION CLOSE {id_}"
        )
        assert replies == ["UNKNOWN session expired"] * 2 + [0]
        assert client.replies() == [1]

    def test_a_session_that_is_granted_twice_leaks_no_reply(self, cluster, client):
        pool = SessionPool(lambda: None)
        pool.add([1], 0)
        assert client.ask("SET secret s", "GETDEL secret") == [OK, b"s"]
        assert ResumedClient(cluster, pool=pool).ask("INCR n", "INCR n") in ([], [1, 2])

    def test_sessions_outlive_a_change_of_the_gateways_user(self, cluster, client):
        cluster.set_user("gateway", "+raft|gateway")
        assert ResumedClient(cluster, "gateway", client.pool).ask("INCR n") == [1]

    def test_a_gateway_cannot_use_the_session_of_a_client(self, direct):
        (id_,) = direct("KV SESSION OPEN")
        assert direct(f"RAFT GATEWAY RENEW {id_} 9") == [["UNKNOWN session expired"]]

    def test_a_gateway_that_loses_its_permission_loses_its_links(self, cluster):
        cluster.set_user("gateway", "+raft|gateway")
        client = ResumedClient(cluster, "gateway")
        assert client.ask("INCR n") == [1]
        cluster.set_user("gateway", "-@all")
        assert client.link.transport.closed

    def test_only_an_allowed_command_turns_the_connection_into_a_relay(self, cluster, client):
        cluster.set_user("app", "~* &* +@all -@admin")
        replies = client.ask("AUTH app any", "MONITOR", "INCR n", "SUBSCRIBE +sdown")
        assert (replies[1][:6], replies[2:], client.ended) == ("NOPERM", [1], frames.RELAY)

    @pytest.mark.parametrize("request_", ["KV WATCH KEY k", "KV ONCE 2 1 1 INCR n"])
    def test_a_bound_user_is_relayed_for_a_command_in_its_database(self, cluster, client, request_):
        cluster.set_user("app", "~* &* +@all -@admin db=5")
        assert client.ask("AUTH app any", "SELECT 5", request_) == [OK, OK]
        assert client.ended == frames.RELAY

    def test_a_bound_user_stays_resumable_if_its_database_is_denied(self, cluster, client):
        cluster.set_user("app", "+@all -@admin db=5 (~* +@all -@admin db=0)")
        replies = client.ask("AUTH app any", "SELECT 5", "KV WATCH KEY k")
        assert (replies[2][:6], client.ended) == ("NOPERM", None)


class TestLimits:
    def test_a_reserved_key_name_is_refused(self, client, direct):
        request = [b"SET", prefix_of(1) + b"k", b"v"]
        assert client.ask(request) == direct(request) != [OK]

    def test_a_pause_delays_the_answer(self, cluster, client, direct):
        direct("CLIENT PAUSE 500 WRITE")
        client.start("GET n", "INCR n")
        cluster.sim.run(300)
        assert not client.link.transport.written
        cluster.sim.run(300)
        client.lose_answer()
        assert client.replies() == [None, 1]

    def test_a_quota_refuses_new_requests_but_no_replay(self):
        cluster = ServedCluster(limits=Limits(user_exceptions="app commands_per_second_max=10"))
        cluster.set_user("app", "~* +@all")
        client, other = ResumedClient(cluster), ResumedClient(cluster)
        client.ask("AUTH app any")
        other.ask("AUTH app any")
        client.lose_answer(*["INCR n"] * 100)
        assert other.ask("INCR n")[0].startswith("NOTAPPLIED")
        assert client.replies() == [*range(1, 101)]

    def test_resuming_is_neither_charged_to_a_rate_limit_nor_stopped_by_it(self):
        cluster = ServedCluster(limits=Limits(address_commands_per_second_max=2))
        client = ResumedClient(cluster)
        client.start("BLPOP jobs 1")
        for _ in range(8):
            client.lose()
            client.start()
            cluster.sim.run_until(client.receive)
            client.start()
            assert client.link.transport.reading
        assert client.replies() == [None]

    def test_the_rest_of_a_batch_is_charged_once(self):
        cluster = ServedCluster(limits=Limits(user_input_bytes_per_second_max=100_000))
        requests = ["MEMORY USAGE k", ["SET", "k", b"x" * 5000]] * 10
        assert ResumedClient(cluster).ask(*requests)[1::2] == [OK] * 10
        assert cluster.server("leader").service.statistics.reads_delayed == 0

    def test_a_pause_does_not_hide_the_leader_from_the_gateway(self, direct):
        direct("CLIENT PAUSE 60000 ALL")
        assert direct("RAFT GATEWAY OPEN 1") == [[1]]

    def test_a_killed_client_is_not_resumed(self, client, direct):
        client.ask("PING")
        assert direct("CLIENT KILL ADDR 10.0.0.9:7") == [1]
        client.receive()
        assert client.ended == frames.CLOSE

    @pytest.mark.parametrize(
        "data",
        [
            b"*1\r\n$4\r\nPING\r\n",
            frames.HEADER.pack(frames.MARK, frames.BATCH, 1, 1 << 40),
            encode_frame(99),
            encode_frame(frames.BATCH, 1),
            encode_frame(frames.BATCH, 2, BATCH_HEAD.pack(0, 1, 0) + b"PING\r\n"),
            encode_frame(frames.BATCH, 1, BATCH_HEAD.pack(1, -1, 0) + b"INCR n\r\n"),
            encode_batch(frames.BATCH, 0, 0, 1, 0, b"PING\r\n"),
            b"!" + encode_batch(frames.BATCH, 1, 0, 1, 0, b"PING\r\n")[1:],
            encode_frame(frames.SETTINGS, 0, b"\x90"),
            encode_frame(frames.OPTIONS, 0, b"\x91\x01"),
            encode_frame(frames.SUBSCRIPTION, 1, b"\x03c"),
            encode_frame(frames.POSITION, 0, b"short"),
        ],
    )
    def test_a_malformed_frame_closes_the_client(self, client, data):
        client.ask("PING")
        client.link.send(data)
        client.receive()
        assert (client.replies()[0][:18], client.ended) == ("ERR Protocol error", frames.CLOSE)


class TestChangingDatabases:
    REQUESTS = [one for n in range(200) for one in (f"SELECT {n % 2}", f"INCRBY n {1 + n % 2}")]
    REPLIES = [one for n in range(200) for one in (OK, (n // 2 + 1) * (1 + n % 2))]

    @pytest.mark.parametrize("via", ["gateway", "leader", "follower"])
    def test_writes_to_two_databases_share_their_entries(self, cluster, client, via):
        store = cluster.sim.leader().replica.store
        client.ask("PING")
        before = store.applied_index
        if via == "gateway":
            assert client.ask(*self.REQUESTS) == self.REPLIES
        else:
            assert cluster.ask(cluster.client(via), *self.REQUESTS) == self.REPLIES
        assert store.applied_index - before <= 3

    @pytest.mark.parametrize("delay_ms", [0, 1, 2, 3, 5, 100])
    def test_they_are_executed_once_through_a_failover(self, cluster, client, direct, delay_ms):
        client.ask("SELECT 5")
        client.start("INCR n", *self.REQUESTS, "SELECT 3", "GET n")
        cluster.sim.run(delay_ms)
        client.lose(node_notices=False)
        cluster.kill_leader()
        assert client.ask("INCR n") == [1, *self.REPLIES, OK, None, 1]
        reads = [one for n in (0, 1, 3, 5) for one in (f"SELECT {n}", "GET n")]
        assert direct(*reads)[1::2] == [b"100", b"200", b"1", b"1"]

    def test_a_follower_returns_the_keys_of_each_database_by_their_names(self, cluster):
        steps = ("SELECT {}", "RPUSH q a b", "LMPOP 1 q LEFT", "KEYS *")
        requests = [one.format(n) for n in (0, 1, 0, 2) for one in steps]
        replies = cluster.ask(cluster.client("follower"), *requests)
        assert ({one[0] for one in replies[2::4]}, replies[3::4]) == ({b"q"}, [[b"q"]] * 4)

    def test_a_refused_select_ends_the_pipeline(self, cluster, client, direct):
        cluster.set_user("app", "~* +@all -select +select|1")
        replies = client.ask("AUTH app any", "SELECT 1", "INCR n", "SELECT 2", "INCR n")
        assert (replies[:3], replies[3][:6], len(replies)) == ([OK, OK, 1], "NOPERM", 4)
        assert direct("SELECT 1", "GET n", "SELECT 2", "GET n") == [OK, b"1", OK, None]


def test_a_value_that_looks_like_a_batch_and_arrives_alone_is_not_executed(client):
    value = encode_batch(frames.BATCH, 1, 0, 1, 0, b"INCR n\r\n")
    client.ask("PING")
    send = client.link.send
    client.link.send = lambda data: [send(part) for part in data.partition(value) if part]
    assert client.ask(["SET", "k", value], "GET k", "GET n") == [OK, value, None]


@pytest.mark.parametrize("announced", ["", "6 g", "7 g"], ids=["0.4.0", "0.5.0", "0.6.0"])
def test_an_older_gateway_is_told_to_upgrade(direct, announced):
    ((cluster_id, *_, protocol, _, _),) = direct("RAFT GATEWAY INFO")
    assert protocol == frames.PROTOCOL
    assert direct(f"RAFT GATEWAY CONNECT {cluster_id.decode()} 6379 10.0.0.9 7 0 {announced}") == [
        "ERR the gateway is too old for this cluster: upgrade it to 0.7.0 or later"
    ]


def test_the_frames_keep_their_format(cluster, client):
    cluster.set_user("app", "~* &* +@all")
    client.start()
    path = GOLDEN / "gateway-frames-v8.txt"
    lines = [*map(ast.literal_eval, path.read_text().splitlines())]
    for sent, expected in zip(lines[::2], lines[1::2], strict=True):
        client.link.transport.written.clear()
        client.link.send(sent)
        cluster.sim.run(200)
        assert client.link.transport.written == expected


REQUESTS = [
    *(
        "INCR n",
        "GET n",
        "SET n 5",
        "SET m 1",
        "MGET n m",
        "RPUSH q a b",
        "LRANGE q 0 -1",
        "DEL q n",
    ),
    *("MULTI", "EXEC", "EXEC", "DISCARD", "WATCH n", "UNWATCH", "PING", "PUBLISH c m", "KEYS n"),
    *("BLPOP q 0.01", "LMPOP 1 q LEFT", "DBSIZE", "NONSENSE", "GET", "INCRBY n x", "FLUSHDB"),
    *("CLIENT SETNAME a", "CLIENT GETNAME", "XADD s 1-* f v", "XREAD STREAMS s 0", "SET denied 1"),
    ["EVAL", "redis.call('PUBLISH', 'c', 'm') return redis.call('INCR', 'n')", "0"],
]


@pytest.mark.parametrize(
    "seed",
    [pytest.param(4_500_000 + n, marks=[pytest.mark.long] if n else []) for n in range(100)],
)
def test_replies_do_not_depend_on_when_links_are_lost(seed):
    chance = random.Random(seed)
    cluster = ServedCluster(seed, Limits(pipeline_commands_max=chance.choice([4, 1000])))
    cluster.set_user("app", "~? &* +@all -@admin")
    client, plain = ResumedClient(cluster), cluster.client("leader", "app")
    client.ask("AUTH app any", f"SELECT {seed % 2}")
    cluster.ask(plain, "SELECT 2")
    pipelines = [chance.choices(REQUESTS, k=chance.randint(1, 12)) for _ in range(40)]
    expected = [cluster.ask(plain, *requests) for requests in pipelines]
    for number, requests in enumerate(pipelines):
        client.start(*requests)
        while client.conversation.queue.requests and not client.ended:
            client.start()
            cluster.sim.run(chance.expovariate(0.2))
            if number > 20 and all(node.alive for node in cluster.sim.nodes.values()):
                client.lose()
                cluster.kill_leader()
            elif chance.random() < 0.3 and client.conversation.losses < 5:
                client.lose(node_notices=chance.random() < 0.5)
            else:
                client.receive()
        assert client.replies() == expected[number], requests
