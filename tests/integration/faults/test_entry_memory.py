"""With 1 GB of address space and `maxmemory` of 100 MB, no request exhausts a node's memory."""

import re
import sys
from pathlib import Path

import pytest

from tests.support.cases import long
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.wire import Wire

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="other systems ignore the limit"),
]

MB = 1_000_000
BITMAP = ("SETBIT", "b", 8 * MB, 1)
SETBITS = [("SETBIT", "b", position, 1) for position in range(1000)]
PAIRS = [one for write in SETBITS for one in (write, ("GET", "b"))]
FAR = [("SETBIT", f"far{number}", 8 * 30 * MB, 1) for number in range(100)]
LONG = "local long = redis.call('get','long') local t = {} "
SET_LONG = ("SETRANGE", "long", 10 * MB, "x")
MEMBERS = ("SADD", "s", *range(20_000))
FIELD = ("HSET", "h:1", "f", "v" * 1000)
SCORES = ("ZADD", "z", *(word for number in range(10_000) for word in (number / 7, number)))
CONSUMERS = [
    ("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"),
    *[("XGROUP", "CREATECONSUMER", "s", "g", number) for number in range(2000)],
]


def multi(requests):
    return [("MULTI",), *requests, ("EXEC",)]


def script(text, command="EVAL"):
    return [(command, text, 0)]


