"""The admin port, asked by a real HTTP client on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable

import aiohttp
import pytest
import uvloop

from raftkv.admin.server import (
    CONNECTIONS_MAX,
    READY_LAG_ENTRIES_MAX,
    AdminServer,
    status_document,
    unready_reasons,
)
from raftkv.types import NodeId, Role, Status
from tests.support.fakes import FakeObserver
from tests.support.free_ports import free_port
from tests.support.observe.statuses import LEADER, beside_witness, status
from tests.support.server.admin_port import raw_reply


class Admin:
    """A running admin server whose node the test can change."""

    def __init__(self, port: int = 0) -> None:
        self.port = port or free_port()
        self.status: Status = LEADER
        self.draining = False
        self.failure = ""
        self.observer = FakeObserver()
        self.server = AdminServer(
            address=f"127.0.0.1:{self.port}",
            version="1.2.3",
            status=lambda: self.status,
            metrics=lambda: b"raftkv_keys 5.0\n",
            is_draining=lambda: self.draining,
            failure=lambda: self.failure,
            observer=self.observer,
            details=lambda: {"wal_bytes": 7},
        )
        self.session: aiohttp.ClientSession | None = None

    async def get(self, path: str, method: str = "GET") -> tuple[int, str, str]:
        assert self.session is not None
        async with self.session.request(method, f"http://127.0.0.1:{self.port}{path}") as response:
            assert response.headers["Server"] == "raftkv"
            return response.status, response.content_type, await response.text()

    async def get_json(self, path: str) -> tuple[int, dict]:
        code, content_type, text = await self.get(path)
        assert content_type == "application/json"
        return code, json.loads(text)


def run(scenario: Callable[[Admin], Awaitable[None]]) -> None:
    async def main() -> None:
        admin = Admin()
        await admin.server.start()
        try:
            async with aiohttp.ClientSession() as session:
                admin.session = session
                await asyncio.wait_for(scenario(admin), 20)
        finally:
            await admin.server.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())


def test_livez_fails_only_after_a_node_failure() -> None:
    async def scenario(admin: Admin) -> None:
        admin.status = status(leader_id=None, admitted=False)
        admin.draining = True
        assert await admin.get_json("/livez") == (200, {"live": True, "reasons": []})
        admin.failure = "the disk failed"
        assert await admin.get_json("/livez") == (
            503,
            {"live": False, "reasons": ["the disk failed"]},
        )

    run(scenario)


def test_readyz_follows_the_node() -> None:
    async def scenario(admin: Admin) -> None:
        code, document = await admin.get_json("/readyz")
        assert code == 200
        assert document == {
            "ready": True,
            "reasons": [],
            "warnings": [],
            "node": "n1",
            "role": "leader",
            "member_role": "voter",
            "leader": "n1",
        }
        admin.status = status(role=Role.CANDIDATE, leader_id=None)
        code, document = await admin.get_json("/readyz")
        assert code == 503
        assert document["ready"] is False
        assert document["reasons"] == ["no leader: none is known"]
        admin.status = status(disk_full=True, disk_missing_bytes=5 << 20, data_dir="/data")
        code, document = await admin.get_json("/readyz")
        warning = "disk full: no writes are taken; free 5 MiB more in /data"
        assert (code, document["warnings"]) == (200, [warning])
        admin.status = status(disk_missing_bytes=1, data_dir="/data")
        code, document = await admin.get_json("/readyz")
        warning = "disk nearly full; free 1 MiB more in /data"
        assert (code, document["warnings"]) == (200, [warning])
        admin.draining = True
        code, document = await admin.get_json("/readyz")
        assert (code, document["reasons"]) == (503, ["draining: this node is stopping"])
        admin.draining = False
        admin.failure = "the disk failed"
        code, document = await admin.get_json("/readyz")
        assert (code, document["reasons"]) == (503, ["the disk failed"])

    run(scenario)


@pytest.mark.parametrize(
    ("changes", "draining", "words"),
    [
        ({}, False, []),
        ({}, True, ["draining"]),
        ({"admitted": False}, False, ["not admitted"]),
        ({"leader_id": None}, False, ["no leader"]),
        ({"commit_index": 90 + READY_LAG_ENTRIES_MAX}, False, []),
        ({"commit_index": 91 + READY_LAG_ENTRIES_MAX}, False, ["behind"]),
        ({"leader_commit_index": 91 + READY_LAG_ENTRIES_MAX}, False, ["behind"]),
        ({"is_too_early": True}, False, ["behind: this node serves no client"]),
        ({"is_too_early": True, "leader_id": None}, False, ["no leader"]),
        (
            {"leader_id": None, "waiting_for": (NodeId("n2"), NodeId("n3"))},
            False,
            ["founding: waiting for n2, n3", "no leader"],
        ),
    ],
)
def test_each_cause_of_unreadiness_is_listed(changes: dict, draining: bool, words: list[str]):
    reasons = unready_reasons(status(**changes), draining=draining)
    assert len(reasons) == len(words)
    for reason, word in zip(reasons, words, strict=True):
        assert reason.startswith(word)


def test_a_witness_is_ready_only_for_a_check_that_allows_one() -> None:
    async def scenario(admin: Admin) -> None:
        assert (await admin.get("/readyz?allow_witness"))[0] == 200
        admin.status = beside_witness(node_id="n3", role=Role.FOLLOWER)
        code, document = await admin.get_json("/readyz")
        assert (code, [reason.split(":")[0] for reason in document["reasons"]]) == (
            503,
            ["witness"],
        )
        assert (await admin.get("/readyz?allow_witness"))[0] == 200
        admin.draining = True
        assert (await admin.get("/readyz?allow_witness"))[0] == 503

    run(scenario)


def test_no_node_is_ready_while_a_witness_is_the_leader() -> None:
    following = beside_witness(role=Role.FOLLOWER, leader_id="n3")
    assert unready_reasons(following, draining=False) == [
        "no leader: the witness n3 is bringing a data voter up to date"
    ]


def test_metrics_are_served_as_plain_text() -> None:
    async def scenario(admin: Admin) -> None:
        assert await admin.get("/metrics") == (200, "text/plain", "raftkv_keys 5.0\n")

    run(scenario)


def test_the_status_is_served_as_json() -> None:
    async def scenario(admin: Admin) -> None:
        code, document = await admin.get_json("/api/status")
        assert code == 200
        assert document["node_id"] == "n1"
        assert document["role"] == "leader"
        assert document["leader_client"] == "127.0.0.1:7001"
        assert document["quorum"] == 2
        assert document["apply_lag_entries"] == 10
        assert [each["id"] for each in document["configuration"]["members"]] == ["n1", "n2", "n3"]
        assert document["peers"][1]["connected"] is False
        assert (document["version"], document["draining"]) == ("1.2.3", False)
        assert document["details"] == {"wal_bytes": 7}

    run(scenario)


def test_a_status_document_holds_every_field() -> None:
    document = status_document(LEADER)
    assert set(Status.__dataclass_fields__) <= set(document)
    json.dumps(document)


def test_other_paths_and_methods_get_json_errors() -> None:
    async def scenario(admin: Admin) -> None:
        code, document = await admin.get_json("/nowhere")
        assert (code, document["error"]) == (404, "Not Found")
        assert "/readyz" in document["paths"]
        code, _, text = await admin.get("/livez", method="DELETE")
        assert (code, json.loads(text)["error"]) == (405, "Method Not Allowed")
        code, _, text = await admin.get("/")
        assert code == 200
        assert text.split() == document["paths"]

    run(scenario)


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"*1\r\n$4\r\nPING\r\n\r\n",
        b"\x80\x05junk\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: x\r\nX: " + b"y" * 100_000 + b"\r\n\r\n",
        b"GET /" + b"y" * 100_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
    ],
)
def test_a_malformed_request_is_refused_and_the_server_stays_live(request_bytes: bytes) -> None:
    async def scenario(admin: Admin) -> None:
        reply = await raw_reply(admin.port, request_bytes)
        assert reply == b"" or reply.startswith((b"HTTP/1.0 400", b"HTTP/1.1 400"))
        assert (await admin.get("/livez"))[0] == 200

    run(scenario)


def test_only_faults_of_the_node_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(admin: Admin) -> None:
        for target in (b"\xff", b"y" * 9000):
            await raw_reply(admin.port, b"GET /" + target + b" HTTP/1.1\r\n\r\n")
        assert not caplog.records
        admin.status = None  # type: ignore[assignment]
        assert (await admin.get("/readyz"))[0] == 500
        assert len(caplog.records) == 1

    run(scenario)


def test_idle_connections_do_not_keep_a_health_check_out() -> None:
    async def scenario(admin: Admin) -> None:
        idle = [
            await asyncio.open_connection("127.0.0.1", admin.port)
            for _ in range(CONNECTIONS_MAX + 20)
        ]
        assert (await admin.get("/livez"))[0] == 200
        server = admin.server._runner.server
        assert server is not None
        assert len(server.connections) <= CONNECTIONS_MAX
        for _, writer in idle:
            writer.transport.abort()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()

    run(scenario)


def test_an_address_in_use_is_reported_and_left_alone() -> None:
    async def scenario(admin: Admin) -> None:
        with pytest.raises(OSError, match="in use"):
            await Admin(admin.port).server.start()
        assert (await admin.get("/livez"))[0] == 200

    run(scenario)


def test_the_port_is_free_after_stop() -> None:
    async def main() -> None:
        port = free_port()
        for _ in range(3):
            server = Admin(port).server
            await server.start()
            assert (await raw_reply(port, b"GET /livez HTTP/1.0\r\n\r\n")).startswith(
                b"HTTP/1.0 200"
            )
            await server.stop()
            assert server._listener.accepted_count == 1

    asyncio.run(main())
