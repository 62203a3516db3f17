"""The leader delays the writes to an index that is behind."""

import pytest

from raftkv.search import engine, indexer
from tests.support.kv.commands import parsed
from tests.support.sim.healthy_cluster import call, healthy, leader_of, submit

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("catches_up", "wait_ms"), [(True, 100), (False, 900)])
def test_write_waits_for_its_index_for_a_bounded_time(monkeypatch, catches_up, wait_ms):
    cluster = healthy(2)
    cluster.run(500)
    replica = leader_of(cluster).replica
    propose = replica.writes.propose
    call(cluster, propose, [parsed("FT.CREATE i PREFIX 1 d: SCHEMA g TAG")])
    cluster.run_until(lambda: replica.search.statuses()[0].is_built)
    call(cluster, propose, [parsed("HSET d:0 g a")])
    monkeypatch.setattr(indexer, "_BACKLOG_COST", 0)
    monkeypatch.setattr(engine.SearchEngine, "has_work", False)
    call(cluster, propose, [parsed("HSET d:1 g a")])
    held = submit(propose, [parsed("HSET d:2 g a")])
    assert call(cluster, propose, [parsed("SET job 1")]) == ["OK"]
    cluster.run(300)
    assert not held
    if catches_up:
        monkeypatch.undo()
    cluster.run(wait_ms)
    assert held == [[1]]
