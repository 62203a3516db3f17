"""Before the gateway closes a client, each unanswered request gets an error that is true."""

import contextlib
import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import hiredis
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from raftkv.client.protocol import split_address
from raftkv.contrib import redis as contrib
from raftkv.gateway.resume import conversation, resumer, session_pool
from tests.support.cluster.gateways import ClusterGateway, serving
from tests.support.cluster.processes import WAIT_S
from tests.support.cluster.wire import Wire, encode, take_replies
from tests.support.programs import require_node_package
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

INCR = encode("INCR", "n")
# It keeps sending, also at the moment when its connection closes.
IOREDIS = """
const client = new (require("ioredis"))(+process.argv[1], "127.0.0.1").on("error", () => {});
const outcomes = [], say = (value) => console.log(JSON.stringify(value));
const count = (key) => client.incr(key).catch((error) => error.message.split(" ")[0]);
client.ping().then(() => say("ready"));
process.stdin.once("data", async () => {
  const first = count("ioredis");
  const timer = setInterval(() => outcomes.push(count("busy"), count("busy"), count("busy")), 5);
  say("sent");
  say(await first);
  clearInterval(timer);
  say((await Promise.all(outcomes)).filter(Number.isInteger).length);
  process.exit();
});
"""


@pytest.fixture(scope="module", autouse=True)
def gateway_user(cluster):
    cluster.wait_for_leader().call("ACL", "SETUSER", "gateway", "on", "nopass", "+raft")


@contextlib.contextmanager
def connected(node, **options):
    with serving([node.client], **options) as (gateway, statistics), Wire(gateway.address) as wire:
        assert wire.call("PING") == b"PONG"
        yield wire, statistics


def last_replies(wire):
    """Return the replies until the connection closes; of an error, only its code."""
    data, reader = wire.read_to_end(), hiredis.Reader(replyError=lambda text: text.split()[0])
    return take_replies(reader, data)


def send_in_doubt(node, wire, statistics):
    """Have two writes wait in a frozen node, and a third in the gateway."""
    node.pause()
    wire.send(INCR * 2)
    wait_until(lambda: statistics().buffer_bytes > len(INCR) * 2)
    before = statistics().buffer_bytes
    wire.send(INCR)
    wait_until(lambda: statistics().buffer_bytes > before)


def test_at_the_deadline_requests_in_doubt_are_unknown_and_the_others_are_refused(node):
    with connected(node, hold_s=0.5) as (wire, statistics), Wire(wire.address) as later:
        assert later.call("PING") == b"PONG"
        send_in_doubt(node, wire, statistics)
        node.kill()
        assert last_replies(wire) == ["UNKNOWN", "UNKNOWN", "NOTAPPLIED"]
        # More than the gateway reads, from a client that reads nothing before it has sent all.
        later.send(encode("SET", "k", "v" * 100) * 100_000)
        assert last_replies(later) == ["CLUSTERDOWN"] * 100_000


def test_a_gateway_that_stops_says_what_is_in_doubt(node):
    with contextlib.ExitStack() as stack:
        with serving([node.client]) as (gateway, statistics):
            wire = stack.enter_context(Wire(gateway.address))
            assert wire.call("PING") == b"PONG"
            send_in_doubt(node, wire, statistics)
        assert last_replies(wire) == ["UNKNOWN", "UNKNOWN", "NOTAPPLIED"]
    node.resume()


def test_a_gateway_that_stops_gives_no_error_to_a_worker_whose_wait_has_ended(node):
    with contextlib.ExitStack() as stack:
        with serving([node.client]) as (gateway, _):
            wire = stack.enter_context(Wire(gateway.address))
            wire.send(encode("BRPOP", "jobs", 0))
            wait_until(lambda: int(node.info("clients")["blocked_clients"]))
        assert last_replies(wire) == []


def test_a_gateway_that_stops_refuses_a_wait_behind_a_write_lest_both_be_resent(node):
    with contextlib.ExitStack() as stack:
        with serving([node.client]) as (gateway, _):
            wire = stack.enter_context(Wire(gateway.address))
            wire.send(INCR + encode("BRPOP", "jobs", 0))
            wait_until(lambda: int(node.info("clients")["blocked_clients"]))
        assert last_replies(wire) == [1, "NOTAPPLIED"]


def test_a_waiting_worker_that_the_node_kills_gets_no_error(node):
    with connected(node) as (wire, _):
        client_id = wire.call("CLIENT", "ID")
        wire.send(encode("BRPOP", "jobs", 0))
        wait_until(lambda: int(node.info("clients")["blocked_clients"]))
        node.call("CLIENT", "KILL", "ID", client_id)
        assert last_replies(wire) == []


def test_the_adapter_for_redis_py_takes_the_last_errors_for_a_lost_connection(node):
    with serving([node.client], hold_s=0.5) as (gateway, _):
        host, port = split_address(gateway.address)
        pool = contrib.ConnectionPool(host=host, port=port, retry=Retry(NoBackoff(), 0))
        with redis.Redis.from_pool(pool) as store, ThreadPoolExecutor() as threads:
            popped = threads.submit(store.brpop, "jobs")
            wait_until(lambda: int(node.info("clients")["blocked_clients"]))
            node.kill()
            assert isinstance(popped.exception(WAIT_S), redis.ConnectionError)


