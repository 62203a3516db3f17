"""Measures the live page's load on a node, and how quickly it shows an election.

    python -m tests.tools.bench.page --out DIR

Writes screenshots of every view before, during and after a failover to DIR. Needs chromium on PATH
and `pip install '.[browser]'`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import re
import resource
import shutil
import socket
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import aiohttp
from playwright.sync_api import Page, sync_playwright

from raftkv.config.schema import split_address
from tests.support.cluster.browser import DESK, QUIET, go_to, headline
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.usage import processor_s

VIEWS = ("Cluster", "Timeline", "Now", "Replication", "Data", "Operate")
WATCHED_S = 10
KILLS = 5
SOCKETS = 1000
UPGRADE = (
    "GET {path} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nUpgrade: websocket\r\n"
    "Connection: Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    "Sec-WebSocket-Version: 13\r\n\r\n"
)
# The beginning of a 1 GiB binary WebSocket frame.
HUGE = b"\x82\xff" + (1 << 30).to_bytes(8) + bytes(1 << 18)


def usage(node: ClusterNode) -> tuple[float, float]:
    """Return a node's CPU seconds so far, and its memory in megabytes."""
    return processor_s(node.pid), node.memory_bytes() / 1e6


async def share_of_a_core(node: ClusterNode, pages: int) -> float:
    """Return a node's CPU load while the given number of pages read its live feed."""

    async def read(session: aiohttp.ClientSession) -> None:
        with contextlib.suppress(TimeoutError):
            url = f"ws://{node.admin}/api/live"
            async with asyncio.timeout(WATCHED_S), session.ws_connect(url) as news:
                while True:
                    await news.receive_str()

    async with aiohttp.ClientSession(headers={"Origin": f"http://{node.admin}"}) as session:
        before_s, _ = usage(node)
        await asyncio.gather(asyncio.sleep(WATCHED_S), *(read(session) for _ in range(pages)))
        return (usage(node)[0] - before_s) / WATCHED_S


def misbehave(node: ClusterNode) -> None:
    """Open sockets that send junk, announce a huge message, or never read."""
    chance = random.Random(1)
    upgraded = 0
    with contextlib.ExitStack() as stack:
        for _ in range(SOCKETS):
            one = stack.enter_context(socket.create_connection(split_address(node.admin), 5))
            path = chance.choice(("/api/live", "/api/client"))
            with contextlib.suppress(OSError):
                one.sendall(UPGRADE.format(path=path, host=node.admin).encode())
                upgraded += one.recv(12).endswith(b"101")
                one.sendall(chance.choice((chance.randbytes(500), HUGE, b"")))
        time.sleep(WATCHED_S / 2)
    print(f"{upgraded} of {SOCKETS} bad sockets became WebSockets")


def writes_beside(node: ClusterNode, work, *arguments) -> str:
    """Describe how a task affects a client and the node's memory."""
    taken_ms, memory = [], 0.0
    with ThreadPoolExecutor(1) as pool, Wire(node.client) as wire:
        working = pool.submit(work, *arguments)
        while not working.done():
            began_s = time.perf_counter()
            assert wire.call("SET", "greeting", "hello") == b"OK"
            taken_ms.append((time.perf_counter() - began_s) * 1000)
            memory = max(memory, usage(node)[1])
            time.sleep(0.004)
        working.result()
    p99 = statistics.quantiles(taken_ms, n=100)[-1]
    return f"SET p99 {p99:.1f} ms, at most {max(taken_ms):.1f} ms; {memory:.0f} MB"


def delay_of_the_news(cluster: RealCluster, page: Page) -> float:
    """Kill the leader; return the seconds from the next election until the page shows it."""
    leader = cluster.wait_for_leader()
    page.goto(f"http://{cluster.others(leader)[0].admin}/")
    headline(page, "All is well")
    leader.kill()
    told = f"/(?!{leader.id})n\\d has been the leader/.test(document.body.innerText) && Date.now()"
    told_ms = page.wait_for_function(f"() => {told}").json_value()
    log = cluster.wait_for_leader(other_than=leader).log_since_start()
    elected = re.findall(r"(\S+) INFO leader_changed role=leader", log)[-1]
    cluster.heal()
    return told_ms / 1000 - datetime.fromisoformat(elected).timestamp()


def take_every_view(cluster: RealCluster, page: Page, directory: Path) -> None:
    """Take the screenshots; the third node is paused for a while to delay the election."""

    def take(moment: str) -> None:
        page.wait_for_timeout(3000)
        for view in VIEWS:
            go_to(page, view)
            page.wait_for_timeout(500)
            page.screenshot(path=directory / f"{moment}-{view.lower()}.png", full_page=True)

    leader = cluster.wait_for_leader()
    watched, third = cluster.others(leader)
    page.goto(f"http://{watched.admin}/")
    take("before")
    third.pause()
    leader.kill()
    take("during")
    third.resume()
    cluster.wait_for_leader(other_than=leader)
    take("after")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, required=True, metavar="DIR")
    options = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * SOCKETS, hard))
    with tempfile.TemporaryDirectory() as directory, RealCluster(Path(directory)) as cluster:
        cluster.start()
        leader = cluster.wait_until_settled()
        for pages in (0, 10, 0, 10):
            print(f"{pages} pages: {asyncio.run(share_of_a_core(leader, pages)):.1%} of a core")
        print("alone:", writes_beside(leader, time.sleep, WATCHED_S / 2))
        print("beside them:", writes_beside(leader, misbehave, leader))
        with sync_playwright() as playwright:
            program = shutil.which("chromium")
            browser = playwright.chromium.launch(executable_path=program, args=list(QUIET))
            page = browser.new_page(viewport=DESK)
            delays = sorted(delay_of_the_news(cluster, page) for _ in range(KILLS))
            print("from election to page:", ", ".join(f"{one:.2f} s" for one in delays))
            take_every_view(cluster, page, options.out)


if __name__ == "__main__":
    main()
