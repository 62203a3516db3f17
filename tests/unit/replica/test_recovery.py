"""Recovery finds all durable data, refuses damaged data, and keeps the term and vote."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.config.validation import check_relations
from raftkv.errors import DamagedDataError, IdentityRefusedError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.recovery import Recovered, engine_settings, recover
from raftkv.storage.identity import load_identity
from tests.support.fakes import FakeClock, FakeObserver
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.healthy_cluster import call, healthy, leader_of

LIMIT = 1 << 20


class Dice:
    def __init__(self) -> None:
        self.count = 0

    def random(self) -> float:
        return 0.5

    def getrandbits(self, count: int, /) -> int:
        self.count += 1
        return self.count


def start(node: SimNode) -> Recovered:
    return recover(
        node.config, node.disk, clock=FakeClock(), observer=FakeObserver(), random=Dice()
    )


def written(count: int = 60, *, seed: int = 21, size: int = 400) -> tuple[SimCluster, SimNode]:
    """A cluster in which one follower has written and compacted, and is stopped."""
    cluster = healthy(seed)
    leader = leader_of(cluster)
    for number in range(count):
        command = (Opcode.APPEND, b"key%d" % (number % 5), b"x" * size, LIMIT)
        call(cluster, leader.replica.writes.propose, [command])
    cluster.run_until(cluster.converged)
    cluster.run(500)
    node = next(node for node in cluster.nodes.values() if node is not leader)
    return cluster, node


def is_allowed(heartbeat_ms: int, first_ms: int, last_ms: int) -> bool:
    return not check_relations(
        {"timing.heartbeat_ms": heartbeat_ms, "timing.election_timeout_ms": (first_ms, last_ms)}
    )


@given(
    heartbeat_ms=st.integers(5, 10_000), later_ms=st.integers(0, 30_000),
    wider_ms=st.integers(0, 30_000),
)  # fmt: skip
@example(heartbeat_ms=50, later_ms=0, wider_ms=20)
@example(heartbeat_ms=10_000, later_ms=0, wider_ms=0)
@example(heartbeat_ms=5, later_ms=5, wider_ms=0)
def test_timing_that_the_check_of_a_config_allows_starts(
    heartbeat_ms: int, later_ms: int, wider_ms: int
) -> None:
    first_ms = 3 * heartbeat_ms + later_ms
    last_ms = first_ms + heartbeat_ms + wider_ms
    # Draw only valid timings: Hypothesis fails a test that happens to reject many examples.
    assert is_allowed(heartbeat_ms, first_ms, last_ms)
    assert not is_allowed(heartbeat_ms, 3 * heartbeat_ms - 1, last_ms)
    assert not is_allowed(heartbeat_ms, first_ms, first_ms + heartbeat_ms - 1)
    timing = {"heartbeat_ms": heartbeat_ms, "election_timeout_ms": (first_ms, last_ms)}
    node = SimCluster(1).nodes["n1"]
    node.config = replace(node.config, timing=replace(node.config.timing, **timing))
    assert start(node).core.configuration


def test_a_new_directory_gets_an_identity_before_anything_else() -> None:
    cluster = SimCluster(1)
    node = cluster.nodes["n1"]
    recovered = start(node)
    identity = load_identity(node.disk, node_id="n1")
    assert identity == recovered.identity
    assert len(recovered.identity.disk_id) == 32
    assert not recovered.identity.admitted
    assert recovered.identity.wal_created
    node.disk.cut_power()
    assert start(node).identity == recovered.identity


def test_restart_recovers_store_log_term_and_vote() -> None:
    _, node = written()
    before = node.replica.status()
    hard_state = node.replica._core.log.hard_state
    assert before.snapshot_index > 0
    node.crash(power_cut=False)
    recovered = start(node)
    assert recovered.core.log.hard_state == hard_state
    assert recovered.core.log.last_index == before.last_index
    # Plus the committed entries after it that do not fit in memory.
    applied = max(before.snapshot_index, recovered.core.log.evicted_index)
    assert recovered.store.applied_index == applied <= recovered.core.commit_index
    assert recovered.core.configuration == before.configuration
    assert recovered.core.admitted


def test_a_power_cut_loses_nothing_that_was_synced() -> None:
    _, node = written(20)
    before = node.replica.status()
    node.crash(power_cut=True)
    assert start(node).core.log.last_index == before.last_index


@pytest.mark.slow
def test_a_missing_snapshot_under_a_log_that_starts_after_it_is_damage() -> None:
    cluster, node = written(60, size=10_000)
    cluster.run(1000)
    assert start_index(node) > 1
    node.crash(power_cut=False)
    for name in node.disk.names("snapshots"):
        node.disk.remove(f"snapshots/{name}")
    with pytest.raises(DamagedDataError, match="no snapshot covers"):
        start(node)


def start_index(node: SimNode) -> int:
    """First index that the WAL files still hold."""
    return int(node.replica._core.log.base_index) + 1


def test_a_damaged_snapshot_stops_the_node_with_file_and_position() -> None:
    _, node = written()
    node.crash(power_cut=False)
    name = f"snapshots/{node.disk.names('snapshots')[-1]}"
    size = node.disk.open(name).size()
    node.disk.flip_bit(name, size // 2, 3)
    with pytest.raises(DamagedDataError) as caught:
        start(node)
    assert caught.value.file.endswith(name)
    assert caught.value.advice


def test_a_directory_whose_log_is_gone_is_not_taken_for_a_new_one() -> None:
    _, node = written(5)
    node.crash(power_cut=False)
    for name in node.disk.names("wal"):
        node.disk.remove(f"wal/{name}")
    with pytest.raises(DamagedDataError):
        start(node)


def test_a_directory_of_another_node_is_refused() -> None:
    cluster, node = written(5)
    other = next(other for other in cluster.nodes.values() if other is not node)
    node.crash(power_cut=False)
    with pytest.raises(IdentityRefusedError):
        recover(other.config, node.disk, clock=FakeClock(), observer=FakeObserver(), random=Dice())


def test_the_engine_gets_its_share_of_the_settings() -> None:
    config = SimCluster(1).nodes["n1"].config
    settings = engine_settings(config)
    assert settings.heartbeat_ms == config.timing.heartbeat_ms
    assert (settings.election_timeout_min_ms, settings.election_timeout_max_ms) == tuple(
        config.timing.election_timeout_ms
    )
    assert settings.append_bytes_max == config.limits.append_bytes_max
