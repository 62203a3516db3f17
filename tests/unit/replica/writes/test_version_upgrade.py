"""When a cluster of mixed releases raises its cluster version."""

from types import SimpleNamespace

import pytest

from raftkv.config.schema import MIB, Limits
from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.writes.version_upgrade import VersionUpgrade
from raftkv.seams import NOT_LEADER
from raftkv.types import NodeId
from tests.support.fakes import FakeObserver
from tests.support.replica.fakes import members

A, B, C = map(NodeId, "abc")
OLD, NEW = cluster_version.VERSION_2, cluster_version.NEWEST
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
    upgrade.linked(C, hello(level=0))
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
    assert upgrade.required(OLD) == 0
    proposed(upgrade, OLD, members(A))
    assert upgrade.required(OLD) == NEW


def test_empty_log_starts_at_a_version_that_all_peers_support(upgrade):
    assert upgrade.written(cluster_version.UNKNOWN) == cluster_version.VERSION_2
    upgrade.linked(B, hello())
    assert upgrade.written(cluster_version.UNKNOWN) == cluster_version.VERSION_2
    upgrade.linked(C, hello(level=0))
    assert upgrade.written(cluster_version.UNKNOWN) == cluster_version.VERSION_1
    assert upgrade.written(OLD) == OLD


def test_outdated_non_member_is_disconnected_at_the_upgrade(upgrade):
    upgrade.linked(B, hello(OLD))
    assert upgrade.take_outdated(OLD) == ()
    assert proposed(upgrade, OLD, members(A)) == RAISE
    assert upgrade.take_outdated(OLD) == (B,)
    assert upgrade.take_outdated(NEW) == ()


LEASE = (int(Opcode.LEASE_GRANT), 1000, None, 10)
SET = (int(Opcode.SET), b"k", b"v")
INCR = (int(Opcode.INCRBY), b"k", int(Opcode.LEASE_GRANT))


def test_a_command_that_not_all_members_know_is_refused_with_what_was_sent_with_it(upgrade):
    level = cluster_version.VERSION_1
    assert upgrade.refusals([SET, INCR], level) is None
    first, second = upgrade.refusals([SET, LEASE], level)
    assert "not executed" in first.message
    assert "LEASE GRANT is not available before all members" in second.message
    assert upgrade.refusals([SET, LEASE], OLD) is None


@pytest.mark.parametrize("name", [b"durable-pubsub", b"command-timeout-ms", b"script-timeout-ms"])
def test_new_settings_are_refused_before_version_6(upgrade, name):
    limit = (int(Opcode.CONFIGURE), 1, b"maxmemory", b"0")
    assert upgrade.refusals([limit], cluster_version.VERSION_5) is None
    assert upgrade.refusals([(*limit, name, b"100")], cluster_version.VERSION_5)


def test_commands_inside_a_transaction_are_looked_at_too(upgrade):
    def inside(*commands):
        return [arg for one in commands for arg in (len(one), *one)]

    level = cluster_version.VERSION_1
    harmless = (int(Opcode.EXEC), 1, b"w", 0, 2, *inside(SET, INCR))
    assert upgrade.refusals([harmless], level) is None
    assert upgrade.refusals([(int(Opcode.EXEC), 0, 2, *inside(SET, LEASE))], level)
    branches = (int(Opcode.TXN), 1, b"w", 1, 0, 1, 1, *inside(SET), 1, *inside(LEASE))
    assert upgrade.refusals([branches], level)


def test_version_check_covers_numbered_writes_but_not_plain_scripts(upgrade):
    once = (int(Opcode.ONCE), 1, 1, 1)
    added = (int(Opcode.XADD), b"s", None, 0)
    assert "XADD is not available" in upgrade.refusals([once + added], OLD)[0].message
    assert upgrade.refusals([once + SET], OLD) is None
    script = (int(Opcode.EVAL), 0, b"return 1", 0)
    assert upgrade.refusals([script], OLD) is None
    assert upgrade.refusals([once + script], OLD)


@pytest.mark.parametrize(
    ("limits", "bytes_max"), [(Limits(), 8 * MIB), (Limits(request_bytes_max=MIB), MIB)]
)
def test_older_members_get_no_larger_requests_than_they_take(limits, bytes_max):
    upgrade = VersionUpgrade(A, FakeObserver(), limits=limits)
    upgrade.linked(B, hello(OLD))
    fits = (int(Opcode.SET), b"k", b"x" * (bytes_max - 2))
    assert upgrade.refusals([fits], OLD) is None
    larger = (*fits, 0)
    refusals = upgrade.refusals([fits, larger], OLD)
    assert len(refusals) == 2
    assert str(bytes_max) in refusals[0].message
    assert upgrade.refusals([larger], NEW) is None
