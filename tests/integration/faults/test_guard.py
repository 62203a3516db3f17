"""A command that runs away costs its client an error, and the cluster nothing."""

import pytest

from tests.chaos import amplification
from tests.support.cluster.node_with_long_commands import RUNAWAYS
from tests.support.cluster.processes import WAIT_S, RealCluster
from tests.support.cluster.tls import encrypt, make_certificates
from tests.support.cluster.wire import Wire, encode
from tests.support.sweep.contexts import USER, USER_RULES, Context
from tests.support.sweep.large_states import STATES, requests_for

pytestmark = pytest.mark.slow

TIME, MEMORY = "timing.command_timeout_ms", "limits.command_memory_bytes_max"
CONTEXTS = [
    Context("plain"),
    Context("multi", "multi"),
    Context("script", "script", is_restricted=True),
    Context("follower", at_follower=True, is_restricted=True),
]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    path = tmp_path_factory.mktemp("guard")
    settings = (f"{TIME}=1500", f"{MEMORY}=40000000", "timing.election_timeout_ms=[1000, 1400]")
    with RealCluster(path, overrides=(*settings, "writes.on_follower=proxy")) as cluster:
        encrypt(cluster, make_certificates(path / "certificates"), "tls.peers=required")
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_long_commands"
        cluster.start_upgraded()
        cluster.wait_until_settled().call("ACL", "SETUSER", USER, *USER_RULES, "allkeys", "-@admin")
        yield cluster


@pytest.fixture
def leader(shared):
    """The leader of an empty cluster, which must keep its term and its nodes."""
    leader = shared.wait_for_leader()
    leader.call("FLUSHALL")
    term = shared.wait_until_converged()["term"]
    yield leader
    assert leader.call("INCR", "afterwards") == 1
    assert (shared.wait_until_converged()["term"], len(shared.running)) == (term, 3)
    shared.check_hashes()


@pytest.mark.long_except("loop-plain", "loop-script", "*object*")
@pytest.mark.parametrize("context", CONTEXTS, ids=lambda context: context.name)
@pytest.mark.parametrize("key", RUNAWAYS)
def test_a_handler_without_end_is_refused(shared, leader, key, context):
    node = shared.others(leader)[0] if context.at_follower else leader
    with Wire(node.client, timeout_s=WAIT_S) as wire:
        assert not any(isinstance(one, Exception) for one in wire.pipeline(context.login()))
        for request in (("BITCOUNT", key), ("SETRANGE", key, 0, "x")):
            *_, reply, count = wire.pipeline([*context.wrap(request), ("EXISTS", key)])
            assert str(reply).startswith("ERR not executed")
            assert (TIME if key == b"loop" else MEMORY) in str(reply)
            assert count == 0
    shared.wait_until(lambda: "command_refused" in leader.log_text(), "it is logged")


def test_retries_gain_no_memory(leader):
    before = leader.memory_bytes()
    for _ in range(8):
        assert MEMORY in str(leader.call("SETRANGE", "small objects", 0, "x"))
    assert leader.memory_bytes() - before < 80_000_000


def test_a_transaction_of_bitcounts_is_refused_at_the_time_limit(leader):
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        assert wire.call("SET", "b", bytes(30_000_000)) == b"OK"
        requests = [("MULTI",), ("SET", "k", "v"), *[("BITCOUNT", "b")] * 20_000, ("EXEC",)]
        assert TIME in str(wire.pipeline(requests)[-1])
        assert wire.call("GET", "k") is None


def test_one_call_from_lua_cannot_copy_gigabytes(leader):
    script = (
        "local t = {('x'):rep(1e6)} for i=2,2000 do t[i] = t[1] end redis.call('del',unpack(t))"
    )
    leader.forget_memory_peak()
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        assert "memory" in str(wire.call("EVAL", script, 0))
    assert leader.memory_peak_bytes() < 700_000_000


@pytest.mark.long_except("linearizable", "stale")
@pytest.mark.parametrize("level", ["linearizable", "lease", "stale"])
def test_a_pipeline_of_slow_reads_yields_to_others(leader, level):
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        wire.call("RAFT", "READS", level)
        wire.send((encode("STRLEN", "spin:50") + encode("GET", "n")) * 40)
        for _ in range(8):
            leader.call("INCR", "n")
        seen = [int(one or 0) for one in [wire.read() for _ in range(80)][1::2]]
    assert seen == sorted(seen)
    assert len(set(seen)) > 1


def test_a_pipeline_of_slow_writes_yields_to_others(leader):
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        wire.send((encode("GETDEL", "spin:25") + encode("BITCOUNT", "n")) * 40)
        for _ in range(4):
            leader.call("APPEND", "n", "x")
        assert len({wire.read() for _ in range(80)} - {None}) > 1


@pytest.mark.long  # repeats tests/integration/faults/test_entry_memory.py
def test_a_sample_of_the_amplification_sweep_passes():
    with amplification.started(*amplification.SMALL_LIMITS) as target:
        for name in ("long values", "many consumers"):
            for forms in list(requests_for(STATES[name]).values())[::8]:
                assert not any(one.failure for one in amplification.sweep(target, name, forms))
        target.snapshot_and_restart()


def test_a_script_that_reads_similar_strings_ends_near_its_time_limit(tmp_path):
    # Lua hashes only every 16th byte of these, and none of those differs.
    jobs = [b"x" * 20 + b"%08d" % number + b"x" * 472 for number in range(60_000)]
    with RealCluster(tmp_path, size=1, overrides=["timing.script_timeout_ms=200"]) as cluster:
        cluster.start()
        with Wire(cluster.wait_for_leader().client, timeout_s=WAIT_S) as wire:
            wire.pipeline([("RPUSH", "l", *jobs[first::60]) for first in range(60)])
            reply = wire.call("EVAL", "return redis.call('lrange', 'l', 0, -1)[1]:len()", 0)
        assert "timing.script_timeout_ms" in str(reply)


def test_commands_of_the_node_have_the_time_limit_too(leader):
    patterns = [b"%d" % number + b"[a-z]" * 200 for number in range(5000)]
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        assert TIME in str(wire.call("CONFIG", "GET", *patterns))
        requests = [
            ("MULTI",),
            *(("CONFIG", "GET", *patterns[at::50]) for at in range(50)),
            ("EXEC",),
        ]
        assert TIME in str(wire.pipeline(requests)[-1][-1])


@pytest.mark.long_except("100000")
@pytest.mark.parametrize("count", [100_000, 1_000_000])
def test_commands_of_the_node_have_the_memory_limit_too(leader, count):
    keys = [b"key:%d" % number for number in range(count)]
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        assert MEMORY in str(wire.call("COMMAND", "GETKEYSANDFLAGS", "DEL", *keys))
        found = wire.call("COMMAND", "GETKEYSANDFLAGS", "DEL", *keys[:20_000])
        assert [key for key, _ in found] == keys[:20_000]


def test_a_large_value_is_replicated_between_dry_runs(leader):
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        wire.send((encode("GETDEL", "spin:25") + encode("BITCOUNT", "n")) * 60)
        assert leader.call("SET", "n", b"x" * 1_500_000) == b"OK"
        assert [wire.read() for _ in range(120)][-1] > 0
