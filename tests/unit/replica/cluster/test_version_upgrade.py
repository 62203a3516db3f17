"""When a cluster of mixed releases raises its cluster version."""

from types import SimpleNamespace

import pytest

from raftkv.config.schema import MIB, Limits
from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.cluster.version_upgrade import LevelSwitch
from raftkv.seams import NOT_LEADER
from raftkv.types import Configuration, Member, NodeId
from tests.support.replica.fakes import FakeObserver

A, B, C = map(NodeId, "abc")
OLD, NEW = cluster_version.WITH_HISTORY, cluster_version.NEWEST
RAISE = (int(Opcode.SET_LEVEL), NEW)


def hello(level=NEW):
    return PeerHello("d", 1, 1, founding=False, admitted=True, level=level)


def members(*ids, learners=()):
    return Configuration(
        "c" * 32,
        tuple(Member(id=one, client="", peer="", voter=one not in learners) for one in ids),
    )


def proposed(switch, level, configuration, now_ms=0):
    return switch.take(SimpleNamespace(level=level), configuration, now_ms)


@pytest.fixture
def switch():
    return LevelSwitch(A, FakeObserver())


def test_it_waits_for_every_member_learners_included(switch):
    configuration = members(A, B, C, learners=(C,))
    switch.linked(B, hello())
    assert proposed(switch, OLD, configuration) is None
    assert switch.held_back_by(OLD, configuration) == (C,)
    switch.linked(C, hello(level=0))
    assert proposed(switch, OLD, configuration) is None
    switch.linked(C, hello())
    assert proposed(switch, OLD, configuration) == RAISE
    assert proposed(switch, OLD, configuration, 9999) is None
    switch.resolve(["OK"])
    assert proposed(switch, NEW, configuration, 9999) is None
    assert switch.held_back_by(NEW, configuration) == ()


def test_a_member_that_is_gone_may_come_back_as_an_older_one(switch):
    switch.linked(B, hello())
    switch.lost(B)
    assert proposed(switch, OLD, members(A, B)) is None


def test_a_proposal_that_failed_is_repeated(switch):
    assert proposed(switch, OLD, members(A)) == RAISE
    switch.fail(NOT_LEADER)
    assert proposed(switch, OLD, members(A), switch.gap_ms - 1) is None
    assert proposed(switch, OLD, members(A), switch.gap_ms) == RAISE


def test_older_peers_are_refused_as_soon_as_the_switch_is_proposed(switch):
    assert switch.required(OLD) == 0
    proposed(switch, OLD, members(A))
    assert switch.required(OLD) == NEW


def test_an_empty_log_is_begun_as_the_members_can_read_it(switch):
    assert switch.written(cluster_version.UNKNOWN) == cluster_version.WITH_HISTORY
    switch.linked(B, hello())
    assert switch.written(cluster_version.UNKNOWN) == cluster_version.WITH_HISTORY
    switch.linked(C, hello(level=0))
    assert switch.written(cluster_version.UNKNOWN) == cluster_version.WITHOUT_HISTORY
    assert switch.written(OLD) == OLD


def test_one_that_is_no_member_yet_loses_its_link_when_it_knows_too_little(switch):
    switch.linked(B, hello(OLD))
    assert switch.take_outdated(OLD) == ()
    assert proposed(switch, OLD, members(A)) == RAISE
    assert switch.take_outdated(OLD) == (B,)
    assert switch.take_outdated(NEW) == ()


LEASE = (int(Opcode.LEASE_GRANT), 1000, None, 10)
SET = (int(Opcode.SET), b"k", b"v")
INCR = (int(Opcode.INCRBY), b"k", int(Opcode.LEASE_GRANT))


def test_a_command_that_not_all_members_know_is_refused_with_what_was_sent_with_it(switch):
    level = cluster_version.WITHOUT_HISTORY
    assert switch.refusals([SET, INCR], level) is None
    first, second = switch.refusals([SET, LEASE], level)
    assert "not executed" in first.message
    assert "LEASE GRANT is not available before all members" in second.message
    assert switch.refusals([SET, LEASE], OLD) is None


def test_commands_inside_a_transaction_are_looked_at_too(switch):
    def inside(*commands):
        return [word for one in commands for word in (len(one), *one)]

    level = cluster_version.WITHOUT_HISTORY
    harmless = (int(Opcode.EXEC), 1, b"w", 0, 2, *inside(SET, INCR))
    assert switch.refusals([harmless], level) is None
    assert switch.refusals([(int(Opcode.EXEC), 0, 2, *inside(SET, LEASE))], level)
    branches = (int(Opcode.TXN), 1, b"w", 1, 0, 1, 1, *inside(SET), 1, *inside(LEASE))
    assert switch.refusals([branches], level)


def test_commands_with_a_number_are_looked_at_too_and_scripts_are_no_commands_of_the_log(switch):
    once = (int(Opcode.ONCE), 1, 1, 1)
    added = (int(Opcode.XADD), b"s", None, 0)
    assert "XADD is not available" in switch.refusals([once + added], OLD)[0].message
    assert switch.refusals([once + SET], OLD) is None
    script = (int(Opcode.EVAL), 0, b"return 1", 0)
    assert switch.refusals([script], OLD) is None
    assert switch.refusals([once + script], OLD)


@pytest.mark.parametrize(
    ("limits", "bytes_max"), [(Limits(), 8 * MIB), (Limits(request_bytes_max=MIB), MIB)]
)
def test_older_members_get_no_larger_requests_than_they_take(limits, bytes_max):
    switch = LevelSwitch(A, FakeObserver(), limits=limits)
    switch.linked(B, hello(OLD))
    fits = (int(Opcode.SET), b"k", b"x" * (bytes_max - 2))
    assert switch.refusals([fits], OLD) is None
    larger = (*fits, 0)
    refusals = switch.refusals([fits, larger], OLD)
    assert len(refusals) == 2
    assert str(bytes_max) in refusals[0].message
    assert switch.refusals([larger], NEW) is None
