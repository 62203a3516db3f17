"""Pipelines that are sent whole before any reply is read, on every path to the leader."""

import contextlib
import ssl

import pytest
import redis

from tests.support.cluster.production import VIAS, ProductionCluster
from tests.support.cluster.wire import Wire, encode, url_of

pytestmark = pytest.mark.slow

VALUE = b"v" * 100_000


@pytest.fixture(params=VIAS)
def entry(request, production):
    production.wait_for_leader().call("FLUSHALL")
    return production.entry(request.param)


@contextlib.contextmanager
def plain_redis_py(entry):
    """Yield `redis.Redis()`, which has a timeout and retries, unlike one made from a URL."""
    options = redis.connection.parse_url(url_of(entry))
    del options["connection_class"]
    with redis.Redis(ssl=True, **options) as client:
        yield client


@pytest.mark.long_except("leader", "resume")
def test_redis_py_sends_large_reads_and_writes_and_each_runs_once(entry):
    with plain_redis_py(entry) as client:
        client.set("large", VALUE)
        pipeline = client.pipeline(transaction=False)
        for number in range(300):
            pipeline.get("large").set(f"copy:{number}", VALUE).rpush("list", number)
        replies = pipeline.execute()
        assert replies == [one for length in range(1, 301) for one in (VALUE, True, length)]
        assert client.llen("list") == 300


@pytest.mark.long_except("follower", "gateway")
def test_redis_py_sends_many_small_reads(entry):
    # The name is long, so that the requests exceed the buffers of the sockets.
    key, value = "k" * 200, VALUE[:500]
    with plain_redis_py(entry) as client:
        client.set(key, value)
        pipeline = client.pipeline(transaction=False).incr("n")
        for _ in range(100_000):
            pipeline.get(key)
        assert pipeline.execute() == [1, *[value] * 100_000]


def test_redis_py_runs_a_transaction_once_whose_reply_exceeds_the_output_limit(entry):
    with plain_redis_py(entry) as client:
        client.set("large", VALUE)
        pipeline = client.pipeline().incr("n")
        for _ in range(700):
            pipeline.get("large")
        assert pipeline.execute() == [1, *[VALUE] * 700]
        assert client.get("n") == b"1"


@pytest.mark.parametrize("entry", ["follower"], indirect=True)
def test_redis_py_pops_18_megabytes_at_once(entry):
    job, script = b"j" * 1_000_000, "return redis.call('LPOP', KEYS[1], 18)"
    with plain_redis_py(entry) as client:
        for _ in range(18):
            client.rpush("a", job)
        client.copy("a", "b")
        client.copy("a", "c")
        popped = client.lpop("a", 18), client.blmpop(0, 1, "b", direction="LEFT", count=18)[1]
        assert (*popped, client.eval(script, 1, "c")) == ([job] * 18,) * 3


def filler(mebibytes):
    """Return requests of this size, each of which has the reply 0."""
    return encode("EXISTS", *[b"k" * 32_700] * 32) * mebibytes


@pytest.mark.long_except("resume")
def test_a_long_answer_waits_while_the_rest_of_the_pipeline_arrives(entry):
    large = b"v" * 2_000_000
    with Wire(entry) as wire, Wire(entry) as other:
        assert wire.call("SET", "large", large) == b"OK"
        # After a write, a follower forwards the reads too.
        wire.send(encode("INCR", "n") + encode("GET", "large") * 60)
        wire.send(filler(48) + encode("INCR", "n"))
        assert other.call("BLPOP", "jobs", "0.5") is None
        assert (other.call("GET", "n"), wire.read()) == (b"1", 1)
        assert all(wire.read() == large for _ in range(60))
        assert [wire.read() for _ in range(49)] == [*[0] * 48, 2]


@pytest.mark.long_except("follower", "resume")
def test_a_transaction_and_a_blocking_command_may_be_part_of_it(entry):
    with Wire(entry) as wire:
        assert wire.call("SET", "large", VALUE) == b"OK"
        wire.send(
            encode("GET", "large") * 200 + encode("BLPOP", "jobs", "0.1") + filler(24)
            + encode("MULTI") + filler(2) + encode("EXEC") + encode("SUBSCRIBE", "news")
            + encode("PING", VALUE) * 200
        )  # fmt: skip
        assert [wire.read() for _ in range(430)] == [
            *[VALUE] * 200, None, *[0] * 24, b"OK", b"QUEUED", b"QUEUED", [0, 0],
            [b"subscribe", b"news", 1], *[[b"pong", VALUE]] * 200,
        ]  # fmt: skip


@pytest.mark.long
def test_the_largest_pipeline_may_arrive_slowly_and_takes_no_more_memory(production, entry):
    large, piece = b"v" * 2_000_000, filler(1)
    with Wire(entry) as wire, Wire(entry) as other:
        assert wire.call("SET", "large", large) == b"OK"
        before = [node.memory_bytes() for node in production.nodes]
        wire.send(encode("GET", "large") * 80)
        for _ in range(256):
            wire.send(piece)
            # Paces the client, so that it reads nothing for 13 s.
            assert other.call("BLPOP", "jobs", "0.05") is None
        for node, size in zip(production.nodes, before, strict=True):
            assert node.memory_bytes() - size < (256 + 160 + 32) << 20
        assert all(wire.read() == large for _ in range(80))
        assert [wire.read() for _ in range(256)] == [0] * 256


@pytest.mark.long
def test_a_larger_pipeline_is_closed_and_the_log_names_the_setting(production, entry):
    def mentions():
        logs = [node.log_text() for node in production.nodes]
        logs += [log.read_text() for log in production.directory.glob("gateway.log")]
        return sum(log.count("read_ahead_bytes_max") + log.count("--read-ahead") for log in logs)

    before = mentions()
    with Wire(entry, timeout_s=60) as wire:
        assert wire.call("SET", "large", VALUE) == b"OK"
        wire.send(encode("GET", "large") * 2000 + encode("INCR", "n"))
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            wire.send(filler(400))
            # Only the resuming gateway takes the rest, and refuses it.
            assert wire.read_to_end().splitlines()[-1].startswith(b"-NOTAPPLIED")
    production.wait_until(lambda: mentions() == before + 1, "the log names the setting")
    assert production.wait_for_leader().call("GET", "n") is None


def test_the_resuming_gateway_finishes_it_through_leader_kills(tmp_path):
    with ProductionCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        with Wire(cluster.entry("resume")) as wire:
            assert wire.call("SET", "large", VALUE) == b"OK"
            half = (
                encode("GET", "large") + encode("SET", "copy", VALUE) + encode("INCR", "n")
            ) * 300
            wire.send(half)
            (leader := cluster.wait_for_leader()).kill()
            wire.send(half)
            leader.start()
            cluster.wait_until_converged()
            for number in range(1, 601):
                if number == 300:
                    cluster.wait_for_leader().kill()
                assert [wire.read(), wire.read(), wire.read()] == [VALUE, b"OK", number]
        assert cluster.gateway_counts()["resumed"] >= 2
