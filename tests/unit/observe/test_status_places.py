"""A status field is declared once, and its annotation says where it is shown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, get_type_hints

import pytest

from raftkv.admin.reports import NodeReport
from raftkv.types import CacheStatus, FileStats, IndexStatus, Status
from raftkv.types.status import WARNING_KINDS
from raftkv.types.status_places import METRIC, RAFT, REPORT, Shown, shown_in
from tests.support.server.harness import Node


@dataclass
class Fan:
    speed: Annotated[int, "raftkv_fan_speed", "Turns"]


@dataclass
class Machine:
    heat: Annotated[int, RAFT, METRIC, "Degrees"]
    secret: Annotated[int, "raft_ begins this description"]
    fan: Fan

    @property
    def is_hot(self) -> Annotated[bool, RAFT, "Too hot"]:
        return self.heat > 90


def test_a_place_has_the_fields_properties_and_parts_that_name_it():
    heat = Shown("heat", "Degrees")
    assert shown_in(RAFT, Machine) == {"raft_heat": heat, "raft_is_hot": Shown("is_hot", "Too hot")}
    fan = Shown("fan.speed", "Turns")
    assert shown_in(METRIC, Machine) == {"raftkv_heat": heat, "raftkv_fan_speed": fan}
    assert shown_in(REPORT, Machine) == {}


@pytest.mark.parametrize("owner", [Status, FileStats, CacheStatus, IndexStatus])
def test_an_annotation_has_known_places_and_then_a_description(owner):
    getters = (one.fget for one in vars(owner).values() if isinstance(one, property))
    for declared in (owner, *getters):
        for hint in get_type_hints(declared, include_extras=True).values():
            *places, description = getattr(hint, "__metadata__", ("",))
            assert all(place.startswith((RAFT, METRIC, REPORT)) for place in places), hint
            assert not description.startswith((RAFT, METRIC, REPORT)), hint


def test_a_metric_of_milliseconds_is_named_for_seconds():
    for name, shown in shown_in(METRIC, Status).items():
        assert name.endswith("_seconds") == shown.path.endswith("_ms"), name


def test_a_report_has_the_fields_that_are_declared_for_it():
    assert {*shown_in(REPORT, Status)} <= {REPORT + name for name in NodeReport.__struct_fields__}


def test_each_warning_is_in_raft_status_and_has_a_kind():
    declared = {name for name in vars(Status) if name.endswith("_warning")}
    reply = Node().client().ask("RAFT STATUS")
    assert {f"raft_{name}".encode() for name in declared} <= {*reply[::2]}
    assert {f"{kind}_warning" for kind in WARNING_KINDS} == declared - {"address_warning"}
