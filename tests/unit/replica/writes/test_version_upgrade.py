"""When a cluster of mixed releases raises its cluster version."""

from types import SimpleNamespace

import pytest

from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.writes.version_upgrade import VersionUpgrade
from raftkv.seams import NOT_LEADER
from raftkv.types import NodeId
from tests.support.fakes import FakeObserver
from tests.support.replica.fakes import members

A, B, C = map(NodeId, "abc")
OLD, NEW = cluster_version.OLDEST_SERVED, cluster_version.NEWEST
RAISE = (int(Opcode.SET_LEVEL), NEW)


def hello(level=NEW):
    return PeerHello("d", 1, 1, founding=False, admitted=True, cluster_version=level)


def proposed(upgrade, level, configuration, now_ms=0):
    return upgrade.take(SimpleNamespace(cluster_version=level), configuration, now_ms)


@pytest.fixture
def upgrade():
    return VersionUpgrade(A, FakeObserver())


def test_upgrade_waits_for_every_member_including_learners(upgrade):
    configuration = members(A, B, C, learners=(C,))
    upgrade.linked(B, hello())
    assert proposed(upgrade, OLD, configuration) is None
    assert upgrade.held_back_by(OLD, configuration) == (C,)
    upgrade.linked(C, hello(OLD))
    assert proposed(upgrade, OLD, configuration) is None
    upgrade.linked(C, hello())
    assert proposed(upgrade, OLD, configuration) == RAISE
    assert proposed(upgrade, OLD, configuration, 9999) is None
    upgrade.resolve(["OK"])
    assert proposed(upgrade, NEW, configuration, 9999) is None
    assert upgrade.held_back_by(NEW, configuration) == ()


def test_a_member_that_is_gone_may_come_back_as_an_older_one(upgrade):
    upgrade.linked(B, hello())
    upgrade.lost(B)
    assert proposed(upgrade, OLD, members(A, B)) is None


def test_a_proposal_that_failed_is_repeated(upgrade):
    assert proposed(upgrade, OLD, members(A)) == RAISE
    upgrade.fail(NOT_LEADER)
    assert proposed(upgrade, OLD, members(A), upgrade.gap_ms - 1) is None
    assert proposed(upgrade, OLD, members(A), upgrade.gap_ms) == RAISE


def test_older_peers_are_refused_as_soon_as_the_switch_is_proposed(upgrade):
    assert upgrade.required(OLD) == OLD
    proposed(upgrade, OLD, members(A))
    assert upgrade.required(OLD) == NEW


@pytest.mark.parametrize("version", range(OLD))
def test_a_new_or_old_store_rises_to_the_oldest_served_version_without_waiting(upgrade, version):
    assert upgrade.required(version) == OLD
    upgrade.linked(B, hello())
    assert proposed(upgrade, version, members(A, B, C)) == (int(Opcode.SET_LEVEL), OLD)
    assert upgrade.required(version) == OLD


def test_a_new_store_rises_in_one_step_if_all_members_are_linked(upgrade):
    upgrade.linked(B, hello())
    assert proposed(upgrade, cluster_version.UNKNOWN, members(A, B)) == RAISE


def test_outdated_non_member_is_disconnected_at_the_upgrade(upgrade):
    upgrade.linked(B, hello(OLD))
    assert upgrade.take_outdated(OLD) == ()
    assert proposed(upgrade, OLD, members(A)) == RAISE
    assert upgrade.take_outdated(OLD) == (B,)
    assert upgrade.take_outdated(NEW) == ()


LEASE = (int(Opcode.LEASE_GRANT), 1000, None, 10)
SET = (int(Opcode.SET), b"k", b"v")
INCR = (int(Opcode.INCRBY), b"k", int(Opcode.LEASE_GRANT))


@pytest.fixture
def newer_leases(monkeypatch):
    monkeypatch.setitem(cluster_version.INTRODUCED_IN, int(Opcode.LEASE_GRANT), NEW)


def test_a_command_that_not_all_members_know_is_refused_with_its_pipeline(upgrade, newer_leases):
    assert upgrade.refusals([SET, INCR], OLD) is None
    first, second = upgrade.refusals([SET, LEASE], OLD)
    assert "not executed" in first.message
    assert "LEASE GRANT is not available before all members" in second.message
    assert upgrade.refusals([SET, LEASE], NEW) is None


def test_commands_inside_transactions_and_numbered_writes_are_looked_at_too(upgrade, newer_leases):
    def inside(*commands):
        return [arg for one in commands for arg in (len(one), *one)]

    once = (int(Opcode.ONCE), 1, 1, 1)
    harmless = (int(Opcode.EXEC), 1, b"w", 0, 2, *inside(SET, INCR))
    assert upgrade.refusals([harmless, once + SET], OLD) is None
    transaction = (int(Opcode.EXEC), 0, 2, *inside(SET, LEASE))
    branches = (int(Opcode.TXN), 1, b"w", 1, 0, 1, 1, *inside(SET), 1, *inside(LEASE))
    for command in (transaction, branches, once + LEASE, once + transaction):
        assert upgrade.refusals([command], OLD)
