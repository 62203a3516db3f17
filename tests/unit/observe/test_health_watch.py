"""Warnings come before writes are refused, and each is logged once when it begins and ends."""

from __future__ import annotations

import dataclasses

import pytest

from raftkv.observe.health_watch import CALM_CHECKS, UNREACHABLE_CHECKS, HealthWatch
from raftkv.types import Configuration, Role
from raftkv.types.status import TOO_OLD_ADVICE, TOO_OLD_CAUSE
from tests.support.fakes import FakeObserver
from tests.support.observe.statuses import LEADER, MEMBERS, beside_witness, status

MIB = 1 << 20
REFUSED = {"n2": "Connection refused"}
NO_LINKS = tuple(dataclasses.replace(peer, connected=False) for peer in LEADER.peers)
ALONE = status(role=Role.FOLLOWER, leader_id=None, peers=NO_LINKS)


class Watched:
    def __init__(self) -> None:
        self.observer = FakeObserver()
        self.watch = HealthWatch(self.observer)

    def check(self, times=1, shown=LEADER, unlinked=None, used_mib=10):
        """Run checks, and return the names of the events that they logged."""
        before = len(self.observer.events)
        for _ in range(times):
            self.watch.check(shown, unlinked or {}, ("ulimit -v", 100 * MIB, used_mib * MIB))
        return [name for name, _ in self.observer.events[before:]]


def dataset(size):
    return status(dataset_bytes=size, dataset_bytes_max=1000)


def test_an_unreachable_peer_is_logged_once_and_again_when_it_returns() -> None:
    node = Watched()
    node.check(70, unlinked=REFUSED)
    assert node.watch.peer_warning == "cannot reach n2 at 127.0.0.1:7102 (Connection refused)"
    node.check(unlinked={"n2": "wrong secret"})
    assert node.watch.peer_warning.endswith("(wrong secret)")
    node.check()
    assert node.watch.peer_warning == ""
    node.check(70)
    assert node.observer.events == [
        ("peer_unreachable", {"node": "n2", "address": "127.0.0.1:7102", "cause": REFUSED["n2"]}),
        ("peer_reachable", {"node": "n2", "after_s": 71}),
    ]


def test_a_peer_that_is_too_old_is_named_at_once_with_the_remedy() -> None:
    node = Watched()
    node.check(unlinked={"n2": TOO_OLD_CAUSE, "n3": "Connection refused"})
    too_old = f"refuses n2 as older than 0.7.0: {TOO_OLD_ADVICE}"
    assert node.watch.peer_warning == too_old
    node.check(70, unlinked={"n2": TOO_OLD_CAUSE, "n3": "Connection refused"})
    assert node.watch.peer_warning.startswith(f"{too_old}; cannot reach n3 at ")


def test_an_ordinary_start_is_quiet() -> None:
    node = Watched()
    assert node.check(UNREACHABLE_CHECKS - 1, ALONE, REFUSED) == []
    assert node.watch.peer_warning == ""
    assert node.check(70) == []


def test_a_flapping_peer_is_one_outage() -> None:
    node = Watched()
    for _ in range(50):
        node.check(UNREACHABLE_CHECKS, unlinked=REFUSED)
        node.check(CALM_CHECKS - 1)
    assert len(node.observer.events) == 1
    assert node.check() == ["peer_reachable"]


def test_a_removed_member_is_forgotten() -> None:
    node = Watched()
    node.check(UNREACHABLE_CHECKS, unlinked={"n3": "Connection refused"})
    assert node.check(70, status(configuration=Configuration("c" * 32, MEMBERS[:2]))) == []
    assert node.watch.peer_warning == ""


def test_a_lost_majority_is_logged() -> None:
    node = Watched()
    node.check(UNREACHABLE_CHECKS)
    assert node.check(3, ALONE) == ["majority_lost"]
    assert node.check(70, ALONE) + node.check(70) == ["majority_restored"]
    assert ALONE.warnings == (
        "no majority: this node reaches 1 of 2 voters, and writes need 2; start or reconnect n2",
    )


def test_only_voters_and_witnesses_make_a_majority() -> None:
    only_n3 = (NO_LINKS[0], dataclasses.replace(NO_LINKS[1], connected=True))
    assert status(leader_id=None, peers=only_n3).majority_warning
    assert not beside_witness(leader_id=None, peers=only_n3).majority_warning


@pytest.mark.parametrize(
    "changes",
    [{"leader_id": "n2"}, {"waits_to_be_added": True}, {"configuration": Configuration("", ())}],
)
def test_a_node_that_needs_no_majority_of_its_own_does_not_warn(changes) -> None:
    assert dataclasses.replace(ALONE, **changes).majority_warning == ""


def test_maxmemory_is_announced_before_it_is_reached() -> None:
    node = Watched()
    assert node.check(9, dataset(899)) == []
    assert node.check(9, dataset(900)) + node.check(9, dataset(1000)) == ["maxmemory_near"]
    assert dataset(1000).maxmemory_warning.startswith("maxmemory is near")
    for _ in range(20):
        node.check(1, dataset(1001))
        node.check(1, dataset(999))
    assert [name for name, _ in node.observer.events[1:]] == ["maxmemory_reached"]
    assert node.check(9, dataset(999)) == ["maxmemory_left"]
    raised = status(dataset_bytes=999, dataset_bytes_max=2000)
    assert node.check(9, raised) == ["maxmemory_cleared"]


def test_without_maxmemory_no_dataset_is_too_large() -> None:
    assert status(dataset_bytes=1 << 40).warnings == ()


def test_memory_near_the_process_limit_warns_until_it_drops() -> None:
    node = Watched()
    assert node.check(9, used_mib=89) == []
    assert node.check(9, used_mib=93) == ["memory_near_limit"]
    assert "93.0 MiB of 100.0 MiB (ulimit -v)" in node.watch.memory_warning
    assert node.watch.memory_gauges == {"limit_bytes": 100 * MIB, "used_bytes": 93 * MIB}
    assert node.check(9) == ["memory_cleared"]
    assert node.watch.memory_warning == ""
