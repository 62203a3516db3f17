"""Settings and fixtures shared by all tests.

Defines the Hypothesis profiles (`HYPOTHESIS_PROFILE=dev|brief|ci|nightly`: 20, 100, 500 and 20,000
examples), the `--minutes` option, and the fixtures that locate external programs.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
import time
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.support.programs import require_tool

# A shell makes background jobs ignore SIGINT. Child processes would inherit that, including
# those whose handling of SIGINT is under test.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Otherwise asyncio creates a loop when pytest-asyncio asks for the current one. It is never
# closed, and its ResourceWarning fails whichever test runs when it is collected.
asyncio.set_event_loop(None)

# The profile of whoever runs the tests may name a cluster in production.
os.environ["RAFTKV_PROFILE"] = "none"

LAST_START_S = pytest.StashKey[float]()
OUT_OF_TIME = "not started within the --minutes limit"

# The machine may be busy with other work, so a slow example says nothing.
_COMMON = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
settings.register_profile("dev", max_examples=20, **_COMMON)
settings.register_profile("brief", max_examples=100, print_blob=True, **_COMMON)
settings.register_profile("ci", max_examples=500, print_blob=True, **_COMMON)
settings.register_profile("nightly", max_examples=20_000, print_blob=True, **_COMMON)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--minutes", type=float, metavar="N",
        help="start no test after N minutes; skip the remaining tests and report how many",
    )  # fmt: skip


def pytest_configure(config: pytest.Config) -> None:
    minutes = config.getoption("--minutes")
    config.stash[LAST_START_S] = math.inf if minutes is None else time.monotonic() + minutes * 60


def pytest_runtest_setup(item: pytest.Item) -> None:
    if time.monotonic() > item.config.stash[LAST_START_S]:
        pytest.skip(OUT_OF_TIME)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Generator[None]:
    """Report how many tests ran out of time, just above pytest's closing line."""
    yield
    skipped = terminalreporter.stats.get("skipped", [])
    if count := sum(OUT_OF_TIME in str(report.longrepr) for report in skipped):
        minutes = terminalreporter.config.getoption("--minutes")
        terminalreporter.write_line(
            f"INCOMPLETE: {count} test(s) skipped for lack of time (--minutes {minutes:g})",
            yellow=True,
            bold=True,
        )


@pytest.fixture(scope="module")
def cheap_passwords() -> Iterator[None]:
    """Hash passwords in no time, for modules that log in hundreds of times in one process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftkv.kv.acl.passwords._COST", 2)
        yield


@pytest.fixture(scope="session")
def redis_server() -> str:
    """Path of the redis-server program."""
    return require_tool("redis-server")


@pytest.fixture(scope="session")
def redis_cli() -> str:
    """Path of the redis-cli program."""
    return require_tool("redis-cli")


@pytest.fixture(scope="session")
def redis_benchmark() -> str:
    """Path of the redis-benchmark program."""
    return require_tool("redis-benchmark")


@pytest.fixture(scope="session")
def node() -> str:
    """Path of the Node.js program."""
    return require_tool("node")
