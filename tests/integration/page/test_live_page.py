"""The live page of a real cluster in a real browser."""

from __future__ import annotations

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from raftkv.admin.samples import Sample
from tests.support.cluster.browser import check_every_view, go_to, headline
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import Wire
from tests.support.cluster.writers import fill, repeating

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.slow

SILENT = r"had been silent for [\d,]+ ms"

running = shared_cluster(*STEADY)


@pytest.mark.long_except("the leader")
@pytest.mark.parametrize("opened_at", ["the leader", "a follower"])
def test_the_death_of_a_leader_is_seen_without_a_reload(
    cluster: RealCluster, page: Page, opened_at: str
) -> None:
    leader = cluster.wait_for_leader()
    opened = leader if opened_at == "the leader" else cluster.others(leader)[0]
    page.goto(f"http://{opened.admin}/")
    headline(page, "All is well")
    page.evaluate("window.isTheSame = true")

    leader.kill()
    successor = cluster.wait_for_leader(other_than=leader)
    headline(page, "The cluster is available, with warnings")
    verdict = page.get_by_role("region", name="The cluster is available")
    reason = rf"{successor.id} has been the leader since \S+, because {leader.id} {SILENT}"
    verdict.get_by_text(re.compile(reason)).wait_for()
    verdict.get_by_text(f"{leader.id}: unreachable").wait_for()
    if opened is leader:
        page.get_by_text(f"{leader.id} stopped responding").wait_for()

    leader.start()
    headline(page, "All is well")
    assert page.evaluate("window.isTheSame") is True


def test_a_foreign_page_reads_nothing(cluster: RealCluster, page: Page) -> None:
    """Any other server on this machine is another origin; here the client port of nobody."""
    own, other = cluster.nodes[0], cluster.nodes[1]
    page.route("http://127.0.0.1:9/", lambda route: route.fulfill(body="<p>foreign</p>"))
    page.goto("http://127.0.0.1:9/")
    for node in (own, other):
        assert page.evaluate(CONNECT, f"ws://{node.admin}/api/live") == "closed"
    page.goto(f"http://{own.admin}/")
    assert page.evaluate(CONNECT, f"ws://{own.admin}/api/live") == "told"


CONNECT = """address => new Promise(resolve => {
    const socket = new WebSocket(address);
    socket.onmessage = () => resolve("told");
    socket.onclose = () => resolve("closed");
})"""


def test_the_timeline_tells_why_and_can_be_read_by_keyboard(
    cluster: RealCluster, page: Page
) -> None:
    leader = cluster.wait_for_leader()
    page.goto(f"http://{cluster.others(leader)[0].admin}/")
    headline(page, "All is well")
    go_to(page, "Timeline", by_keyboard=True)
    page.get_by_role("button", name="Elections").press("Space")
    story = page.get_by_role("list").filter(has_text="became leader")
    leader.kill()
    successor = cluster.wait_for_leader(other_than=leader)
    reason = rf"{successor.id} became leader of term \d+: {leader.id} {SILENT}"
    story.get_by_text(re.compile(reason)).first.wait_for()


def test_caches_are_shown_with_the_reads_of_all_nodes(cluster: RealCluster, page: Page) -> None:
    cluster.wait_until_upgraded()
    leader = cluster.wait_for_leader()
    follower = cluster.others(leader)[0]
    leader.call("RAFT", "CACHE", "ADD", 0, "page:", 1_000_000)
    leader.call("RAFT", "CACHE", "ADD", 0, b"page:\xff" + b"long" * 20, "KEEP")
    leader.call("SET", "page:1", "text")
    leader.call("GET", "page:1")
    cluster.wait_until_converged()
    with Wire(follower.client) as wire:
        wire.pipeline([("READONLY",), ("GET", "page:2")])
    page.goto(f"http://{follower.admin}/")
    table = page.get_by_role("table", name="Caches")
    for text in ("of 1.0 MB", "50.0%", "prefix page:%FFlong", "never evicted"):
        table.get_by_text(text).wait_for()
    check_every_view(page, ["Cluster"])


