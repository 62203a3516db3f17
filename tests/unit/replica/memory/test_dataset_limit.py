"""Whose memory limits a simulated cluster, and what gives way before writes are refused."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.replica.memory import capacity, dataset_limit
from tests.support.sim.healthy_cluster import call, healthy, leader_of, submit

pytestmark = pytest.mark.slow

SET, DEL = int(Opcode.SET), int(Opcode.DEL)
FULL = ErrorReply(OUT_OF_MEMORY)
VALUE = bytes(10_000)


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch):
    monkeypatch.setattr(capacity, "CAPACITY_BYTES_MIN", 1000)
    monkeypatch.setattr(dataset_limit, "_STEP_BYTES_MIN", 1000)


class Memory:
    """Gives a node room for 15 values. What they have used, it never returns."""

    def __init__(self, node, limit=200_000):
        self.limit, self.buffers, self.free_heap = limit, 0, 0
        self._replica, self._peak = node.replica, 0
        node.replica.memory.watch(self.read, self.reclaim)

    def read(self, _reread):
        self._peak = max(self._peak, self._replica.store.dataset.used)
        used = self._peak + self.buffers + self.free_heap
        return [("the cgroup's memory limit", self.limit, used)]

    def reclaim(self):
        self.free_heap = 0


def started(*limited, limit=200_000, **limits):
    """Return a cluster, its nodes with the leader first, and the memory of the `limited` ones."""
    cluster = healthy(2, limits=Limits(**limits))
    cluster.run(1200)
    nodes = sorted(cluster.nodes.values(), key=lambda node: node is not leader_of(cluster))
    memories = [Memory(nodes[position], limit) for position in limited]
    cluster.run(300)
    return cluster, nodes, memories


def execute(cluster, *command):
    (result,) = call(cluster, leader_of(cluster).replica.writes.propose, [command])
    cluster.run(200)
    return result


def fill(cluster, prefix=b"k", count=18):
    """Return how many values were accepted."""
    results = [execute(cluster, SET, b"%s%d" % (prefix, n), VALUE) for n in range(count)]
    assert results.count("OK") + results.count(FULL) == count
    return results.count("OK")


@pytest.mark.parametrize("limited", [(0, 1, 2), (1, 2), (0, 1)])
def test_growth_is_refused_if_no_quorum_has_room_and_resumes_by_the_dataset(limited):
    cluster, nodes, _ = started(*limited)
    assert fill(cluster) == 15
    for status in (node.replica.status() for node in nodes):
        assert status.memory_warning.startswith("memory is full")
        assert (status.dataset_full, status.dataset_bytes_max) == (True, 0)
    assert execute(cluster, DEL, b"k1", b"k2", b"k3") == 3
    assert fill(cluster, b"again", 7) in (3, 4)


def test_one_full_follower_only_warns_until_the_quorum_needs_it():
    cluster, nodes, _ = started(1)
    assert fill(cluster) == 18
    assert [bool(node.replica.status().memory_warning) for node in nodes] == [False, True, False]
    nodes[2].crash(power_cut=False)
    cluster.run(2000)
    assert fill(cluster, count=1) == 0
    assert nodes[0].replica.status().memory_warning.endswith(f"memory to {nodes[1].name}")


def test_a_leader_that_alone_is_short_hands_over_before_it_refuses():
    cluster, nodes, _ = started(0)
    assert fill(cluster) == 18
    assert leader_of(cluster).replica.cluster.fitness.causes_of(nodes[0].name) == ("memory",)


def test_a_leader_whose_limit_drops_hands_over_without_logging_it():
    cluster, nodes, (memory,) = started(0, limit=1 << 40)
    fill(cluster)
    logged = set()
    cluster.invariants.apply_listeners.append(lambda store: logged.add(store.dataset.capacity))
    memory.limit = 200_000
    cluster.run(2000)
    assert leader_of(cluster) is not nodes[0]
    assert logged == {0}


def test_a_leader_that_alone_is_short_hands_over_before_caches_shrink():
    cluster, nodes, (memory,) = started(0, limit=1 << 40)
    execute(cluster, int(Opcode.CACHE_ADD), 0, b"k", 1 << 30)
    fill(cluster)
    memory.limit = 200_000
    cluster.run(2000)
    assert leader_of(cluster) is not nodes[0]
    assert nodes[0].replica.store.status.key_count == 18
    assert "nearly full" in nodes[0].replica.status().memory_warning


def test_a_leader_near_its_limit_hands_over_even_without_data():
    cluster, nodes, (memory,) = started(0)
    memory.buffers = 190_000
    cluster.run(2000)
    assert leader_of(cluster) is not nodes[0]


def test_memory_that_can_be_reclaimed_causes_no_handover_and_no_refusal():
    cluster, nodes, (memory,) = started(0)
    memory.free_heap = 190_000
    assert (fill(cluster, count=8), cluster.leader()) == (8, nodes[0])


def test_a_full_leader_without_a_successor_refuses():
    cluster, nodes, _ = started(0)
    for node in nodes[1:]:
        node.replica.cluster.fitness.report("damage", "damaged")
    assert fill(cluster) == 15


def test_the_buffers_of_a_leader_cause_no_handover_among_equal_nodes():
    cluster, nodes, memories = started(0, 1, 2)
    memories[0].buffers = 30_000
    assert (fill(cluster), cluster.leader()) == (12, nodes[0])


def test_leader_buffers_do_not_cause_endless_leadership_transfers():
    cluster, nodes, memories = started(0, 1, 2)
    fill(cluster, count=7)
    elections = cluster.elections
    for _ in range(100):
        for node, memory in zip(nodes, memories, strict=True):
            memory.buffers = 80_000 * node.replica.is_leader
        cluster.run(600)
    assert cluster.elections - elections <= len(nodes)


def test_a_burst_is_cut_off_at_the_same_write_on_every_node():
    cluster, nodes, memories = started(0, 1, 2)
    memories[2].buffers = 190_000
    burst = [(SET, b"%d" % n, VALUE) for n in range(30)]
    assert call(cluster, nodes[0].replica.writes.propose, burst) == ["OK"] * 15 + [FULL] * 15
    cluster.run_until(cluster.converged)


def test_a_raised_limit_lets_writes_resume():
    cluster, nodes, memories = started(1, 2)
    fill(cluster)
    memories[0].limit = 1 << 40
    cluster.run(300)
    assert (fill(cluster, count=1), nodes[0].replica.store.dataset.capacity) == (1, 0)


@pytest.mark.parametrize("settings", [{"limit": 1 << 31}, {"memory_guard": False}])
def test_no_limit_is_logged_with_plenty_of_memory_or_without_the_guard(settings):
    cluster, nodes, _ = started(0, 1, 2, **settings)
    assert (fill(cluster), nodes[0].replica.store.dataset.capacity) == (18, 0)


def renames_accepted(cluster):
    """Rename the keys of `fill` to long names."""
    names = [(b"k%d" % n, b"%5000d" % n) for n in range(15)]
    return [execute(cluster, int(Opcode.RENAME), *pair) for pair in names].count("OK")


def test_the_ceiling_holds_under_the_next_leader_and_goes_with_the_shortage():
    cluster, nodes, memories = started(0, 1, 2)
    fill(cluster)
    assert renames_accepted(cluster)
    assert nodes[0].replica.store.dataset.used < memories[0].limit - 10_000
    nodes[0].crash(power_cut=False)
    cluster.run(2000)
    assert renames_accepted(cluster) == 0
    for memory in memories:
        memory.limit = 1 << 40
    cluster.run(300)
    assert leader_of(cluster).replica.store.dataset.stored_ceiling == 0


def test_a_ceiling_below_the_dataset_is_logged_once(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(dataset_limit, "ceiling_above", lambda _capacity: 1 << 40)
        cluster, nodes, _ = started(0, 1, 2)
        assert (fill(cluster), renames_accepted(cluster)) == (15, 15)
    cluster.run(300)
    assert nodes[0].replica.store.dataset.stored_ceiling == nodes[0].replica.store.dataset.used
    last_index = nodes[0].replica.store.applied_index
    cluster.run(1000)
    assert nodes[0].replica.store.applied_index < last_index + 3


def test_caches_shrink_first_and_a_full_cache_causes_no_warning():
    cluster, nodes, _ = started(0, 1, 2)
    execute(cluster, int(Opcode.CACHE_ADD), 0, b"c", 1 << 30)
    propose = nodes[0].replica.writes.propose
    answers = [submit(propose, [(SET, b"c%d" % n, VALUE)]) for n in range(40)]
    cluster.run(2000)
    assert answers == [[["OK"]]] * 40
    assert [node.replica.status().warnings for node in nodes] == [()] * 3
    assert 15 <= fill(cluster, count=22) < 22
    assert nodes[0].replica.status().caches[0].keys == 0


@pytest.mark.parametrize(("lasts_ms", "keys"), [(300, 12), (1500, 4)])
def test_only_a_lasting_shortage_evicts(lasts_ms, keys):
    cluster, nodes, memories = started(0, 1, 2)
    execute(cluster, int(Opcode.CACHE_ADD), 0, b"c", 1 << 30)
    fill(cluster, b"c", 12)
    for limit, duration_ms in ((66_000, lasts_ms), (200_000, 500)):
        memories[1].limit = memories[2].limit = limit
        cluster.run(duration_ms)
    assert nodes[0].replica.store.status.key_count == keys


def test_caches_that_had_to_shrink_leave_room_but_other_data_may_use_it():
    cluster, nodes, memories = started(0, 1, 2, limit=66_000)
    execute(cluster, int(Opcode.CACHE_ADD), 0, b"c", 1 << 30)
    for memory in memories:
        memory.limit = 200_000
    fill(cluster, b"c", 11)
    assert nodes[0].replica.store.status.key_count < 11
    assert fill(cluster) >= 15


def test_the_history_makes_way_for_data():
    cluster, nodes, _ = started(0, 1, 2)
    for _ in range(12):
        fill(cluster, count=1)
    history = nodes[0].replica.history
    assert history.byte_count > 50_000
    fill(cluster, count=30)
    assert (history.byte_count < 5000, history.bytes_kept) == (True, Limits().history_bytes_max)
