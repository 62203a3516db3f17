"""One picture for all pages: a snapshot, then changes."""

from __future__ import annotations

import json
from typing import Any

from raftkv.admin.feed import FORMAT, SILENT_S, Feed
from raftkv.types import Index
from tests.support.observe.exchanges import Network


class Watched:
    """The feed of n1, and a reader who applies what it says."""

    def __init__(self) -> None:
        self.network = Network("n1", "n2", "n3")
        self.feed = Feed(
            self.network.nodes["n1"].exchange,
            self.network.nodes["n1"].samples,
            wall_ms=lambda: round(self.network.now_s * 1000),
            monotonic_s=lambda: self.network.now_s,
        )
        self.nodes: dict[str, dict[str, Any]] = {}

    def beat(self, after_s: float = 0.25) -> dict[str, Any]:
        self.network.now_s += after_s
        self.feed.ask([])
        self.network.deliver()
        self.feed.advance()
        change = json.loads(self.feed.change)
        for name, fields in change["nodes"].items():
            if fields is None:
                del self.nodes[name]
            else:
                self.nodes.setdefault(name, {}).update(fields)
        return change


def test_changes_lead_to_the_same_picture_as_a_snapshot() -> None:
    watched = Watched()
    first = watched.beat()
    assert (first["format"], first["beat"], first["node"]) == (FORMAT, 1, "n1")
    watched.network.nodes["n2"].changes["applied_index"] = Index(95)
    second = watched.beat()
    assert second["nodes"] == {"n2": {"applied_index": 95}}
    watched.network.cut.add("n3")
    watched.beat()
    snapshot = json.loads(watched.feed.snapshot())
    assert snapshot["nodes"] == watched.nodes
    assert snapshot["beat"] == 3


def test_an_idle_cluster_produces_no_node_updates() -> None:
    watched = Watched()
    watched.beat()
    assert watched.beat()["nodes"] == {}


def test_a_lost_node_is_shown_as_it_was_and_since_when() -> None:
    watched = Watched()
    watched.beat()
    watched.network.cut.add("n2")
    watched.beat()
    lost = watched.nodes["n2"]
    assert (lost["reach"], lost["heard_ms"], lost["term"]) == ("down", 100_250, 4)
    assert watched.beat()["nodes"] == {}
    watched.network.cut.clear()
    watched.beat()
    assert (watched.nodes["n2"]["reach"], watched.nodes["n2"]["heard_ms"]) == ("answers", 0)


def test_a_linked_node_that_never_answers_is_silent() -> None:
    watched = Watched()
    watched.network.mute.add("n2")
    watched.beat()
    assert watched.nodes["n2"] == {
        "id": "n2",
        "known": False,
        "busy": None,
        "reach": "asked",
        "heard_ms": 0,
        "round_trip_ms": None,
    }
    watched.beat(SILENT_S + 0.1)
    assert watched.nodes["n2"]["reach"] == "silent"


def test_events_of_all_nodes_are_told_once_and_stay_in_the_snapshot() -> None:
    watched = Watched()
    for node in watched.network.nodes.values():
        node.journal.note("leader_changed", {"term": 4, "leader": "n1", "role": "leader"})
    assert sorted(event["id"] for event in watched.beat()["events"]) == [
        "n1/1000/1",
        "n2/1000/1",
        "n3/1000/1",
    ]
    assert watched.beat()["events"] == []
    assert len(json.loads(watched.feed.snapshot())["events"]) == 3


def test_clear_drops_all_state_of_the_feed() -> None:
    watched = Watched()
    watched.beat()
    watched.feed.clear()
    assert watched.feed.beat == 0
    assert watched.network.nodes["n1"].exchange.peers == {}
    assert json.loads(watched.feed.snapshot())["nodes"] == {}


def test_samples_are_sent_to_a_new_page_and_again_only_after_a_backfill() -> None:
    watched = Watched()
    watched.network.sample(3)
    watched.beat()
    series = json.loads(watched.feed.opening())["series"]
    assert {one["process"][0]: len(one["samples"]) for one in series} == {"n1": 3, "n2": 3, "n3": 3}
    assert watched.feed.opening() is watched.feed.opening()
    assert "series" not in json.loads(watched.feed.snapshot())
    watched.network.cut.add("n1")
    watched.network.sample(2)
    assert "series" not in watched.beat()
    watched.network.cut.clear()
    watched.network.sample()
    assert [len(one["samples"]) for one in watched.beat()["series"]] == [6, 6, 6]
    assert "series" not in watched.beat()
    assert json.loads(watched.feed.snapshot())["series"][0]["age_ms"] > series[0]["age_ms"]


def test_the_warnings_of_every_node_are_passed_on() -> None:
    watched = Watched()
    watched.network.nodes["n2"].changes["certificate_warning"] = "the certificate ends tomorrow"
    watched.beat()
    assert watched.nodes["n2"]["warnings"] == {"certificate": "the certificate ends tomorrow"}
