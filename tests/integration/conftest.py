"""What tests on real processes share.

The tests of a module share the cluster `running`, which the module redefines if it needs
other settings; each of them gets that as `cluster`. Beside a failure stand the logs of
the nodes. Tests of pages get a `page` in a real browser.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.cluster.browser import DESK, QUIET, WAIT_MS, check_is_local
from tests.support.cluster.fixtures import forked_nodes as forked_nodes
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.stalls import STEADY
from tests.support.programs import report_absence, require_tool

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page


running = shared_cluster()
running_steadily = shared_cluster(*STEADY)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[Any]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        values = getattr(item, "funcargs", {}).values()
        for cluster in {id(value): value for value in values}.values():
            if isinstance(cluster, RealCluster):
                for node in cluster.nodes:
                    report.sections.append((f"last lines of {node.log}", node.log_tail()))
    return report


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    """Three nodes which agree, whatever the test before did to them."""
    running.heal()
    return running


@pytest.fixture
def steady(running_steadily: RealCluster) -> RealCluster:
    """For the tests in which the leader stays."""
    running_steadily.heal()
    return running_steadily


@pytest.fixture(scope="module")
def production(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProductionCluster]:
    """Three nodes on the production profile with a stable leader, shared by a module."""
    with ProductionCluster(tmp_path_factory.mktemp("production"), overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        yield cluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    program = require_tool("chromium")
    try:
        from playwright.sync_api import sync_playwright
    except ImportError:
        report_absence("playwright")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=list(QUIET))
        yield browser
        browser.close()


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page that may load nothing from elsewhere and must not complain."""
    errors: list[str] = []
    page = browser.new_page(viewport=DESK)  # type: ignore[arg-type]
    page.set_default_timeout(WAIT_MS)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("request", lambda request: check_is_local(request.url, errors))
    yield page
    page.close()
    assert errors == []
