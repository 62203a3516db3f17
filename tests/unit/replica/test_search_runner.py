"""What search indexes mean for the memory, leadership and readiness of simulated nodes."""

import pytest

from raftkv.admin.server import unready_reasons
from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.replica.memory import capacity, dataset_limit, index_memory
from tests.support.kv.commands import command
from tests.support.sim.healthy_cluster import call, followers_of, healthy, leader_of

pytestmark = pytest.mark.slow

CREATE = ("FT.CREATE", "idx", "SCHEMA", "t", "TEXT")


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(capacity, "CAPACITY_BYTES_MIN", 1000)
    monkeypatch.setattr(dataset_limit, "_STEP_BYTES_MIN", 1000)
    monkeypatch.setattr(index_memory, "_LIBRARY_RESIDENT_BYTES", 0)
    monkeypatch.setattr(index_memory, "RETRY_MS", 100)
    cluster = healthy(2)
    cluster.run_until(lambda: leader_of(cluster).replica.store.cluster_version == NEWEST)
    cluster.run(500)
    return cluster


def execute(cluster, *words):
    (result,) = call(cluster, leader_of(cluster).replica.writes.propose, [command(*words)])
    cluster.run(60)
    return result


def add_document(cluster, number):
    """Write one that takes about 30 kB in the index; return whether it was accepted."""
    text = " ".join(f"w{number}x{word}" for word in range(200))
    return execute(cluster, "HSET", f"d{number}", "t", text) == 1


def states(*nodes):
    return {index.state for node in nodes for index in node.replica.status().search_indexes}


def create(cluster, state="ready"):
    assert execute(cluster, *CREATE) == "OK"
    cluster.run_until(lambda: states(*cluster.nodes.values()) == {state})


def limit(node, size, name="cgroup"):
    replica = node.replica

    def read(_reread):
        indexes = sum(index.used_bytes for index in replica.search.statuses())
        return [(name, size, replica.store.dataset.used + indexes)]

    replica.memory.watch(read, lambda: None)
    replica.search.memory.may_load = bool(states(node) - {"building"})


def hold_builds(node):
    node.replica.search.memory.may_load = False


def test_a_growing_index_stops_writes_and_returns_after_a_restart(cluster):
    for node in cluster.nodes.values():
        limit(node, 1_000_000)
    create(cluster)
    assert 15 < sum(add_document(cluster, number) for number in range(50)) < 45
    assert states(*cluster.nodes.values()) == {"ready"}
    node = followers_of(cluster)[0]
    node.crash(power_cut=False)
    node.start()
    limit(node, 1_000_000)
    cluster.run(2000)
    assert states(node) == {"ready"}
    execute(cluster, "FT.DROPINDEX", "idx")
    cluster.run(300)
    assert add_document(cluster, 99)


def test_a_follower_frees_an_index_that_outgrows_it_until_it_has_room(cluster):
    node = followers_of(cluster)[0]
    limit(node, 300_000)
    create(cluster)
    assert all(add_document(cluster, number) for number in range(16))
    given_up = node.replica.search.engine.indexers[b"idx"]
    cluster.run(1000)
    assert node.replica.search.engine.indexers[b"idx"] is given_up
    assert "idx: the node has too little memory" in node.replica.status().search_warning
    limit(node, 3_000_000)
    cluster.run_until(lambda: states(node) == {"ready"})


def test_the_libraries_are_not_imported_without_room_for_them(cluster):
    for node in cluster.nodes.values():
        limit(node, 100 << 20, "ulimit -v")
    create(cluster, "unavailable")
    assert add_document(cluster, 0)
    assert not leader_of(cluster).replica.search._is_loading


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize("how", ["crash", "transfer"])
def test_a_node_with_its_indexes_succeeds_the_leader(cluster, how, position):
    leader, followers = leader_of(cluster), followers_of(cluster)
    hold_builds(followers.pop(position))
    execute(cluster, *CREATE)
    cluster.run(1500)
    if how == "crash":
        leader.crash(power_cut=False)
    else:
        call(cluster, leader.replica.cluster.transfer_leadership, None)
    cluster.run_until(lambda: cluster.leader() not in (None, leader))
    assert [cluster.leader()] == followers


def test_followers_that_are_all_building_do_not_hold_back(cluster):
    followers = followers_of(cluster)
    for node in followers:
        hold_builds(node)
    execute(cluster, *CREATE)
    cluster.run(500)
    assert states(*followers) == {"building"}
    assert not any(node.replica.context.core._engine.local.goes_last for node in followers)


def test_a_leader_that_builds_a_new_index_stays_the_leader_and_ready(cluster):
    leader = leader_of(cluster)
    hold_builds(leader)
    execute(cluster, *CREATE)
    cluster.run(2000)
    status = leader.replica.status()
    assert (cluster.leader(), status.search_builds, status.fitness_warning) == (leader, 1, "")
    assert not unready_reasons(status, draining=False)


def test_a_restarted_node_is_ready_once_it_has_built_its_indexes(cluster):
    create(cluster)
    node = followers_of(cluster)[0]
    node.crash(power_cut=False)
    node.start()
    hold_builds(node)
    cluster.run(2000)
    (reason,) = unready_reasons(node.replica.status(), draining=False)
    assert reason.startswith("indexing")
    node.replica.search.memory.may_load = True
    cluster.run_until(lambda: not unready_reasons(node.replica.status(), draining=False))


def test_a_leader_that_has_given_an_index_up_hands_over_only_to_a_node_with_it(cluster):
    create(cluster)
    first, last = followers_of(cluster)
    for nodes in ((leader_of(cluster), first), (last,)):
        for node in reversed(nodes):
            node.replica.search.engine.reset(b"idx", "no room")
            cluster.run(500)
        assert cluster.leader() is last
