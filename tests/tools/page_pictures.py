"""Takes the docs' screenshots of the live page from real clusters.

    python -m tests.tools.page_pictures [page] [top] [data] [partition]

* `page`: three nodes under load, whose leader was killed before the page is opened.
* `top`: one client that sends far more than the others.
* `data`: two users edit the same key.
* `partition`: four moments of a partition in `raftkv lab --web`.

Without arguments it takes all. Writes docs/pictures/*.png; needs chromium on PATH and `pip install
'.[browser]'`.
"""

from __future__ import annotations

import shutil
import signal
import sys
import tempfile
import threading
from pathlib import Path

from playwright.sync_api import Browser, Page, sync_playwright

from tests.support.cluster.browser import QUIET, WAIT_MS, go_to
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.writers import fill, repeating
from tests.support.lab.process import running_lab
from tests.support.repo import ROOT

PICTURES = ROOT / "docs" / "pictures"
SIZE = {"width": 1120, "height": 640}
# How much time the charts show before and after the leader is killed.
BEFORE_MS = 25_000
AFTER_MS = 20_000
# How long a lab runs undisturbed before and after each step.
CALM_MS = 4000
# Screenshots of the partition, each with its delay after the event in tenths of a second: the first
# election, the split, the next election and the recovery.
MOMENTS = {
    "partition-1-healthy.png": 30,
    "partition-2-cut.png": 3,
    "partition-3-elected.png": 30,
    "partition-4-recovered.png": 30,
}


def write_until(ended: threading.Event, cluster: RealCluster) -> None:
    """Keep writing to the current leader."""
    while not ended.is_set():
        leader = cluster.leader()
        if leader is not None:
            try:
                fill(leader.client, prefix="picture", count=200, value_bytes=100)
                leader.call("GET", "picture")
            except OSError, AssertionError:
                continue  # The leader was killed during the request.
        ended.wait(0.05)


def take(page: Page, view: str, name: str) -> None:
    go_to(page, view)
    shoot(page, name)


def shoot(page: Page, name: str) -> None:
    page.mouse.move(0, 0)
    page.wait_for_timeout(500)
    path = PICTURES / name
    page.screenshot(path=path, full_page=True)
    tell(path)


def tell(path: Path) -> None:
    print(f"{path.relative_to(ROOT)}: {path.stat().st_size // 1000} kB")


def take_page(browser: Browser) -> None:
    """Capture a node's page after the leader was killed."""
    ended = threading.Event()
    with tempfile.TemporaryDirectory() as directory, RealCluster(Path(directory)) as cluster:
        cluster.start()
        writing = threading.Thread(target=write_until, args=(ended, cluster))
        writing.start()
        try:
            page = browser.new_page(viewport=SIZE, color_scheme="light")
            follower = cluster.followers()[0]
            page.wait_for_timeout(BEFORE_MS)
            cluster.wait_for_leader().kill()
            page.wait_for_timeout(AFTER_MS)
            page.goto(f"http://{follower.admin}/")
            take(page, "Cluster", "live-page.png")
            take(page, "Now", "live-page-now.png")
            take_request(page, cluster)
        finally:
            ended.set()
            writing.join()


def take_request(page: Page, cluster: RealCluster) -> None:
    """Capture the trace of one write."""
    go_to(page, "Replication")
    card = page.get_by_role("region", name="Follow a request")
    card.get_by_role("button", name=f"Send to {cluster.wait_for_leader().id}").click()
    card.get_by_text("the reply was sent").wait_for()
    picture = PICTURES / "live-page-request.png"
    card.screenshot(path=picture)
    tell(picture)