def test_search_indexes_are_shown_with_their_nodes(cluster: RealCluster, page: Page) -> None:
    cluster.wait_until_upgraded()
    leader = cluster.wait_for_leader()
    leader.call("HSET", "book:1", "year", 1999)
    for name in (b"books", b"<b>\xff" + b"long" * 50):
        leader.call("FT.CREATE", name, "PREFIX", 1, "book:", "SCHEMA", "year", "NUMERIC")
    page.goto(f"http://{cluster.others(leader)[0].admin}/")
    rows = page.get_by_role("table", name="Search indexes").get_by_role("row")
    for text in ("books", "%3Cb%3E%FFlong"):
        rows.filter(has_text=text).filter(has_text="ready").get_by_text("n3").wait_for()
    check_every_view(page, ["Cluster"])


def test_load_is_shown_as_it_comes(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    page.goto(f"http://{cluster.others(leader)[0].admin}/#now")
    writes = page.get_by_role("figure").filter(has_text="Write latency").get_by_role("definition")
    writes.first.get_by_text("–").wait_for()

    def is_shown() -> bool:
        fill(leader.client, prefix="load", count=20, value_bytes=10)
        return " ms" in writes.first.inner_text()

    cluster.wait_until(is_shown, "a time of writes on the page")


@pytest.mark.parametrize(("title", "word"), [("Read latency", "GET"), ("Sync latency", "INCR")])
def test_reads_and_syncs_are_timed(cluster: RealCluster, page: Page, title: str, word: str) -> None:
    leader = cluster.wait_for_leader()
    page.goto(f"http://{cluster.others(leader)[0].admin}/#now")
    time = page.get_by_role("figure").filter(has_text=title).get_by_role("definition").first

    def is_shown() -> bool:
        leader.call(word, "timed")
        return "ms" in time.inner_text()

    cluster.wait_until(is_shown, "the chart has a time")


def test_an_incident_is_in_the_charts_of_the_node_that_died(
    cluster: RealCluster, page: Page
) -> None:
    leader = cluster.wait_for_leader()
    with repeating(leader.client, "load", [("INCR", "before")] * 20):
        cluster.wait_until(
            lambda: samples_with_writes(cluster.others(leader)[0], leader), "samples"
        )
    cluster.fail_over(leader)
    page.goto(f"http://{leader.admin}/#now")
    page.get_by_text(re.compile(r"No leader .*(briefly at|for )")).wait_for()
    writes = page.get_by_role("figure").filter(has_text="Write latency")
    assert writes.get_by_role("term").all_inner_texts() == ["p50", "p99"]
    writes.locator("path.line[d^=M]").first.wait_for(state="attached")
    assert samples_with_writes(leader, leader)


def samples_with_writes(node: ClusterNode, writer: ClusterNode) -> list[object]:
    """Return the samples of `writer` with writes in them, as a new page gets them from `node`."""

    async def first_message() -> dict[str, Any]:
        async with (
            asyncio.timeout(30),
            aiohttp.ClientSession() as session,
            session.ws_connect(f"ws://{node.admin}/api/live") as socket,
        ):
            return await socket.receive_json()

    # Playwright runs an event loop on this thread.
    with ThreadPoolExecutor(1) as thread:
        series = thread.submit(asyncio.run, first_message()).result()["series"]
    return [
        sample
        for one in series
        if one["process"][0] == writer.id
        for sample in one["samples"]
        if Sample(*sample).writes
    ]


def test_under_load_the_data_matches_on_every_node(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    with repeating(leader.client, "load", [("INCR", "busy")], 0):
        page.goto(f"http://{cluster.others(leader)[0].admin}/")
        page.get_by_role("definition").get_by_text("n1, n2 and n3", exact=True).wait_for()


def test_the_logs_lie_side_by_side(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    page.goto(f"http://{leader.admin}/#replication")
    fill(leader.client, prefix="logged", count=3, value_bytes=10)
    last = cluster.wait_until_converged()["last_index"]
    applied = page.get_by_role("img", name=re.compile(rf"^Entry {last:,}, term \d+: applied"))
    cluster.wait_until(lambda: applied.count() == 3, "the last entry in each log")


def test_every_view_is_accessible(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    fill(leader.client, prefix="seen", count=3, value_bytes=10)
    page.goto(f"http://{leader.admin}/")
    headline(page, "All is well")
    check_every_view(page, ["Cluster", "Timeline", "Now", "Replication"])
