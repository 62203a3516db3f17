"""Pytest plugin that sends our side of the comparisons through a gateway that loses answers.

    python -m pytest -p tests.support.differential.through_gateway -n 0 -m "" tests/differential

The stores and nodes that the tests create become connections to one real node, behind
`raftkv gateway` and `LossyProxy`. The run also fails if nothing was resumed, or if a
connection became a plain relay or was closed. With `--gateway-tls`, the gateway uses TLS and a
password towards the node.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from raftkv.kv.catalog.utf8 import utf8_text
from tests.support.cluster.lossy_gateway import lossy_gateway
from tests.support.cluster.wire import Wire
from tests.support.differential import compare, pair, side_by_side
from tests.support.differential.redis_process import RedisConnection
from tests.support.differential.replies import Failed

# Parts of the ids of tests that cannot use a gateway.
LEFT_OUT = (
    # These read the events from the store's queue.
    "test_keyspace_events.py",
    # The sweep starts its own nodes.
    "sweep/",
    # These call our modules, and send no requests.
    "test_acl.py",
    "test_acl_databases.py",
    "test_acl_rules.py",
    "test_lua_libraries.py",
    "test_oracles.py",
    # These need other limits than the node's.
    "that_is_too_long",
    # These expect the consumer groups of Redis 7.0, which only older cluster versions have.
    # test_redis_7_4.py compares the current ones.
    "test_stream_groups.py",
    "test_catalog.py::test_a_sample_of_random_requests",
    "test_catalog.py::test_random_requests",
    *(f"test_dump_payloads_round_trip_through_redis[{number}-stream]" for number in range(3)),
    "test_old_encodings_are_restored_as_in_redis[a stream",
    # This begins at an older cluster version.
    "changes_with_version_6",
    # This starts the run.
    "test_through_gateway.py",
)
TIMEOUT_S = 60
_SUMMARY = pytest.StashKey[str]()


class RemoteStore:
    """The interface of `StoreUnderTest` on a connection."""

    def __init__(self, connection: RedisConnection) -> None:
        self.protocol, self.database = 2, 0
        self._connection = connection
        self._chosen = {b"HELLO": self.protocol, b"SELECT": self.database}

    def upgrade(self) -> None:
        """Do nothing: a real node upgrades itself."""

    def pipeline(self, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        # Only changes are sent, so it is the gateway that must restore them.
        for name, value in ((b"HELLO", self.protocol), (b"SELECT", self.database)):
            if self._chosen[name] != value:
                assert not isinstance(self._connection.call(name, value), Failed)
                self._chosen[name] = value
        return self._connection.pipeline(requests)

    def call(self, *arguments: bytes) -> Any:
        return self.pipeline([arguments])[0]

    def call_once(self, arguments: Sequence[bytes]) -> Any:
        """Send the plain write, because a connection with a session of its own is not resumed."""
        return self.call(*arguments)

    def call_multi(self, requests: Sequence[Sequence[bytes]]) -> list[Any]:
        return self.pipeline([[b"MULTI"], *requests, [b"EXEC"]])[1:]


class RemoteNode:
    """The interface of `NodeUnderTest` on connections."""

    def __init__(self, connect: Callable[[], RedisConnection]) -> None:
        self._connect = connect

    def connect(self) -> Callable[..., Any]:
        return self._connect().call


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--drop-share", type=float, default=0.1, help="of the node's answers (0.1)")
    parser.addoption("--drop-seed", type=int, default=1, help="chooses the lost answers (1)")
    parser.addoption("--gateway-tls", action="store_true", help="and a password, towards the node")
    parser.addoption("--no-resume", action="store_true", help="a plain gateway: tests must fail")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    left_out = [item for item in items if any(part in item.nodeid for part in LEFT_OUT)]
    config.hook.pytest_deselected(items=left_out)
    items[:] = [item for item in items if item not in left_out]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.line(terminalreporter.config.stash.get(_SUMMARY, ""))


@pytest.fixture(scope="session", autouse=True)
def gateway_and_node(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[str, str]]:
    """The addresses of the gateway and the node."""
    option, directory = pytestconfig.option, tmp_path_factory.mktemp("lossy")
    with lossy_gateway(
        directory, option.drop_share, option.drop_seed, has_tls=option.gateway_tls,
        resume=not option.no_resume,
    ) as (gateway, proxy, node):  # fmt: skip
        yield gateway.address, node
        counts = gateway.statistics()
    pytestconfig.stash[_SUMMARY] = summary = (
        f"{proxy.dropped} of {proxy.answers} answers dropped; {counts.resumed_total} resumed, "
        f"{sum(counts.relayed_total.values())} relayed, {sum(counts.closed_total.values())} closed"
    )
    # One resumption may take several attempts.
    assert counts.resumed_total > proxy.dropped_frames / 2 > 0, summary
    assert not any([*counts.relayed_total.values(), *counts.closed_total.values()]), counts


def _empty(node: str) -> None:
    with Wire(node) as wire:
        flushes = [("FLUSHALL",), ("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH")]
        assert set(wire.pipeline(flushes)) == {b"OK"}


@pytest.fixture(autouse=True)
def _remote_side(
    gateway_and_node: tuple[str, str],
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[None]:
    gateway, node = gateway_and_node
    _empty(node)
    # The generator's own questions would be nine in ten of the gateway's requests.
    monkeypatch.setattr(
        side_by_side.SideBySide, "type_of", lambda sides, key: sides.their(b"TYPE", key).text
    )
    # A session keeps its results as UTF-8, so an error in them loses other bytes that it quotes.
    same_error = compare._same_error
    monkeypatch.setattr(
        compare,
        "_same_error",
        lambda name, theirs, ours: same_error(name, theirs, ours) or utf8_text(theirs) == ours,
    )
    with contextlib.ExitStack() as connections:

        def connect() -> RedisConnection:
            return connections.enter_context(RedisConnection(gateway, TIMEOUT_S))

        def new_store(version: int | None = None) -> RemoteStore:
            """Ignore `version`: the tests that depend on it are left out."""
            _empty(node)
            return RemoteStore(connect())

        substitutes = {
            "StoreUnderTest": new_store,
            "NodeUnderTest": lambda: RemoteNode(connect),
        }
        for module in (pair, side_by_side, request.module):
            for name in substitutes.keys() & vars(module):
                monkeypatch.setattr(module, name, substitutes[name])
        yield
