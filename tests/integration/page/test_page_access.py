"""The live page works however the browser reaches it."""

from __future__ import annotations

import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from raftkv.kv.catalog.cluster_version import NEWEST, OLDEST_SERVED
from tests.support.cluster.browser import WAIT_MS, go_to, headline, log_in
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.tls import CLIENT, encrypt, make_certificates
from tests.support.cluster.wire import Wire
from tests.support.releases import RELEASES, check_out

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


def prepare(cluster: RealCluster, level: int = NEWEST) -> None:
    """Start a cluster that requires a login, with a user that is bound to database 3."""
    cluster.start()
    cluster.wait_until(lambda: cluster.wait_for_leader().status()["level"] == level, "the formats")
    with Wire(cluster.wait_for_leader().client) as wire:
        replies = wire.pipeline(
            [
                ("SELECT", 3),
                ("SET", "key", "before"),
                ("ACL", "SETUSER", "ann", "on", ">pw", "db=3", "~*", "+@all"),
                ("ACL", "SETUSER", "default", ">first"),
            ]
        )
    assert replies == [b"OK"] * 4
    cluster.wait_until(
        lambda: all("NOAUTH" in str(node.call("PING")) for node in cluster.nodes), "a password"
    )


def visit(page: Page, origin: str, verdict: str = "All is well") -> None:
    page.goto(f"{origin}/")
    log_in(page, "ann", "pw")
    headline(page, verdict)
    go_to(page, "Data")


def edit_and_read(page: Page, text: str) -> None:
    page.get_by_role("treeitem", name="key").click()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("New content of the value").fill(text)
    page.get_by_role("button", name="Save").click()
    page.get_by_label("Value", exact=True).get_by_text(text).wait_for()
    page.get_by_label("Command").fill("GET key")
    page.get_by_label("Command").press("Enter")
    page.get_by_role("log").get_by_text(text).wait_for()


@contextlib.contextmanager
def secure_page(browser: Browser, origin: str = "", files: Path | None = None) -> Iterator[Page]:
    """A page that accepts the test's CA, and offers the client certificate in `files`."""
    offered = files and [
        {
            "origin": origin,
            "certPath": files / f"{CLIENT}.pem",
            "keyPath": files / f"{CLIENT}-key.pem",
        }
    ]
    with browser.new_context(ignore_https_errors=True, client_certificates=offered) as context:
        context.set_default_timeout(WAIT_MS)
        yield context.new_page()


@contextlib.contextmanager
def forwarded(address: str) -> Iterator[int]:
    """Forward a local port to an address, as `ssh -L` does; yield the port."""
    host, _, port = address.rpartition(":")

    class Tunnel(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as far:
                other = {self.request: far, far: self.request}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


def test_through_a_forwarded_port(tmp_path: Path, page: Page) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        prepare(cluster)
        with forwarded(cluster["n2"].admin) as port:
            visit(page, f"http://127.0.0.1:{port}")
            edit_and_read(page, "after")


def test_over_https_and_with_a_client_certificate(tmp_path: Path, browser: Browser) -> None:
    certificates = make_certificates(tmp_path / "tls")
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        encrypt(cluster, certificates, "tls.admin=required")
        prepare(cluster)
        with secure_page(browser) as page, forwarded(cluster["n1"].admin) as port:
            visit(page, f"https://localhost:{port}")
            edit_and_read(page, "encrypted")

        strict = cluster["n2"]
        strict.kill()
        strict.spawn("tls.client_certificates=required", "listen.client=")
        cluster.wait_until(lambda: "started" in strict.log_since_start(), "the node to start")
        origin = f"https://{strict.admin}"
        with secure_page(browser) as page:
            visit(page, origin)
            page.get_by_role("alert").get_by_text("requires a client certificate").wait_for()
        with secure_page(browser, origin, certificates) as page:
            visit(page, origin)
            edit_and_read(page, "certified")


@pytest.mark.long
def test_beside_a_node_of_the_previous_release(tmp_path: Path, page: Page) -> None:
    released = {"PYTHONPATH": str(check_out(RELEASES["0.7.0"].commit, tmp_path / "released"))}
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        new, *old = cluster.nodes
        for node in old:
            node.environment = released
        prepare(cluster, OLDEST_SERVED)
        visit(page, f"http://{new.admin}", "The cluster is available, with warnings")
        edit_and_read(page, "at the new node")

        new.kill()
        page.get_by_text(f"{new.id} stopped responding").wait_for()
        headline(page, "is too old to judge the cluster")
        page.get_by_label("Command").fill("SET key moved")
        page.get_by_label("Command").press("Enter")
        page.get_by_label("Value", exact=True).get_by_text("moved").wait_for()
        edit_and_read(page, "at an old node")
        assert page.get_by_label("Database", exact=True).locator("option").count() == 1
