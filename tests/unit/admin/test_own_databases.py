"""A user that is bound to databases sees no name or figure of another one on the admin port."""

from __future__ import annotations

import base64
import json
from dataclasses import replace

import pytest

from raftkv.types.own_databases import report_within
from tests.support.observe.statuses import LEADER, NEIGHBOUR, TWO_APPLICATIONS
from tests.support.server.admin_port import LOGIN_NEEDED, hear, run
from tests.support.server.harness import Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")


@pytest.fixture
def node():
    node = Node()
    node.admin = node.client()
    for user in ("shop on >pw db=3 ~* +@all -@admin", "watcher on >pw +raft|status", "default >pw"):
        assert node.admin.ask(f"ACL SETUSER {user}") == b"OK"
        node.admin.ask("AUTH default pw")
    return node


def fill(port):
    port.server._status = lambda: replace(LEADER, **TWO_APPLICATIONS)
    for one in port.links.nodes.values():
        one.changes |= TWO_APPLICATIONS


async def log_in(socket, user):
    assert await hear(socket) == LOGIN_NEEDED
    await socket.send_json({"user": user, "password": "pw"})
    return await hear(socket)


def neighbours_in(message):
    return [text for text in NEIGHBOUR if text in json.dumps(message)]


@pytest.mark.parametrize(("user", "expected"), [("shop", []), ("watcher", NEIGHBOUR)])
def test_the_status_document(node, user, expected):
    async def scenario(port):
        fill(port)
        headers = {"Authorization": "Basic " + base64.b64encode(f"{user}:pw".encode()).decode()}
        url = f"http://127.0.0.1:{port.port}/api/status"
        async with port.session.get(url, headers=headers) as reply:
            document = await reply.json()
        assert neighbours_in(document) == expected
        assert "own-prefix" in json.dumps(document)

    run(node, scenario)


def test_two_users_share_the_feed_and_get_their_own_views_and_changes(node):
    async def scenario(port):
        async with port.connect("/api/live") as shop, port.connect("/api/live") as watcher:
            await log_in(shop, "shop")
            await log_in(watcher, "watcher")
            fill(port)
            for socket, expected in ((shop, []), (watcher, NEIGHBOUR)):
                while "own-prefix" not in json.dumps(change := await hear(socket)):
                    pass
                assert neighbours_in(change) == expected
            async with port.connect("/api/live") as later:
                view = await log_in(later, "shop")
        assert neighbours_in(view) == []
        for name in ("n1", "n2", "n3"):
            report = view["nodes"][name]
            assert [one["db"] for one in report["caches"] + report["databases"]] == [3, 3]
            assert report["search_index_count"] == 0

    run(node, scenario)


def test_an_open_page_follows_a_change_of_databases(node):
    async def scenario(port):
        fill(port)
        async with port.connect("/api/live") as socket:
            await log_in(socket, "shop")
            assert node.admin.ask("ACL SETUSER shop db=0,5") == b"OK"
            while (view := await hear(socket))["kind"] != "snapshot":
                pass
        assert "own-prefix" not in json.dumps(view)
        assert [one["name"] for one in view["nodes"]["n2"]["search_indexes"]] == ["their-index"]

    run(node, scenario)


@pytest.mark.parametrize(("fenced", "own"), [((), ()), ((5, 13), ()), ((3, 5), (3,))])
def test_a_change_of_the_warnings_names_only_its_own_fenced_databases(fenced, own):
    def change(databases):
        warning = replace(LEADER, fenced_databases=databases).fence_warning
        return {"warnings": {"fence": warning} if databases else {}}

    assert report_within(change(fenced), frozenset({3})) == change(own)