def test_a_client_that_is_closed_for_its_memory_is_told_what_is_in_doubt(node, monkeypatch):
    monkeypatch.setattr(resumer, "BUFFER_BYTES_MAX", 1 << 19)
    with connected(node) as (wire, statistics):
        send_in_doubt(node, wire, statistics)
        wire.send(encode("SET", "k", "v" * 10_000) * 80)
        assert last_replies(wire) == ["UNKNOWN"] * 2 + ["NOTAPPLIED"] * 81
        node.resume()


def test_a_request_without_a_session_is_unknown_when_its_node_dies(node, monkeypatch):
    monkeypatch.setattr(session_pool, "SESSIONS_MAX", 0)
    with connected(node) as (wire, statistics):
        send_in_doubt(node, wire, statistics)
        node.kill()
        assert last_replies(wire) == ["UNKNOWN", "UNKNOWN", "NOTAPPLIED"]


def test_only_the_request_that_acts_on_others_is_unprotected(node):
    with connected(node) as (wire, _):
        replies = wire.pipeline([("ACL", "SETUSER", "other", ">pw"), ("CLIENT", "KILL", "ID", 7)])
        assert replies == [b"OK", 0]
        node.kill()
        node.start()
        assert wire.call("INCR", "n") == 1


def test_a_client_that_the_node_kills_is_told_what_is_in_doubt(node):
    with connected(node) as (wire, _):
        client_id = wire.call("CLIENT", "ID")
        wire.send(INCR + encode("BRPOP", "jobs", 0))
        wait_until(lambda: int(node.info("clients")["blocked_clients"]))
        node.call("CLIENT", "KILL", "ID", client_id)
        assert last_replies(wire) == [1, "UNKNOWN"]


def test_an_answer_that_breaks_off_gets_errors_only_after_a_whole_reply(node, monkeypatch):
    monkeypatch.setattr(conversation, "ANSWER_BYTES_MAX", 1 << 20)
    value = b"x" * 500_000
    node.call("SET", "v", value)
    with connected(node) as (wire, statistics):
        wire.send(encode("GET", "v") * 100)
        wait_until(lambda: statistics().buffer_bytes > 2 << 20)
        node.kill()
        replies = last_replies(wire)
    whole = replies.count(value)
    assert 0 < whole < 100
    assert replies[whole:] == ["UNKNOWN"] * (100 - whole)


def test_a_request_stays_in_doubt_across_a_restart(cluster, node):
    with ClusterGateway(cluster) as gateway:
        gateway.wait_until_ready()
        with Wire(gateway.address) as wire:
            assert wire.call("PING") == b"PONG"
            node.pause()
            wire.send(INCR)
            gateway.restart()
            gateway.signal(signal.SIGTERM)
            assert last_replies(wire) == ["UNKNOWN"]
    node.resume()


@pytest.mark.parametrize(
    "options",
    [("--deadline", "1"), pytest.param((), marks=pytest.mark.long)],
    ids=["1s", "default"],
)
def test_libraries_at_their_defaults_do_not_resend_a_write_in_doubt(cluster, node, options):
    """The frozen node has the writes in its sockets, and executes them when it wakes."""
    require_node_package("ioredis")
    with contextlib.ExitStack() as stack:
        gateway = stack.enter_context(ClusterGateway(cluster, *options))
        gateway.wait_until_ready()
        host, port = split_address(gateway.address)
        clients = [stack.enter_context(redis.Redis(host, port)) for _ in range(3)]
        calls = [
            lambda: clients[0].incr("single"),
            lambda: clients[1].pipeline().incr("transaction").execute(),
            lambda: clients[2].pipeline(transaction=False).incr("pipeline").ping().execute(),
        ]
        assert all(client.ping() for client in clients)
        script = subprocess.Popen(
            ["node", "-e", IOREDIS, str(port)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            env=os.environ | {"NODE_PATH": os.environ["NODE_MODULES_OF_TESTS"]}, bufsize=0,
        )  # fmt: skip
        stack.enter_context(script)
        stack.callback(script.kill)
        threads, said = stack.enter_context(ThreadPoolExecutor()), map(json.loads, script.stdout)
        assert next(said) == "ready"
        node.pause()
        stack.callback(node.resume)
        script.stdin.write(b"go\n")
        assert next(said) == "sent"
        outcomes = [threads.submit(call) for call in calls]
        gateway.wait_until(lambda: gateway.metric('closed_total{reason="no_leader"}') >= 4)
        node.resume()
        errors = [one.exception(WAIT_S) for one in outcomes]
        first, counted = said
    assert first == "UNKNOWN"
    assert all(isinstance(one, redis.ResponseError) and "UNKNOWN" in str(one) for one in errors)
    *counts, busy = (
        int(one or 0)
        for one in node.call("MGET", "ioredis", "single", "transaction", "pipeline", "busy")
    )
    assert max(counts) <= 1
    # Up to three more may have shared the first batch.
    assert counted <= busy <= counted + 3
    print(f"ioredis: {first}; redis-py: {errors}; counters: {counts}; busy: {busy} for {counted}")


def test_notices_outlast_the_deadline_while_a_leader_has_the_request(node):
    """Without them, redis-py would time out and resend the write."""
    with connected(node, hold_s=1) as (wire, _):
        wire.pipeline([("HELLO", 3), ("CLIENT", "MAINT_NOTIFICATIONS", "ON")])
        node.call("CLIENT", "PAUSE", 60_000, "WRITE")
        try:
            wire.send(INCR)
            assert [wire.read()[0] for _ in range(3)].count(b"FAILING_OVER") == 2
        finally:
            node.call("CLIENT", "UNPAUSE")
        assert next(one for one in iter(wire.read, None) if not isinstance(one, list)) == 1
