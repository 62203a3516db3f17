"""The default limits are above what job queues and caches send in one call."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits, TimingConfig
from raftkv.kv.lua.effects import ScriptClock, Scripting
from tests.support.cluster.wire import encode
from tests.support.kv.commands import command, multi
from tests.support.kv.leader import Leader
from tests.support.server.harness import FrontEnds, Node


@pytest.mark.parametrize("count", [4097, pytest.param(100_000, marks=pytest.mark.slow)])
def test_a_long_transaction_is_executed(count):
    client = Node().client()
    client.send(encode("MULTI") + encode("INCR", "n") * count + encode("EXEC"))
    replies = []
    for _ in range(count):
        if len(replies) == count + 2:
            break
        client.node.wait(50)
        client.node.replica.turn()
        replies += client.replies()
    assert replies[-1] == list(range(1, count + 1))


@pytest.mark.parametrize("fields", [33_000, pytest.param(500_000, marks=pytest.mark.slow)])
def test_a_request_with_many_arguments_is_executed(fields):
    words = [b"%d" % (number // 2) for number in range(2 * fields)]
    assert Node().client().ask(encode("HSET", "h", *words)) == fields


def test_a_transaction_that_can_never_be_queued_names_the_setting():
    client = Node(limits=Limits(uncommitted_bytes_max=1 << 16)).client()
    client.send(encode("MULTI") + encode("SET", "k", "v" * 40_000) * 2)
    assert "limits.uncommitted_bytes_max" in client.replies()[-1]


def slow_leader(limit_ms=None):
    """Return a leader on whose clock each command of a script takes about a millisecond."""
    ticks = iter(range(10**9))
    clockwork = ScriptClock(lambda: next(ticks), limit_ms or TimingConfig().script_timeout_ms)
    return Leader(Scripting(Limits(), clockwork))


LOOP = "for i=1,ARGV[1] do redis.call('incr','n') end return 1"


@pytest.mark.slow
def test_a_script_gets_seconds():
    assert slow_leader().run(LOOP, 12_000) == 1
    error = slow_leader().run(LOOP, 15_500)
    assert "longer than 15000 ms (timing.script_timeout_ms)" in error.message


def test_the_scripts_of_a_transaction_share_a_time_limit():
    leader = slow_leader(3000)
    (error,) = leader.take(multi(*[command("EVAL", LOOP, 0, 2500)] * 6))
    assert error.message.startswith("EXECABORT")
    assert "timing.script_timeout_ms" in error.message
    assert leader.get("n") is None


def test_a_forward_outlasts_a_long_command_and_then_times_out():
    follower = FrontEnds()["n2"]
    client = follower.client_after("RAFT ROUTING proxy")
    client.send("SET k v")
    follower.replica.busy_ms += 5000
    follower.wait(8000)
    assert client.replies() == []
    follower.wait(1100)
    assert client.replies() == ["UNKNOWN timeout"]
