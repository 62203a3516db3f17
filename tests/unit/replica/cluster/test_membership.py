"""Each change gets one reply, and a node stops only if it is certainly not a member."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.cluster.membership import MembershipTracker, PendingChange
from raftkv.seams import LEADERSHIP_LOST, NOT_LEADER, SHUTTING_DOWN, TIMEOUT, Failure
from raftkv.transport.handshake import RefusalReason
from raftkv.types import ChangeKind, Configuration, MembershipChange, NodeId
from tests.support.fakes import FakeObserver
from tests.support.replica.fakes import FakeCompletion, members

UNKNOWN = RefusalReason.UNKNOWN_NODE
OTHER = RefusalReason.OTHER_CLUSTER
REMOVE = MembershipChange(kind=ChangeKind.REMOVE, node=NodeId("n3"))


@dataclass
class FakeCore:
    configuration: Configuration = field(default_factory=lambda: members("n1", "n2", "n3"))
    node_id: NodeId = NodeId("n3")
    serves: bool = True
    is_removed: bool = False
    admitted: bool = True


def membership(core: FakeCore | None = None) -> MembershipTracker:
    return MembershipTracker(core or FakeCore(), FakeObserver(), 1000)  # type: ignore[arg-type]


def pending(one: MembershipTracker, completion: FakeCompletion, now_ms: int = 0) -> PendingChange:
    one.add(REMOVE, completion)
    (request,) = one.take(now_ms)
    assert request.change is REMOVE
    assert isinstance(request.token, PendingChange)
    return request.token


class TestChanges:
    def test_a_committed_change_is_answered_once(self) -> None:
        one, completion = membership(), FakeCompletion()
        token = pending(one, completion)
        token.resolve()
        token.fail(LEADERSHIP_LOST)
        one.expire(10_000)
        one.close(SHUTTING_DOWN)
        assert completion.answer == ["OK"]

    def test_a_follower_refuses_a_change(self) -> None:
        one, completion = membership(FakeCore(serves=False)), FakeCompletion()
        one.add(REMOVE, completion)
        assert one.take(0) == []
        assert completion.answer is NOT_LEADER

    def test_a_lasting_refusal_is_an_error_and_a_temporary_one_a_definite_failure(self) -> None:
        one, completion, later = membership(), FakeCompletion(), FakeCompletion()
        refusal = Failure("n3 is not a member", definite=True)
        pending(one, completion).fail(refusal, lasting=True)
        assert completion.answer == [ErrorReply("ERR n3 is not a member")]
        pending(one, later).fail(refusal)
        assert later.answer is refusal

    def test_a_change_times_out_with_an_unknown_outcome(self) -> None:
        one, completion = membership(), FakeCompletion()
        token = pending(one, completion, now_ms=5)
        assert one.next_deadline_ms() == 1005
        one.expire(1004)
        assert completion.answers == []
        one.expire(1005)
        assert completion.answer is TIMEOUT
        token.resolve()

    def test_at_shutdown_only_a_proposed_change_has_an_unknown_outcome(self) -> None:
        one, proposed, new = membership(), FakeCompletion(), FakeCompletion()
        pending(one, proposed)
        one.add(REMOVE, new)
        one.close(SHUTTING_DOWN)
        assert proposed.answer.definite is False
        assert new.answer.definite is True


class TestRefusals:
    def test_an_admitted_node_stops_when_most_voters_refuse_it(self) -> None:
        one = membership()
        assert one.refused(NodeId("n1"), UNKNOWN) is None
        assert one.refused(NodeId("n1"), UNKNOWN) is None
        error = one.refused(NodeId("n2"), UNKNOWN)
        assert "n3 was removed from the cluster while it was away: n1, n2" in str(error)

    def test_with_two_voters_one_refusal_stops_the_node(self) -> None:
        one = membership(FakeCore(configuration=members("n1", "n3")))
        assert one.refused(NodeId("n1"), UNKNOWN) is not None

    def test_a_link_takes_a_refusal_back(self) -> None:
        one = membership()
        one.refused(NodeId("n1"), UNKNOWN)
        one.linked(NodeId("n1"))
        assert one.refused(NodeId("n2"), UNKNOWN) is None

    @pytest.mark.parametrize("node", ["n4", "n9"])
    def test_learners_and_non_members_have_no_say(self, node: str) -> None:
        one = membership(FakeCore(configuration=members("n1", "n3", "n4", learners="n4")))
        assert one.refused(NodeId(node), UNKNOWN) is None

    def test_a_node_that_was_never_admitted_waits_to_be_added(self) -> None:
        core, observer = FakeCore(admitted=False), FakeObserver()
        one = MembershipTracker(core, observer, 1000)  # type: ignore[arg-type]
        for name in ("n1", "n2"):
            assert one.refused(NodeId(name), UNKNOWN) is None
        assert observer.names() == ["waiting_to_be_added"]
        assert one.waits_to_be_added
        one.linked(NodeId("n1"))
        assert not one.waits_to_be_added

    def test_refusals_from_another_cluster_stop_even_a_new_node(self) -> None:
        one = membership(FakeCore(admitted=False))
        assert one.refused(NodeId("n1"), OTHER) is None
        assert "n1, n2 belong to another cluster" in str(one.refused(NodeId("n2"), OTHER))

    def test_different_reasons_do_not_add_up(self) -> None:
        one = membership()
        one.refused(NodeId("n1"), OTHER)
        assert one.refused(NodeId("n2"), UNKNOWN) is None


def test_removal_from_the_cluster_is_reported_once() -> None:
    core = FakeCore()
    one = membership(core)
    assert one.retirement() is None
    core.is_removed = True
    stopped = one.retirement()
    assert stopped is not None
    assert (stopped.exit_code, stopped.orderly) == (7, True)
    assert "move its data directory away" in stopped.reason
    assert one.retirement() is None
