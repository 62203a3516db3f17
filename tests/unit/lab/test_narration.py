"""The page shows the terminal's narration, without superseded events."""

from __future__ import annotations

from typing import Any

from raftkv.cli.commands.local.lab_view import JsonView
from raftkv.lab.checker import Check
from raftkv.lab.narration import Narration
from raftkv.lab.run import ScenarioResult
from raftkv.lab.scenarios import SCENARIOS


def texts(news: dict[str, Any]) -> list[str]:
    return [one["text"] for one in news["told"]]


def test_an_event_is_sent_again_with_its_explanation() -> None:
    narration = Narration(JsonView(), wall_ms=lambda: 5)
    narration.chapter(1, 1, SCENARIOS["kill-leader"])
    narration.report_event("hurt", "n1 is killed")
    assert texts(narration.take_changes()) == ["kill -9 of the leader", "n1 is killed"]
    assert narration.take_changes() == {"from": 3, "told": []}
    narration.explain("Nobody")
    narration.explain("knows.")
    news = narration.take_changes()
    assert news == {
        "from": 2,
        "told": [
            {
                "number": 2,
                "at_ms": 5,
                "kind": "hurt",
                "text": "n1 is killed",
                "why": "Nobody knows.",
            }
        ],
    }


def test_an_outage_is_reported_once_with_its_duration() -> None:
    narration = Narration(JsonView())
    narration.report_event("silence", "no write acknowledged for 0.25 s ...")
    narration.report_event("leader", "n2 leads")
    narration.take_changes()
    narration.report_event("flow", "again, after 0.5 s")
    news = narration.take_changes()
    assert news["from"] == 1
    assert texts(news) == ["n2 leads", "again, after 0.5 s"]
    assert narration.everything()["told"] == news["told"]


def test_file_events_go_to_the_terminal_but_not_to_the_page(capsys: Any) -> None:
    narration = Narration(JsonView())
    narration.report_event("files", "data and logs are in a directory")
    narration.result(ScenarioResult("kill-leader", 0.5, 700, 2, 1, (1, 2)))
    narration.record_checks([Check("nothing is lost", ())])
    narration.record_checks([Check("nothing is lost", ("something is",))])
    assert '"files"' in capsys.readouterr().out
    assert texts(narration.take_changes()) == [
        "longest write outage: 0.50 s", "all 1 checks passed",
        "1 of 1 checks failed",
    ]  # fmt: skip
