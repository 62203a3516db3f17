"""`raftkv lab --web` in a real browser: cables are cut, the story is told, the run is saved."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from raftkv.deploy.processes import load_record
from tests.support.cluster.browser import check_every_view, go_to, headline
from tests.support.lab.process import Lab, running_lab

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Locator, Page

pytestmark = pytest.mark.slow

# Only a lab that hangs is ended by this.
LIMIT_S = 600


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Lab, str]]:
    """One lab for all tests, and the address of its page."""
    with running_lab(tmp_path_factory.mktemp("lab"), "--web", limit_s=LIMIT_S) as lab:
        yield lab, lab.wait_for("page")["text"].split()[1]


@pytest.fixture
def lab_page(browser: Browser, page: Page, served: tuple[Lab, str]) -> Page:
    # Whatever the test before did to it.
    page.request.post(f"{served[1]}api/lab", data='{"wish": "mend"}')
    page.goto(served[1])
    headline(page, "All is well")
    return page


def leader_of(page: Page) -> str:
    label = page.get_by_role("button", name=re.compile("^Kill n., leader")).get_attribute(
        "aria-label"
    )
    assert label is not None
    return label.split()[1].strip(",")


def cables_of(page: Page, node: str) -> list[Locator]:
    others = [name for name in ("n1", "n2", "n3") if name != node]
    names = [" and ".join(sorted((node, other))) for other in others]
    return [page.get_by_role("button", name=f"Cut the link between {name}") for name in names]


def test_a_cut_link_is_explained_checked_and_replayed_from_the_saved_run(
    lab_page: Page, page: Page, tmp_path: Path
) -> None:
    leader = leader_of(page)
    story = page.get_by_role("log")
    by_click, by_key = cables_of(page, leader)
    by_click.click()
    story.get_by_text(f"{leader} is the leader and stores its writes on").wait_for()
    by_key.press("Enter")
    headline(page, f"The cluster is available without {leader}")
    reason = rf"{leader} led term \d+ and is cut off: it has entries up to [\d,]+"
    story.get_by_text(re.compile(reason)).wait_for()
    story.get_by_text(re.compile(r"Writes are acknowledged again after \d+\.\d+ s")).wait_for()

    page.get_by_role("button", name="Revert all faults").click()
    headline(page, "All is well")
    page.get_by_role("button", name="Run checks").click()
    page.get_by_role("heading", name="All checks passed").wait_for()
    with page.expect_download() as download:
        page.get_by_role("link", name="Save this run").click()
    saved = tmp_path / "run.html"
    download.value.save_as(saved)

    page.goto(saved.as_uri())
    slider = page.get_by_role("slider", name="Time")
    slider.press("End")
    page.get_by_role("heading", name="All checks passed").wait_for()
    slider.press("Home")
    page.get_by_role("heading", name="All checks passed").wait_for(state="detached")
    check_that_each_jump_shows_its_event(page)
    goes_on = page.get_by_role("heading", name=f"The cluster is available without {leader}")
    for _ in range(100):
        if goes_on.count():
            break
        slider.press("ArrowLeft")
    goes_on.wait_for()
    page.get_by_role("button", name="Play").click()
    page.get_by_role("heading", name="All is well").wait_for()
    # There is no cluster to break any more.
    assert not page.get_by_role("button", name=re.compile("^(Cut|Kill)")).count()


def check_that_each_jump_shows_its_event(page: Page) -> None:
    """In a replay that ends with passed checks, step through the events and click their times."""
    following = page.get_by_role("button", name="Next event")
    while following.get_attribute("aria-disabled") == "false":
        following.press("Enter")
    assert page.get_by_role("heading", name="All checks passed").count()
    for text in ("checks passed", "All manual faults are reverted"):
        event = page.get_by_role("log").get_by_role("listitem").filter(has_text=text)
        shown = event.count()
        event.first.get_by_role("button").click()
        assert event.count() == shown


def test_the_reconnection_is_the_last_event_of_a_partition(lab_page: Page, page: Page) -> None:
    node = next(name for name in ("n1", "n2", "n3") if name != leader_of(page))
    for cable in cables_of(page, node):
        cable.click()
    go_to(page, "Timeline", by_keyboard=True)
    links = page.get_by_role("listitem").filter(has_text=re.compile("lost|connected"))
    links.first.get_by_text(re.compile("lost")).wait_for()
    go_to(page, "Lab", by_keyboard=True)
    page.get_by_role("button", name="Revert all faults").click()
    headline(page, "All is well")
    go_to(page, "Timeline", by_keyboard=True)
    assert "connected" in links.first.inner_text()


def test_a_frozen_node_that_is_killed_is_no_longer_frozen(lab_page: Page, page: Page) -> None:
    node = next(name for name in ("n1", "n2", "n3") if name != leader_of(page))
    freeze, kill = (page.get_by_role("button", name=f"{one}: {node}") for one in ("Freeze", "Kill"))
    for button in (freeze, kill):
        button.press("Enter")
        button.and_(page.locator("[aria-pressed=true]")).wait_for()
    kill.click()
    headline(page, "All is well")
    assert freeze.get_attribute("aria-pressed") == "false"


def test_a_cable_is_torn_by_pulling_at_it(lab_page: Page, page: Page) -> None:
    follower = next(name for name in ("n1", "n2", "n3") if name != leader_of(page))
    cable = cables_of(page, follower)[0]
    box = cable.locator(".knob").bounding_box()
    assert box is not None
    x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
    page.mouse.move(x, y)
    page.mouse.down()
    page.mouse.move(x + 20, y + 20)
    assert cable.get_attribute("aria-pressed") == "false"
    page.mouse.move(x + 80, y + 80, steps=5)
    page.mouse.up()
    cable.and_(page.locator("[aria-pressed=true]")).wait_for()
    cable.press("Space")
    headline(page, "All is well")


def test_a_cross_origin_page_cannot_inject_faults(page: Page, served: tuple[Lab, str]) -> None:
    """It can send wishes, as any page can to any address, but they are refused."""
    address = f"{served[1]}api/lab"
    page.route("http://127.0.0.1:9/", lambda route: route.fulfill(body="<p>foreign</p>"))
    page.goto("http://127.0.0.1:9/")
    page.evaluate(SEND, address)
    page.goto(served[1])
    headline(page, "All is well")
    assert not page.get_by_role("log").get_by_text("The clock of n2").count()


# The browser hides the answer from such a page.
SEND = """address => fetch(address, {
    method: "POST", mode: "no-cors",
    body: JSON.stringify({wish: "fault", kind: "clock", node: "n2", broken: true}),
}).then(() => "answered", () => "refused")"""


def test_the_next_button_advances_a_scenario(lab_page: Page, page: Page) -> None:
    leader = leader_of(page)
    page.get_by_label("Scenario", exact=True).select_option("kill-leader")
    following = page.get_by_role("button", name="Next", exact=True)
    following.click()
    headline(page, f"The cluster is available without {leader}")
    page.get_by_text("The scenario is paused").wait_for()
    # Meanwhile, nobody else may break anything.
    cables_of(page, leader)[0].click()
    page.get_by_text("Refused: a scenario is running").wait_for()
    following.click()
    headline(page, "All is well")
    page.get_by_text("Press Next to start it").wait_for()
    page.get_by_role("log").get_by_text("Longest write outage").wait_for()


def test_every_lab_view_is_accessible(lab_page: Page, page: Page) -> None:
    cable = cables_of(page, "n1")[0]
    cable.click()
    cable.and_(page.locator("[aria-pressed=true]")).wait_for()
    check_every_view(page, ["Lab", "Cluster", "Timeline", "Now", "Replication"])
    go_to(page, "Lab")
    page.get_by_role("button", name="Revert all faults").click()
    headline(page, "All is well")


@pytest.mark.long
def test_a_saved_run_is_accessible(
    lab_page: Page, page: Page, served: tuple[Lab, str], tmp_path: Path
) -> None:
    saved = tmp_path / "run.html"
    saved.write_bytes(page.request.get(f"{served[1]}api/lab/run").body())
    page.goto(saved.as_uri())
    page.get_by_role("slider", name="Time").press("End")
    check_every_view(page, ["Lab", "Cluster", "Timeline", "Now", "Replication"])


def test_ctrl_c_shows_the_verdict_and_stops_all_nodes(
    lab_page: Page, page: Page, served: tuple[Lab, str]
) -> None:
    """The last one here: the lab is over."""
    lab, _ = served
    records = [load_record(path) for path in lab.records()]
    page.get_by_role("button", name=re.compile("^Kill n., follower")).first.click()
    headline(page, "The cluster is available without")
    lab.process.send_signal(signal.SIGINT)
    headline(page, "The lab has ended, and all checks passed")
    code, events = lab.end()
    assert code == 0, events[-5:]
    assert len([one for one in events if one["event"] == "promise"]) == 4
    assert not lab.directories
    assert not any(one.is_alive() for one in records if one is not None)
    page.get_by_text("The lab has ended. Showing its last state.").wait_for()
