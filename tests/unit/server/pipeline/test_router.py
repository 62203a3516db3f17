"""Every decision of the router, as a table."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from raftkv.config.schema import Config
from raftkv.server.clients.settings import ConnectionSettings, forwarded_settings
from raftkv.server.commands.registry import standard_commands
from raftkv.server.pipeline.router import RequestRoute, route
from raftkv.types import Member
from tests.support.server.fake_replica import config_for, members

MEMBERS = members([7001, 7002, 7003])
CONFIG: Config = config_for(MEMBERS[0], MEMBERS)
TABLE = standard_commands()


@dataclass
class FakeNode:
    """How things are with a node."""

    leads: bool = False
    leader: Member | None = None
    is_full: bool = False
    can_read_by_index: bool = False
    is_witness: bool = False
    draining: bool = False
    is_too_early: bool = False

    def leader_address(self, *, tls: bool) -> str:
        """The other nodes have no port for TLS."""
        return "" if tls or self.leader is None else self.leader.client


@dataclass
class FakePipeline:
    """What a pipeline waits for."""

    settings: ConnectionSettings = field(default_factory=lambda: ConnectionSettings(CONFIG))
    has_watched: bool = False
    awaits_answers: bool = False
    awaits_writes: bool = False
    is_patient: bool = True
    is_late: bool = False
    shared_route: RequestRoute | None = None


LEADER = {"leads": True}
FULL = {**LEADER, "is_full": True}
FOLLOWER = {"leader": MEMBERS[1]}
ALONE: dict[str, object] = {}

# Request, node, what the client has set, what its pipeline waits for -> the way.
DECISIONS: list[tuple[str, dict[str, object], str, dict[str, bool], RequestRoute]] = [
    # The server's own commands need nobody else.
    ("PING", LEADER, "", {}, RequestRoute.HERE),
    ("PING", ALONE, "", {"awaits_answers": True}, RequestRoute.HERE),
    ("PUBLISH c m", LEADER, "", {}, RequestRoute.HERE),
    ("PUBLISH c m", LEADER, "", {"awaits_answers": True}, RequestRoute.DEFER),
    ("SUBSCRIBE c", LEADER, "", {"awaits_answers": True}, RequestRoute.WAIT),
    # On the leader, what is in no run.
    ("BLPOP l 0", LEADER, "", {}, RequestRoute.PROPOSE),
    ("SET a 1", LEADER, "", {}, RequestRoute.PROPOSE),
    ("WATCH a", LEADER, "", {}, RequestRoute.READ),
    ("KEYS *", LEADER, "", {}, RequestRoute.READ),
    ("SCAN 0", LEADER, "", {}, RequestRoute.READ),
    ("KEYS *", LEADER, "", {"awaits_answers": True}, RequestRoute.WAIT),
    ("GET a", LEADER, "stale", {}, RequestRoute.READ_LOCAL),
    ("GET a", LEADER, "stale", {"awaits_answers": True}, RequestRoute.WAIT),
    ("GET a", LEADER, "stale", {"has_watched": True}, RequestRoute.READ),
    ("GET a", LEADER, "readonly", {}, RequestRoute.READ),
    ("WATCH a", LEADER, "stale", {}, RequestRoute.READ),
    ("SET a 1", FULL, "", {}, RequestRoute.REFUSE_GROWTH),
    ("SET a 1", FULL, "", {"awaits_answers": True}, RequestRoute.REFUSE_GROWTH),
    ("SET a 1", FULL, "", {"awaits_answers": True, "awaits_writes": True}, RequestRoute.WAIT),
    ("DEL a", FULL, "", {}, RequestRoute.PROPOSE),
    # Another node leads.
    ("GET a", FOLLOWER, "", {}, RequestRoute.REDIRECT),
    ("SET a 1", FOLLOWER, "", {"awaits_answers": True}, RequestRoute.REDIRECT),
    ("GET a", FOLLOWER, "readonly", {}, RequestRoute.READ_LOCAL),
    ("GET a", FOLLOWER, "readonly", {"has_watched": True}, RequestRoute.REDIRECT),
    ("GET a", FOLLOWER, "readonly", {"awaits_answers": True}, RequestRoute.WAIT),
    ("KEYS *", FOLLOWER, "stale", {}, RequestRoute.READ_LOCAL),
    ("SET a 1", FOLLOWER, "readonly", {}, RequestRoute.REDIRECT),
    ("WATCH a", FOLLOWER, "stale", {}, RequestRoute.REDIRECT),
    ("SET a 1", FOLLOWER, "proxy", {}, RequestRoute.FORWARD),
    ("SET a 1", FOLLOWER, "proxy", {"awaits_answers": True}, RequestRoute.WAIT),
    ("SET a 1", FOLLOWER, "proxy", {"is_late": True}, RequestRoute.REFUSE_LEADERLESS),
    ("GET a", FOLLOWER, "proxy", {}, RequestRoute.FORWARD),
    ("GET a", {**FOLLOWER, "can_read_by_index": True}, "proxy", {}, RequestRoute.READ_BY_INDEX),
    ("SET a 1", {**FOLLOWER, "can_read_by_index": True}, "proxy", {}, RequestRoute.FORWARD),
    ("KEYS *", {**FOLLOWER, "can_read_by_index": True}, "proxy", {}, RequestRoute.FORWARD),
    # A client that cannot connect to the leader.
    ("SET a 1", FOLLOWER, "tls", {}, RequestRoute.FORWARD),
    ("GET a", {**FOLLOWER, "can_read_by_index": True}, "tls", {}, RequestRoute.READ_BY_INDEX),
    # Nobody leads.
    ("GET a", ALONE, "", {}, RequestRoute.AWAIT_LEADER),
    ("SET a 1", ALONE, "proxy", {}, RequestRoute.AWAIT_LEADER),
    ("SET a 1", ALONE, "", {"is_patient": False}, RequestRoute.REFUSE_LEADERLESS),
    ("GET a", ALONE, "readonly", {"is_patient": False}, RequestRoute.READ_LOCAL),
    ("SET a 1", {"draining": True}, "", {}, RequestRoute.REFUSE_DRAINING),
    # Another node sent the request for a client of its own.
    ("SET a 1", LEADER, "forwarded", {}, RequestRoute.PROPOSE),
    ("GET a", FOLLOWER, "forwarded", {}, RequestRoute.REFUSE_FORWARDED),
    ("PING", LEADER, "forwarded", {}, RequestRoute.REFUSE_LOCAL),
]


def settings_of(setting: str) -> ConnectionSettings:
    """Return the settings of a client that has set one thing."""
    if setting == "forwarded":
        return forwarded_settings(CONFIG)
    settings = ConnectionSettings(CONFIG)
    settings.readonly = setting == "readonly"
    settings.proxied = setting == "proxy"
    settings.is_tls = setting == "tls"
    if setting == "stale":
        settings.choose_reads("stale")
    return settings


@pytest.mark.parametrize(("line", "node", "setting", "waits", "way"), DECISIONS)
def test_a_request_takes_the_route_for_its_node_and_client(
    line: str, node: dict[str, object], setting: str, waits: dict[str, bool], way: RequestRoute
) -> None:
    spec = TABLE.resolve(line.encode().split())
    pipeline = FakePipeline(settings=settings_of(setting), **waits)
    assert route(spec, pipeline, FakeNode(**node)) is way  # type: ignore[arg-type]


def test_the_cases_cover_every_route() -> None:
    assert {way for *_, way in DECISIONS} == set(RequestRoute)