CASES = {
    "APPEND": [BITMAP, *[("APPEND", "b", "x")] * 1000],
    "SETRANGE in database 3": [("SELECT", 3), BITMAP, *[("SETRANGE", "b", 5, "x")] * 1000],
    "SETBIT and GET": [BITMAP, *PAIRS],
    "SETBIT and GETDEL": [BITMAP, ("GETDEL", "b")] * 1000,
    "SETBIT and FLUSHALL": [FAR[0], ("FLUSHALL",)] * 36,
    "SETBIT and FLUSHDB": [("SET", "k", "v"), ("SELECT", 3), *[FAR[0], ("FLUSHDB",)] * 36],
    "SETBIT and DEL": [FAR[0], ("DEL", "far0")] * 36,
    "far SETBITs": FAR,
    "transaction": [BITMAP, *multi(SETBITS)],
    "transaction with results": [BITMAP, *multi(PAIRS)],
    "transaction that grows": multi(FAR),
    "transaction with flushes": multi([("SET", "k", "v"), ("FLUSHALL",)] * 20_000),
    "script": [BITMAP, *script("for i=1,1000 do redis.call('setbit','b',i,1) end")],
    "script that grows": script(f"for i=1,100 do redis.call('setbit',i,{8 * 30 * MB},1) end"),
    "reply": [SET_LONG, *script(LONG + "for i=1,100 do t[i]=long end return t", "EVAL_RO")],
    "replies": [SET_LONG, *script(LONG + "return long", "EVAL_RO") * 100],
    "replies of writes": [SET_LONG, *script(LONG + "return long") * 100],
    "arguments": [
        SET_LONG,
        *script(LONG + "for i=1,100 do t[i]=long end redis.call('rpush','l',unpack(t))"),
    ],
    "messages": [SET_LONG, *script(LONG + "for i=1,100 do redis.call('publish','c',long) end")],
    "MGET": [("SET", "k", "x" * 2000), ("MGET", *["k"] * 600_000)],
    "MGET in a transaction": [("SET", "k", "x" * 2000), *multi([("MGET", *["k"] * 600_000)])],
    "SRANDMEMBER": [("SADD", "s", "x" * 200_000), ("SRANDMEMBER", "s", -6000)],
    "SRANDMEMBER of a short member": [("SADD", "s", "x" * 2000), ("SRANDMEMBER", "s", -600_000)],
    "SORT GET": [MEMBERS, ("SORT", "s", "BY", "nosort", *("GET", "#") * 10_000)],
    "MGET in a script": [
        ("SET", "k", "x" * MB),
        *script("local t={} for i=1,5000 do t[i]='k' end return redis.call('mget',unpack(t))"),
    ],
    "DUMP": [SET_LONG, *multi([("DUMP", "long")] * 200)],
    "stale MGET": [
        ("SET", "k", "x" * 2000),
        ("RAFT", "READS", "stale"),
        ("MGET", *["k"] * 600_000),
    ],
    "repeated argument": [
        SET_LONG,
        *script(LONG + "for i=1,120 do t[i]=long end redis.call('del',unpack(t))"),
    ],
    "HGETEX": [FIELD, ("HGETEX", "h:1", "PERSIST", "FIELDS", MB, *["f"] * MB)],
    "SORT STORE": [
        FIELD,
        ("RPUSH", "l", *[1] * 10_000),
        ("SORT", "l", *("GET", "h:*->f") * 100, "STORE", "d"),
    ],
    "XINFO": [*CONSUMERS, *multi([("SET", "k", "v"), *[("XINFO", "CONSUMERS", "s", "g")] * 3000])],
    "ZSCAN": [SCORES, *multi([("SET", "k", "v"), *[("ZSCAN", "z", 0, "COUNT", 10_000)] * 2000])],
    "long consumer name": [
        CONSUMERS[0],
        *[("XADD", "s", "*", "f", "v")] * 2000,
        ("XREADGROUP", "GROUP", "g", "c" * MB, "STREAMS", "s", ">"),
        ("SAVE",),
    ],
}
# Costly cases that resemble another.
VARIANTS = (
    *(f"SETBIT and {name}" for name in ("FLUSHALL", "FLUSHDB", "DEL", "GETDEL")),
    *("MGET in a transaction", "XINFO", "ZSCAN", "SRANDMEMBER of a short member"),
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    overrides = (*PATIENT, f"limits.maxmemory={100 * MB}")
    with RealCluster(tmp_path_factory.mktemp("memory"), overrides=overrides) as cluster:
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_limits"
            node.environment = {"ADDRESS_BYTES": str(1 << 30)}
        cluster.start_upgraded()
        yield cluster


def test_threads_do_not_reserve_the_address_space(cluster):
    status = Path(f"/proc/{cluster.wait_for_leader().process.pid}/status").read_text()
    kilobytes = dict(re.findall(r"(Vm\w+):\s+(\d+)", status))
    assert int(kilobytes["VmSize"]) - int(kilobytes["VmData"]) < 200_000


def test_the_nodes_replay_a_pipeline_of_setbits(cluster):
    with Wire(cluster.wait_for_leader().client, timeout_s=120) as wire:
        assert wire.pipeline([BITMAP, *SETBITS]) == [0] * 1001
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    cluster.wait_until_converged(120)
    cluster.check_hashes()
    assert cluster.wait_for_leader().call("BITCOUNT", "b") == 1001


@pytest.mark.long  # repeats tests/unit/kv/state/memory/test_lazyfree.py
@pytest.mark.parametrize("removal", [("FLUSHALL",), ("FLUSHDB",), ("DEL", "far0")], ids=" ".join)
def test_a_follower_catches_up_with_removals_in_separate_entries(cluster, removal):
    cluster.heal()
    leader = cluster.wait_for_leader()
    follower = cluster.others(leader)[0]
    with Wire(leader.client, timeout_s=120) as wire:
        wire.pipeline([("FLUSHALL",), ("SET", "k", "v"), ("SELECT", 3)])
        follower.kill()
        for _ in range(40):
            assert wire.pipeline([FAR[0], removal])[0] == 0
    follower.start()
    cluster.wait_until_converged(120)
    assert len(cluster.running) == 3, cluster.log_tails()
    cluster.check_hashes()


@pytest.mark.long  # repeats tests/unit/kv/commands/test_stream_edits.py
@pytest.mark.parametrize("crowd", ["consumers", "groups"])
def test_thousands_of_acknowledgements_succeed_in_a_crowded_stream(cluster, crowd):
    cluster.heal()
    joins = {
        "consumers": [("XGROUP", "CREATECONSUMER", "s", "g", number) for number in range(6000)],
        "groups": [("XGROUP", "CREATE", "s", number, 0) for number in range(6000)],
    }
    ids = range(1, 4001)
    with Wire(cluster.wait_for_leader().client, timeout_s=120) as wire:
        wire.pipeline([("FLUSHALL",), *[("XADD", "s", id_, "f", "v") for id_ in ids]])
        wire.pipeline([("XGROUP", "CREATE", "s", "g", 0), *joins[crowd]])
        wire.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
        assert wire.pipeline(multi([("XACK", "s", "g", id_) for id_ in ids]))[-1] == [1] * 4000
    follower = cluster.followers()[0]
    follower.kill()
    follower.start()
    cluster.wait_until_converged(120)
    assert len(cluster.running) == 3, cluster.log_tails()
    cluster.check_hashes()


# Last, so that the restarts above need not replay these.
@pytest.mark.parametrize(
    "name", [*(name for name in CASES if name not in VARIANTS), *long(VARIANTS)]
)
def test_memory_intensive_pipelines_stop_no_node(cluster, name):
    cluster.heal()
    leader = cluster.wait_for_leader()
    with Wire(leader.client, timeout_s=120) as wire:
        assert wire.call("FLUSHALL") == b"OK"
        replies = wire.pipeline(CASES[name])
    assert not [one for one in replies if isinstance(one, Exception) and "internal" in str(one)]
    del replies
    assert cluster.wait_for_leader().call("DEL", "b") in (0, 1)
    assert len(cluster.running) == 3, cluster.log_tails()
    cluster.wait_until_converged(120)
