"""The picture of a lab: whoever follows its changes knows what a new page is told at once."""

from __future__ import annotations

import gzip
import json
import random
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.commands.local.lab_view import JsonView
from raftkv.lab.load import LabLoad
from raftkv.lab.manual_faults import CLOCK_AHEAD_MS, ManualFaults
from raftkv.lab.narration import Narration
from raftkv.lab.page_state import FORGOTTEN_S, LabPageState
from raftkv.lab.replay_file import Recording
from raftkv.lab.reports import Reports
from raftkv.lab.scenarios import SCENARIOS
from raftkv.lab.web_control import WebControl
from tests.support.lab.fakes import FakeLinks, FaultyNode


class SlowLinks(FakeLinks):
    def is_slow(self, direction: Any) -> bool:
        return self.delays_s.get(direction, 0) > 0


class Watched:
    """A lab without processes, whose nodes say what the test wants."""

    def __init__(self, directory: Path) -> None:
        self.nodes: Any = [FaultyNode(directory, f"n{number}") for number in (1, 2, 3)]
        cluster: Any = SimpleNamespace(
            nodes=self.nodes, voters=self.nodes, links=SlowLinks(), leader=self.nodes[0]
        )
        self.reports = Reports(self.nodes)
        narration = Narration(JsonView())
        self.manual_faults = ManualFaults(cluster, self.reports, narration, lambda: None)
        run: Any = SimpleNamespace(is_held=False)
        control = WebControl(run, self.manual_faults, narration, [SCENARIOS["partition"]])
        self.load = LabLoad(["127.0.0.1:1"], clients=1, source=random.Random(1), think_s=0.0)
        self.recording = Recording()
        self.picture = LabPageState(
            cluster, self.load, self.reports, narration, control, self.recording
        )

    def say(self, node: str, events: Any = (), **fields: object) -> None:
        message = {"format": 1, "node": node, "nodes": {node: fields}, "events": list(events)}
        self.reports._take(node, self.reports.latest[node], message)

    def changed(self) -> dict[str, Any]:
        self.picture.advance()
        return dict(json.loads(self.picture.change))


@pytest.fixture
def lab(tmp_path: Path) -> Watched:
    return Watched(tmp_path)


def test_changes_add_up_to_the_snapshot(lab: Watched) -> None:
    nodes: dict[str, Any] = {}
    state: dict[str, Any] = {}
    narrator: list[Any] = []
    steps = [
        lambda: None,
        lambda: lab.say("n1", term=1, role="leader"),
        lambda: lab.manual_faults.cut("n1", "n2"),
        lambda: lab.say("n1", term=2),
        lambda: lab.manual_faults.inject("freeze", "n3"),
        lab.manual_faults.revert_all,
    ]
    for step in steps:
        step()
        message = lab.changed()
        for name, change in message["nodes"].items():
            nodes.setdefault(name, {}).update(change)
        news = message["lab"].pop("story")
        state.update(message["lab"])
        narrator = [one for one in narrator if one["number"] < news["from"]] + news["told"]
        snapshot = json.loads(lab.picture.snapshot())
        assert snapshot["lab"].pop("story")["told"] == narrator
        assert (snapshot["nodes"], snapshot["lab"]) == (nodes, state)
    recorded = gzip.decompress(lab.recording.packed()).splitlines()
    assert [json.loads(line)["beat"] for line in recorded] == list(range(1, len(steps) + 1))


def test_the_page_state_shows_injected_faults(lab: Watched) -> None:
    for name in ("n1", "n2", "n3"):
        lab.say(name, term=1)
    lab.manual_faults.cut("n1", "n2")
    lab.manual_faults.inject("slow", "n3")
    lab.manual_faults.inject("freeze", "n2")
    lab.manual_faults.inject("disk", "n1")
    lab.manual_faults.inject("clock", "n3")
    message = lab.changed()
    state = message["lab"]
    assert sorted(state["cut"]) == [["n1", "n2"], ["n2", "n1"]]
    assert len(state["slow"]) == 4
    assert state["states"] == {"n1": "running", "n2": "frozen", "n3": "running"}
    assert (state["full"], state["wrong"]) == (["n1"], ["n3"])
    assert [message["nodes"][name]["reach"] for name in ("n1", "n2")] == ["answers", "silent"]


def test_an_event_is_sent_once_with_its_time_corrected(lab: Watched) -> None:
    now_ms = time.time_ns() // 1_000_000
    event = {"id": "n1/5/1", "node": "n1", "at_ms": now_ms, "name": "started", "fields": {}}
    wrong = {**event, "id": "n1/5/2", "at_ms": now_ms + CLOCK_AHEAD_MS}
    foreign = {**event, "id": "n2/5/1", "node": "n2"}
    lab.say("n1", [event, foreign])
    lab.say("n1", [event, wrong])
    assert [(one["id"], one["at_ms"]) for one in lab.changed()["events"]] == [
        ("n1/5/1", now_ms), ("n1/5/2", now_ms),
    ]  # fmt: skip
    assert lab.changed()["events"] == []


def test_the_load_pauses_after_a_long_time_without_viewers(
    lab: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = time.monotonic()
    for passed_s, origins, is_resting in (
        (FORGOTTEN_S / 2, [], False),
        (FORGOTTEN_S + 1, [], True),
        (FORGOTTEN_S + 2, ["page"], False),
        (FORGOTTEN_S + 3, [], False),
    ):
        monkeypatch.setattr(time, "monotonic", lambda then_s=now_s + passed_s: then_s)
        lab.picture.ask(origins)
        assert lab.load.is_resting is is_resting