def take_top(browser: Browser) -> None:
    """Capture the busiest clients and the hottest keys."""
    with tempfile.TemporaryDirectory() as directory, RealCluster(Path(directory)) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        polls = [("GET", "settings:greeting")] * 40 + [("GET", "settings:currency")] * 8
        with (
            repeating(leader.client, "price-poller", polls, 0.02),
            repeating(leader.client, "web", [("HGETALL", "cart:7"), ("INCR", "visits")] * 4, 0.05),
            repeating(leader.client, "mailer", [("LPOP", "outbox")], 0.1),
        ):
            page = browser.new_page(viewport=SIZE, color_scheme="light")
            page.goto(f"http://{cluster.others(leader)[0].admin}/#top")
            page.get_by_text("price-poller").wait_for(timeout=WAIT_MS)
            page.wait_for_timeout(CALM_MS)
            shoot(page, "live-page-top.png")


SHOP = {
    "cart": [("HSET", f"cart:{number}", "book", number % 3 + 1) for number in range(1, 31)],
    "order": [("HSET", f"order:{number}", "state", "paid") for number in range(1001, 1013)],
    "settings": [
        ("SET", "settings:currency", "EUR"),
        ("SET", "settings:greeting", "Welcome to the shop!"),
        ("SET", "settings:greeting", "Free delivery until Friday"),
    ],
    "others": [("ZADD", "bestsellers", 120, "atlas"), ("XADD", "visits", "*", "page", "/")],
}


def take_data(browser: Browser) -> None:
    """Capture a user editing a key that is changed concurrently."""
    with tempfile.TemporaryDirectory() as directory, RealCluster(Path(directory)) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        for requests in SHOP.values():
            for request in requests:
                leader.call(*request)
        page = browser.new_page(viewport={**SIZE, "height": 800}, color_scheme="light")
        page.goto(f"http://{leader.admin}/#data/settings:greeting")
        page.get_by_text("History", exact=True).click()
        page.get_by_text("Welcome to the shop!").wait_for()
        page.get_by_label("Command").fill("ZRANGE bestsellers 0 -1 WITHSCORES")
        page.get_by_label("Command").press("Enter")
        page.get_by_text("atlas").wait_for()
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("New content of the value").fill("Free delivery until Sunday")
        leader.call("SET", "settings:greeting", "Closed for the holidays")
        page.get_by_text("Another client changed this value").wait_for()
        shoot(page, "live-page-data.png")


def take_partition(browser: Browser) -> None:
    """Capture a lab cluster before, during and after the isolation of its leader."""
    with tempfile.TemporaryDirectory() as directory:
        saved = Path(directory) / "run.html"
        with running_lab(Path(directory), "--web", "partition", "--save", str(saved)) as lab:
            page = browser.new_page(viewport=SIZE, color_scheme="light")
            page.goto(lab.wait_for("page")["text"].split()[1])
            following = page.get_by_role("button", name="Next", exact=True)
            page.get_by_role("heading", name="All is well").wait_for(timeout=WAIT_MS)
            page.wait_for_timeout(CALM_MS)
            following.click()
            page.get_by_text("The scenario is paused").wait_for(timeout=WAIT_MS)
            page.wait_for_timeout(CALM_MS)
            following.click()
            page.get_by_text("Press Next to start it").wait_for(timeout=WAIT_MS)
            page.wait_for_timeout(CALM_MS)
            lab.process.send_signal(signal.SIGINT)
            lab.end()
        page.goto(saved.as_uri())
        slider = page.get_by_role("slider", name="Time")
        for place, (name, tenths) in enumerate(MOMENTS.items(), 1):
            slider.press("Home")
            for _ in range(place):
                page.get_by_role("button", name="Next event").click()
            for _ in range(tenths):
                slider.press("ArrowRight")
            picture = PICTURES / name
            page.locator(".ring").screenshot(path=picture)
            tell(picture)


def main() -> None:
    takers = {"page": take_page, "top": take_top, "data": take_data, "partition": take_partition}
    chosen = sys.argv[1:] or list(takers)
    program = shutil.which("chromium")
    if program is None:
        sys.exit("chromium is not installed")
    PICTURES.mkdir(exist_ok=True)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=list(QUIET))
        for name in chosen:
            takers[name](browser)
        browser.close()


if __name__ == "__main__":
    main()
