"""Who sees the cluster at the admin port, for how long, and what a login costs."""

from __future__ import annotations

from typing import Any

import aiohttp
import pytest

from raftkv.admin import login as authenticator
from raftkv.admin import pages
from raftkv.server.auth import logins
from tests.support.server.admin_port import LOGIN_NEEDED, AdminPort, hear, run
from tests.support.server.harness import Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")


def closed_node() -> Node:
    """A node that wants a password, with a user who may only see the cluster."""
    node = Node()
    change(node, "ACL SETUSER bob on >pw +raft|status")
    change(node, "ACL SETUSER default >pw")
    return node


def change(node: Node, line: str) -> None:
    """Change a user, as `default`."""
    client = node.client()
    if not node.service.accounts.is_open:
        assert client.ask("AUTH default pw") == b"OK"
    assert client.ask(line) in (b"OK", 1)
    client.lose()


def test_an_open_cluster_is_seen_by_everybody() -> None:
    async def scenario(port: AdminPort) -> None:
        assert await port.see_status() == "200 n1"
        assert await port.see_status("nobody", "anything") == "200 n1"
        assert await port.see_live() == "n1"

    run(Node(), scenario)


def test_a_user_with_the_status_permission_sees_the_status() -> None:
    async def scenario(port: AdminPort) -> None:
        assert await port.see_status("bob", "pw") == "200 n1"
        assert await port.see_status("", "pw") == "200 n1"
        assert await port.see_live("bob", "pw") == "n1"
        assert await port.see_live("", "pw") == "n1"
        for header in ("Basic", "Basic !", "Basic Ym9i", "Bearer Ym9iOnB3"):
            assert await port.see_status(Authorization=header) == f"401 {authenticator.NO_LOGIN}"

    run(closed_node(), scenario)


def test_a_password_revoked_during_its_check_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logins.Logins, "record_of", lambda *_: None)

    async def scenario(port: AdminPort) -> None:
        assert await port.see_status("bob", "pw") == "401 Wrong user or password."

    run(closed_node(), scenario)


def test_health_and_the_page_itself_need_no_login() -> None:
    async def scenario(port: AdminPort) -> None:
        for path in ("/livez", "/readyz", "/metrics", "/", "/page/page.js"):
            url = f"http://127.0.0.1:{port.port}{path}"
            async with port.session.get(url, headers={"Accept": "text/html"}) as reply:
                assert reply.status == 200

    run(closed_node(), scenario)


def test_polling_asks_neither_the_leader_nor_for_a_hash(monkeypatch: pytest.MonkeyPatch) -> None:
    node = closed_node()
    began = []
    begin = logins.Logins.begin
    monkeypatch.setattr(
        logins.Logins, "begin", lambda self, login: began.append(login) or begin(self, login)
    )

    async def scenario(port: AdminPort) -> None:
        for _ in range(3):
            assert await port.see_status("bob", "pw") == "200 n1"
            node.clock.advance(50_000)
        assert len(began) == 1
        node.clock.advance(20_000)
        assert await port.see_status("bob", "pw") == "200 n1"
        assert len(began) == 2
        change(node, "ACL SETUSER bob resetpass >other")
        assert (await port.see_status("bob", "pw")).startswith("401")
        assert await port.see_status("bob", "other") == "200 n1"

    run(node, scenario)


@pytest.mark.parametrize(
    "line",
    [
        "ACL SETUSER bob -raft|status",
        "ACL SETUSER bob <pw",
        "ACL SETUSER bob off",
        "ACL DELUSER bob",
    ],
)
def test_revoking_access_closes_the_live_socket(line: str) -> None:
    node = closed_node()

    async def scenario(port: AdminPort) -> None:
        async with port.connect("/api/live") as socket:
            assert await hear(socket) == LOGIN_NEEDED
            assert port.pages.count == 0
            await socket.send_json({"user": "bob", "password": "pw"})
            assert (await hear(socket))["node"] == "n1"
            change(node, "ACL SETUSER bob >second")
            assert "nodes" in await hear(socket)
            change(node, line)
            assert await ending(socket) == (1008, pages.PERMISSIONS_CHANGED)
        assert (await port.see_status("bob", "pw"))[:3] in ("401", "403")

    run(node, scenario)


async def ending(socket: aiohttp.ClientWebSocketResponse) -> tuple[Any, Any]:
    while (message := await socket.receive(timeout=10)).type is aiohttp.WSMsgType.TEXT:
        pass
    return message.data, message.extra


def test_a_page_that_needed_no_login_ends_with_the_first_password() -> None:
    node = Node()
    # From then on passwords are made at once, not by a thread.
    change(node, "ACL SETUSER bob >pw")

    async def scenario(port: AdminPort) -> None:
        async with port.connect("/api/live") as socket:
            assert (await hear(socket))["node"] == "n1"
            change(node, "ACL SETUSER default >pw")
            assert await ending(socket) == (1008, pages.PERMISSIONS_CHANGED)

    run(node, scenario)


def test_too_many_failed_logins_or_a_malformed_one_close_the_socket() -> None:
    async def scenario(port: AdminPort) -> None:
        async with port.connect("/api/live") as socket:
            assert await hear(socket) == LOGIN_NEEDED
            for _ in range(authenticator.ATTEMPTS_MAX):
                await socket.send_json({"user": "bob", "password": "wrong"})
                told = {"login": "refused", "reason": "Wrong user or password."}
                assert await hear(socket) == told
            assert await ending(socket) == (1008, authenticator.TOO_OFTEN)
        for said in ("hello", "{}", '{"user": "bob"}', '{"user": 1, "password": "pw"}'):
            async with port.connect("/api/live") as socket:
                assert await hear(socket) == LOGIN_NEEDED
                await socket.send_str(said)
                assert await ending(socket) == (1008, authenticator.NOT_UNDERSTOOD)

    run(closed_node(), scenario)


def test_a_node_without_a_leader_goes_by_the_users_that_it_has() -> None:
    node = closed_node()
    node.replica.lead(None)
    node.replica.stale_ms = 60_000
    node.wait(60_000)

    async def scenario(port: AdminPort) -> None:
        assert await port.see_status("bob", "pw") == "200 n1"
        assert await port.see_live("default", "pw") == "n1"
        assert await port.act("bob", "pw") == "seen"
        assert await port.act("bob", "wrong") == logins.UNKNOWN_PASSWORD
        reason = "Wrong user or password, as far as this node knows. It has no leader."
        assert await port.see_status("bob", "wrong") == f"401 {reason}"
        async with port.connect("/api/live") as socket:
            assert await hear(socket) == LOGIN_NEEDED
            await socket.send_json({"password": "wrong"})
            assert await hear(socket) == {"login": "refused", "reason": reason}
        node.replica.lead("n1")
        change(node, "ACL SETUSER bob resetpass")
        assert await port.see_status("bob", "pw") == "401 Wrong user or password."

    run(node, scenario)


def test_close_reasons_fit_into_a_close_frame() -> None:
    for reason in (
        authenticator.TOO_OFTEN,
        authenticator.NOT_UNDERSTOOD,
        pages.PERMISSIONS_CHANGED,
    ):
        assert len(reason.encode()) <= 123
