"""The view Operate acts on what its user saw, once, and reports the true result."""

from __future__ import annotations

import re
import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire, encode, split_address

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT, upgraded=True)


def operate(page: Page, via: ClusterNode, node: ClusterNode) -> None:
    """Open the page of `via`, with the clients of `node`."""
    page.goto(f"http://{via.admin}/#operate")
    page.get_by_role("group", name="Node").get_by_role("button", name=node.id).click()


def address_of(connection: socket.socket) -> str:
    return "{}:{}".format(*connection.getsockname())


def confirm(page: Page, action: str) -> Locator:
    """Confirm the dialog by keyboard, and return the refusal or the notice that follows."""
    page.get_by_role("dialog").get_by_role("button", name=action).press("Enter")
    outcome = page.get_by_text(re.compile(r"^Failed|was disconnected|was removed"))
    outcome.wait_for()
    return outcome


def test_a_blocked_worker_is_found_among_many_clients(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    with ExitStack() as stack:
        *_, idle, worker = [stack.enter_context(Wire(leader.client)) for _ in range(138)]
        idle.call("CLIENT", "SETNAME", "Billing")
        worker.call("CLIENT", "SETNAME", "mailer")
        worker.send(encode("BLPOP", "jobs", 0))
        operate(page, cluster.others(leader)[0], leader)
        rows = page.get_by_role("region", name="Connections").locator("tbody tr")
        rows.filter(has_text="mailer").get_by_text("blocked").wait_for()
        search = page.get_by_label("Search for clients")
        for words, name in (
            ("billing", "Billing"),
            ("blocked blpop", "mailer"),
            (address_of(idle.socket), "Billing"),
        ):
            search.fill(words)
            assert [name in row for row in rows.all_inner_texts()] == [True]
        search.fill("nobody")
        page.get_by_text("No client matches").wait_for()

        search.fill("mailer")
        page.get_by_role("button", name="Disconnect: ").press("Enter")
        assert "was disconnected" in confirm(page, "Disconnect").inner_text()
        assert worker.socket.recv(1) == b""
        assert idle.call("PING") == b"PONG"


def test_a_client_that_has_left_is_not_called_disconnected(
    cluster: RealCluster, page: Page
) -> None:
    leader = cluster.wait_for_leader()
    with Wire(leader.client) as client:
        address = address_of(client.socket)
        operate(page, leader, leader)
        page.get_by_role("button", name=f"Disconnect: {address}").click()
    cluster.wait_until(lambda: address not in str(leader.call("CLIENT", "LIST")), "it has left")
    assert f"no longer connected to {leader.id}" in confirm(page, "Disconnect").inner_text()


@pytest.mark.parametrize("hears_of_it", [True, False])
def test_a_client_with_the_same_id_after_a_restart_stays_connected(
    cluster: RealCluster, page: Page, hears_of_it: bool
) -> None:
    """A page whose live updates lag does not know of the restart, so the node must refuse."""
    via = cluster.wait_for_leader()
    node = cluster.others(via)[0]
    is_lagging = False

    def delay_updates(route) -> None:
        route.connect_to_server().on_message(lambda text: is_lagging or route.send(text))

    page.route_web_socket("**/api/live", delay_updates)
    # Ids count from 1 in each process. Skip those that the wait for the restart uses up.
    node.kill()
    node.start()
    while node.call("CLIENT", "ID") < 200:
        pass
    with Wire(node.client) as first:
        number = first.call("CLIENT", "ID")
        operate(page, via, node)
        page.get_by_role("button", name=f"Disconnect: {address_of(first.socket)}").click()
        is_lagging = not hears_of_it
        node.kill()
    node.start()
    while node.call("CLIENT", "ID") < number - 1:
        pass
    with Wire(node.client) as second:
        assert second.call("CLIENT", "ID") == number
        cluster.wait_until(
            lambda: isinstance(via.call("RAFT", "ON", node.id, "SLOWLOG", "LEN"), int), "a link"
        )
        assert confirm(page, "Disconnect").inner_text().startswith("Failed")
        assert second.call("PING") == b"PONG"


def test_a_user_who_cannot_relay_sees_only_the_clients_of_that_node(
    cluster: RealCluster, page: Page
) -> None:
    leader = cluster.wait_for_leader()
    assert leader.call("ACL", "SETUSER", "default", "-raft|on") == b"OK"
    try:
        with Wire(leader.client) as here, Wire(cluster.others(leader)[0].client) as elsewhere:
            here.call("CLIENT", "SETNAME", "here")
            elsewhere.call("CLIENT", "SETNAME", "elsewhere")
            operate(page, leader, leader)
            page.get_by_role("cell", name="here", exact=True).wait_for()
            assert not page.get_by_role("cell", name="elsewhere").count()
    finally:
        leader.call("ACL", "SETUSER", "default", "+@all")


def test_a_removal_is_refused_if_the_cluster_changed_behind_the_dialog(
    cluster: RealCluster, page: Page
) -> None:
    leader = cluster.wait_for_leader()
    removed, other = cluster.others(leader)
    assert leader.call("RAFT", "MEMBER", "ADD", "n9", *unused_addresses(cluster)) == b"OK"
    operate(page, leader, leader)
    page.get_by_role("row", name="n9").wait_for()
    page.get_by_role("button", name=f"Remove: {removed.id}").click()
    assert leader.call("RAFT", "MEMBER", "REMOVE", "n9") == b"OK"
    page.get_by_role("row", name="n9", include_hidden=True).wait_for(state="detached")
    assert "has changed" in confirm(page, f"Remove {removed.id}").inner_text()
    assert len(leader.call("RAFT", "MEMBERS")) == 3

    page.keyboard.press("Escape")
    other.kill()
    page.get_by_role("row", name=re.compile(f"{other.id}.*not responding")).wait_for()
    page.get_by_role("button", name=f"Remove: {removed.id}").click()
    page.get_by_role("dialog").get_by_text("only 1 of them responds").wait_for()


def unused_addresses(cluster: RealCluster) -> list[str]:
    """Return a client and a peer address among the ports that the cluster has claimed."""
    last = cluster.nodes[-1]
    return [f"{host}:{port + 1}" for host, port in map(split_address, (last.client, last.peer))]


def test_a_double_click_transfers_leadership_once(cluster: RealCluster, page: Page) -> None:
    leader = cluster.wait_for_leader()
    follower = cluster.others(leader)[0]
    sent: list[bytes] = []
    page.on("websocket", lambda opened: opened.on("framesent", lambda data: sent.append(data)))
    operate(page, follower, follower)
    page.get_by_role("button", name=f"Make leader: {follower.id}").click()
    page.get_by_role("dialog").get_by_role("button", name="Transfer").dblclick()
    page.get_by_text(f"{follower.id} is now the leader").wait_for()
    assert cluster.wait_for_leader() is follower
    assert len([one for one in sent if f"TRANSFER\\r\\n$2\\r\\n{follower.id}" in str(one)]) == 1
