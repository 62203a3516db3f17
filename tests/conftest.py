"""Settings and fixtures shared by all tests.

Defines the Hypothesis profiles (`HYPOTHESIS_PROFILE=dev|brief|ci|nightly`: 20, 100, 500 and 20,000
examples), and the fixtures that locate external programs.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from raftkv.kv.algorithms.persistent_map import IRREGULAR
from tests.support.differential.oracles import Servers, running_oracles
from tests.support.differential.redis_process import RedisConnection, running_redis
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

# The machine may be busy with other work, so a slow example says nothing.
_COMMON = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
settings.register_profile("dev", max_examples=20, **_COMMON)
settings.register_profile("brief", max_examples=100, print_blob=True, **_COMMON)
settings.register_profile("ci", max_examples=500, print_blob=True, **_COMMON)
settings.register_profile("nightly", max_examples=20_000, print_blob=True, **_COMMON)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))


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


@pytest.fixture(scope="module")
def redis(redis_server: str) -> Iterator[RedisConnection]:
    """A connection to a redis-server that one module has to itself."""
    with running_redis(redis_server) as connection:
        yield connection


@pytest.fixture(scope="module")
def oracles() -> Iterator[Servers]:
    """Returns the connection to an `Oracle`, which one module has to itself."""
    with running_oracles() as servers:
        yield servers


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


@pytest.fixture(autouse=True)
def _regular_maps():
    """Keep one test's irregular map from changing which commands later tests try."""
    IRREGULAR.exist, IRREGULAR.copied_bytes = False, 0
