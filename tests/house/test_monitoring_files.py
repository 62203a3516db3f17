"""Every alert has a summary and a runbook, and the dashboard's panels fit its grid."""

from __future__ import annotations

import itertools
import re

from tests.support.observe.prometheus import MONITORING, alert_names, dashboard_panels
from tests.support.repo import ROOT


def test_every_alert_has_a_summary_and_its_section_in_the_manual() -> None:
    sections = [
        (page, name)
        for page in ("docs/howto/monitor.md", "docs/howto/monitor-gateways.md")
        for name in re.findall(r"^### (Raftkv\w+)$", (ROOT / page).read_text(), re.MULTILINE)
    ]
    assert [name for _, name in sections] == alert_names()
    rules = (MONITORING / "alerts.yml").read_text().split("- alert: ")[1:]
    for (page, name), rule in zip(sections, rules, strict=True):
        assert "summary: " in rule
        assert f"runbook: {page}#{name.lower()}\n" in rule


def test_the_panels_fill_the_grid_without_overlap() -> None:
    cells = sorted(
        (place["y"] + down, place["x"] + across)
        for place in (panel["gridPos"] for panel in dashboard_panels())
        for down, across in itertools.product(range(place["h"]), range(place["w"]))
    )
    assert cells == list(itertools.product(range(cells[-1][0] + 1), range(24)))


def test_every_query_is_limited_to_the_chosen_cluster() -> None:
    for panel in dashboard_panels():
        for target in panel.get("targets", ()):
            query = re.sub(r'\w+\{raftkv_cluster="\$cluster"[^}]*\}', "", target["expr"])
            assert not re.search(r"raftkv_|process_|\bup\b", query), panel["title"]


def test_series_that_nodes_and_gateways_share_are_selected_by_job() -> None:
    queries = [one["expr"] for panel in dashboard_panels() for one in panel.get("targets", ())]
    rules = re.sub(r"(?m)^ *#.*", "", (MONITORING / "alerts.yml").read_text())
    for text in (*queries, rules):
        for selector in re.findall(r"\b(?:up|process_\w+)\b(?:\{[^}]*\})?", text):
            assert 'job="raftkv' in selector
