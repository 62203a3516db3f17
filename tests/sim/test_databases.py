"""Databases, functions and dumps under faults, beside the invariants of every simulated run.

A counter wanders between two databases, and a function counts on it wherever it is. In the
end there is one counter, and it holds every call that was acknowledged.
"""

import random
from collections import Counter

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.request_keys import qualify
from raftkv.server.commands.registry import standard_commands
from tests.support.sim.cluster import SimCluster, SimCompletion
from tests.support.sim.faults.nemesis import Nemesis
from tests.support.sim.mix import draw

LIBRARY = b"""#!lua name=counters
redis.register_function('count', function()
  redis.call('SELECT', 1)
  if redis.call('EXISTS', 'n') == 0 then redis.call('SELECT', 2) end
  redis.call('RESTORE', 'n', 0, redis.call('DUMP', 'n'), 'REPLACE')
  return redis.call('INCR', 'n')
end)"""
LOAD = [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]
COUNT = [b"FCALL", b"count", b"0"]
REQUESTS = (
    LOAD,
    COUNT,
    COUNT,
    qualify([b"MOVE", b"n", b"2"], 1),
    qualify([b"MOVE", b"n", b"1"], 2),
    [b"SWAPDB", b"1", b"2"],
    [b"SCRIPT", b"LOAD", b"return 1"],
    [b"SCRIPT", b"FLUSH"],
)
TABLE = standard_commands()


def ask(cluster, words):
    """Return the list that gets the result, if there ever is one."""
    told, leader = [], cluster.leader()
    slot = SimCompletion(lambda results, _failure: told.extend(results or ()), leader)
    command = TABLE.resolve(words).parse(words, Limits())
    leader.guarded(lambda: leader.replica.writes.propose([command], slot))
    return told


def answer(cluster, words):
    cluster.run_until(cluster.converged, 30_000, invariant="a_healed_cluster_converges")
    told = ask(cluster, words)
    cluster.run_until(lambda: bool(told), 10_000, invariant="a_healed_cluster_serves")
    return told[0]


@pytest.mark.slow
@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(10))
def test_a_counter_moved_between_databases_loses_no_increment(seed):
    cluster = SimCluster(seed, size=3, limits=draw(seed).limits)
    cluster.start()
    cluster.versions.upgrade_all(cluster.nodes.values())
    cluster.run(10_000)
    assert cluster.leader().replica.store.cluster_version == cluster_version.NEWEST
    assert answer(cluster, LOAD) == b"counters"
    assert answer(cluster, qualify([b"SET", b"n", b"0"], 1)) == "OK"
    nemesis, chance, asked = Nemesis(cluster), random.Random(seed), []
    for _ in range(600):
        cluster.run(50)
        if cluster.leader() is not None:
            words = chance.choice(REQUESTS)
            asked.append((words, ask(cluster, words)))
    for _ in range(2):
        nemesis.stop()
        cluster.run(5000)
    assert not [one for _, told in asked for one in told if isinstance(one, ErrorReply)]
    calls = [told for words, told in asked if words is COUNT]
    counts = Counter(count for told in calls for count in told)
    assert set(counts.values()) == {1}
    assert max(counts) < answer(cluster, COUNT) <= len(calls) + 1
    assert sum(answer(cluster, qualify([b"EXISTS", b"n"], one)) for one in (1, 2)) == 1
    assert cluster.elections > 1
