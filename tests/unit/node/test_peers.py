"""Changes of the members, told by name."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from raftkv.node.peers import member_events
from raftkv.types import Configuration, MemberRole
from tests.support.observe.statuses import MEMBERS

NOW = Configuration("c" * 32, MEMBERS)


def changed(**changes: Any) -> Configuration:
    return Configuration("c" * 32, (*MEMBERS[:2], dataclasses.replace(MEMBERS[2], **changes)))


@pytest.mark.parametrize(
    ("after", "events"),
    [
        (NOW, []),
        (changed(role=MemberRole.VOTER), [("member_promoted", "n3")]),
        (changed(client="127.0.0.9:7003"), [("member_moved", "n3")]),
        (changed(disk_id="9" * 32), [("member_disk_replaced", "n3")]),
        (Configuration("c" * 32, MEMBERS[:2]), [("member_removed", "n3")]),
        (changed(id="n4"), [("member_added", "n4"), ("member_removed", "n3")]),
    ],
)
def test_each_membership_change_yields_its_event(
    after: Configuration, events: list[tuple[str, str]]
) -> None:
    assert list(member_events(NOW, after)) == events


def test_a_voter_that_loses_its_vote_is_reported_as_demoted() -> None:
    assert list(member_events(changed(role=MemberRole.VOTER), NOW)) == [("member_demoted", "n3")]


def test_the_founding_of_a_cluster_is_no_change() -> None:
    assert list(member_events(Configuration("", ()), NOW)) == []
