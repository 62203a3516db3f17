"""The views Now and Timeline, and the page's notices, tell what really happened."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

import pytest

from tests.support.cluster.browser import headline
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.slow

TIMED = r"for [\d,]+ m?s from [\d:]+"

running = shared_cluster(*STEADY)


def outages(page: Page) -> str:
    """Return the sentence about the periods without a leader."""
    return "".join(page.locator("p.legend", has_text="No leader").all_inner_texts())


def test_each_election_is_shown_at_once_with_its_length(cluster: RealCluster, page: Page) -> None:
    viewed = cluster.others(cluster.wait_for_leader())[0]
    page.goto(f"http://{viewed.admin}/#now")
    headline(page, "All is well")
    timed = re.compile(r"for [\d,]+ ms from")
    # A transfer is over between two updates of the page.
    for shown in range(1, 4):
        cluster.make_leader(next(iter(cluster.others(viewed, cluster.wait_for_leader()))))
        cluster.wait_until(lambda n=shown: len(timed.findall(outages(page))) >= n, "the transfer")

    # The followers of a frozen leader believe in it until their election timeout.
    leader = cluster.wait_for_leader()
    before = len(timed.findall(outages(page)))
    leader.pause()
    cluster.wait_until(lambda: len(timed.findall(outages(page))) > before, "the election")
    assert int(re.sub(r"\D", "", timed.findall(outages(page))[-1])) >= 1000
    leader.resume()
    page.reload()
    cluster.wait_until(lambda: len(timed.findall(outages(page))) > before, "all after a reload")


def test_an_outage_keeps_its_length_in_a_span_that_begins_inside_it(
    cluster: RealCluster, page: Page
) -> None:
    viewed = cluster.others(cluster.wait_for_leader())[0]
    # The page tells the time by its updates, so the test can skip a minute.
    now: dict[str, int] = {}
    elections_ms: list[int] = []

    def skip(text: str) -> str:
        message = json.loads(text)
        events = message.get("events", [])
        elections_ms.extend(one["at_ms"] for one in events if one["fields"].get("leader"))
        return json.dumps(message | now)

    def relay(route) -> None:
        route.connect_to_server().on_message(lambda text: route.send(skip(text)))

    page.route_web_socket("**/api/live", relay)
    page.goto(f"http://{viewed.admin}/#now")
    headline(page, "All is well")
    for node in cluster.others(viewed):
        node.kill()
    page.get_by_text(re.compile("No leader .*since")).wait_for()
    elections_ms.clear()
    cluster.start()
    page.get_by_text(re.compile(f"No leader .*{TIMED}$")).wait_for()
    whole = re.findall(TIMED, outages(page))[-1]

    # The last minute now begins just before the election.
    now["at_ms"] = max(elections_ms) + 59_500
    page.get_by_role("button", name="1 min").press("Space")
    page.locator("rect.gap[x='0']").first.wait_for()
    assert whole in outages(page)


def test_the_notice_about_a_silent_node_ends_when_it_is_back(
    cluster: RealCluster, page: Page
) -> None:
    home = cluster.others(cluster.wait_for_leader())[0]
    page.goto(f"http://{home.admin}/")
    headline(page, "All is well")
    home.kill()
    notice = page.get_by_text(f"{home.id} stopped responding")
    notice.wait_for()
    home.start()
    headline(page, "All is well")
    assert not notice.count()
