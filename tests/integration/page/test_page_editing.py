"""The views Data and Operate of the live page, in a real browser at a real cluster."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.cluster.browser import check_every_view, go_to, headline, log_in
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire
from tests.support.cluster.writers import repeating

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.slow

HURT = "<img src=x onerror='window.isHurt = 1'>"
BINARY = bytes(range(256))

running = shared_cluster(*PATIENT)


@pytest.fixture
def leader(cluster: RealCluster) -> ClusterNode:
    """The leader of a cluster without keys."""
    leader = cluster.wait_for_leader()
    leader.call("FLUSHALL")
    return leader


def open_at(page: Page, node: ClusterNode, place: str) -> None:
    page.goto(f"http://{node.admin}/#{place}")


def enter(page: Page, line: str) -> None:
    """Send a line of the console."""
    page.get_by_label("Command").fill(line)
    page.get_by_label("Command").press("Enter")


def test_a_request_is_followed_at_the_leader(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    open_at(page, cluster.others(leader)[0], "replication")
    card = page.get_by_role("region", name="Follow a request")
    for line, shown in (
        ("FLUSHALL", "Not sent. It deletes every key"),
        ("GET followed", "a majority confirmed"),
        ("INCR followed", f"{leader.id} executed it"),
    ):
        card.get_by_label("Request", exact=True).fill(line)
        card.get_by_role("button", name=f"Send to {leader.id}").click()
        card.get_by_text(shown).wait_for()
    assert leader.call("GET", "followed") == b"1"
    check_every_view(page, ["Replication"])


def test_keys_are_found_and_shown_by_their_types(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    for number in range(1, 4):
        leader.call("HSET", f"user:{number}", "name", f"name {number}")
    leader.call("SET", b"blob:\xff", BINARY)
    leader.call("SET", HURT, HURT)
    leader.call("RPUSH", "list", *(f"element {number}" for number in range(250)))
    leader.call("ZADD", "scores", "1.5", "ann")
    leader.call("XADD", "stream", "*", "kind", "login")
    open_at(page, cluster.others(leader)[0], "data")

    tree = page.get_by_role("tree", name="Keys")
    tree.get_by_role("treeitem", name="user: 3").press("ArrowRight")
    tree.get_by_role("treeitem", name="2 hash", exact=True).press("Enter")
    key = page.get_by_role("region", name="user:2")
    key.get_by_role("row", name="name name 2").wait_for()

    tree.get_by_role("treeitem", name=r"blob:\xff").click()
    page.get_by_text("00 01 02 03 04 05").wait_for()
    tree.get_by_role("treeitem", name=HURT).click()
    page.get_by_label("Value", exact=True).get_by_text(HURT).wait_for()
    tree.get_by_role("treeitem", name="list").click()
    page.get_by_text("100 of 250 elements").wait_for()
    page.get_by_role("button", name="Show more").click()
    page.get_by_role("row", name="element 249").wait_for()
    tree.get_by_role("treeitem", name="scores").click()
    page.get_by_role("row", name="ann 1.5").wait_for()
    tree.get_by_role("treeitem", name="stream").click()
    page.get_by_role("row", name="login").wait_for()

    page.get_by_label("Search for keys").fill("ser:*")
    page.get_by_text("No key matches.").wait_for()
    page.get_by_label("Search for keys").fill("ser:")
    page.get_by_text("3 keys found.").wait_for()
    assert page.evaluate("window.isHurt") is None


def test_an_edit_hides_nothing_that_somebody_else_has_written(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("SET", "greeting", "first", "EX", "1000")
    open_at(page, cluster.others(leader)[0], "data/greeting")
    value = page.get_by_label("Value", exact=True)
    value.get_by_text("first").wait_for()
    leader.call("SET", "greeting", "second", "KEEPTTL")
    value.get_by_text("second").wait_for()

    page.get_by_role("button", name="Edit").click()
    text = page.get_by_label("New content of the value")
    text.fill("mine")
    leader.call("SET", "greeting", "theirs", "KEEPTTL")
    page.get_by_role("alert").get_by_text("theirs", exact=True).wait_for()
    text.press("Control+Enter")
    page.get_by_text("nothing was written").wait_for()
    assert leader.call("GET", "greeting") == b"theirs"
    page.get_by_role("button", name="Replace theirs with mine").click()
    value.get_by_text("mine").wait_for()
    assert leader.call("GET", "greeting") == b"mine"
    assert leader.call("TTL", "greeting") > 0

    page.get_by_text("History", exact=True).click()
    # The page may show the new value before it knows its revision, and would refuse to restore.
    page.get_by_role("listitem").filter(has_text="theirs").wait_for()
    page.get_by_role("listitem").filter(has_text="first").get_by_role("button").first.click()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    value.get_by_text("first").wait_for()

    page.get_by_role("button", name="Set TTL").click()
    page.get_by_role("radio", name="never").check()
    page.get_by_role("dialog").get_by_role("button", name="Set").click()
    page.get_by_role("dialog").wait_for(state="detached")
    page.get_by_text("never", exact=True).wait_for()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_text("There is no such key").wait_for()
    assert leader.call("EXISTS", "greeting") == 0


def test_a_deleted_key_can_be_restored(cluster: RealCluster, page: Page, leader: ClusterNode):
    """From the history, and from the hands of somebody who was writing it."""
    leader.call("HSET", "user", "name", "ada")
    leader.call("HSET", "user", "name", "grace")
    open_at(page, cluster.others(leader)[0], "data/user")
    page.get_by_role("row", name="name grace").wait_for()
    leader.call("DEL", "user")
    page.get_by_text("There is no such key").wait_for()
    page.get_by_text("History", exact=True).click()
    page.get_by_role("listitem").filter(has_text="name: grace").get_by_role("button").click()
    page.get_by_role("radio", name="never").check()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    page.get_by_role("row", name="name grace").wait_for()
    assert leader.call("HGETALL", "user") == [b"name", b"grace"]

    page.get_by_role("button", name="Edit: name").click()
    page.get_by_label("New content of the field").fill("barbara")
    leader.call("FLUSHALL")
    page.get_by_text("The key has been deleted").wait_for()
    for holder in ("key", "field"):
        page.get_by_role("group", name=f"The {holder} expires").get_by_label("never").check()
    page.get_by_role("button", name="Recreate with mine").click()
    page.get_by_role("textbox", name="New content").wait_for(state="detached")
    page.get_by_role("row", name="name barbara").wait_for()
    # A flush ends every watch.
    leader.call("HSET", "user", "name", "alan")
    page.get_by_role("row", name="name alan").wait_for()


def test_a_document_keeps_its_numbers_through_edits_and_restores(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    cluster.wait_until_upgraded()
    first = '{"id":9007199254740993,"ratio":1.0,"2":"é\u202e","name":"ada"}'
    open_at(page, cluster.others(leader)[0], "data/doc")
    value = page.get_by_label("Value", exact=True)
    text = page.get_by_label("New content of the document")
    page.get_by_role("button", name="Create as JSON").click()
    text.fill(first[:-1])
    text.press("Control+Enter")
    page.get_by_role("alert").get_by_text("Invalid JSON").wait_for()
    text.fill(first)
    text.press("Control+Enter")
    value.get_by_text(r'"id": 9007199254740993, "ratio": 1.0, "2": "é\u202e"').wait_for()

    leader.call("EXPIRE", "doc", 1000)
    page.get_by_role("button", name="Edit").click()
    text.fill(text.input_value().replace("ada", "grace"))
    leader.call("JSON.SET", "doc", "$.name", '"grace"')
    page.get_by_text("The stored value already matches").wait_for()
    leader.call("JSON.SET", "doc", "$.name", '"alan"')
    page.get_by_role("alert").get_by_text('"name": "alan"').wait_for()
    page.get_by_role("button", name="Replace theirs with mine").click()
    value.get_by_text("grace").wait_for()
    assert leader.call("JSON.GET", "doc") == first.replace("ada", "grace").encode()
    assert leader.call("TTL", "doc") > 0

    leader.call("DEL", "doc")
    page.get_by_role("button", name="Create as a string").click()
    page.get_by_label("New content of the value").press("Escape")
    leader.call("JSON.SET", "doc", "$", first)
    leader.call("SET", "doc", "a string")
    # The page may show the new value before it knows its revision, and would refuse to restore.
    (revision,) = leader.call("KV", "REVISIONS", "doc")
    page.locator(".about dd").last.get_by_text(f"{revision:,}", exact=True).wait_for()
    page.get_by_text("History", exact=True).click()
    page.get_by_role("listitem").filter(has_text='"ada"').get_by_role("button").first.click()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    value.get_by_text("ada").wait_for()
    assert leader.call("JSON.GET", "doc") == first.encode()

    page.get_by_label("Command").fill("json.numi")
    page.get_by_text("Add to the numbers at a path").wait_for()
    page.get_by_label("Command").press("Tab")
    enter(page, page.get_by_label("Command").input_value() + "doc $.* 2")
    page.get_by_role("log").get_by_text("9007199254740995").wait_for()
    page.get_by_role("log").get_by_text("3.0 number").wait_for()


@pytest.mark.parametrize("megabytes", [2, pytest.param(30, marks=pytest.mark.long)])
def test_a_large_document_is_shown_in_part_and_restored_whole(
    cluster: RealCluster, page: Page, leader: ClusterNode, megabytes: int
) -> None:
    cluster.wait_until_upgraded()
    leader.call("JSON.SET", "doc", "$", f'"{"é" * 40_000}"')
    open_at(page, leader, "data/doc")
    page.get_by_text("Showing the first").wait_for()
    assert page.get_by_role("button", name="Edit").count() == 0

    large = b'["%b"]' % (b"word " * 200_000 * megabytes)
    leader.call("JSON.SET", "doc", "$", large)
    page.get_by_text("The document is too large to show").wait_for()
    assert page.get_by_role("button", name="Edit").count() == 0
    enter(page, "JSON.GET doc")
    page.get_by_role("log").get_by_role("button", name="more").wait_for()
    assert len(page.get_by_role("log").inner_text()) < 70_000

    leader.call("JSON.SET", "doc", "$", "{}")
    page.get_by_text("History", exact=True).click()
    page.get_by_role("button", name="Show older").wait_for()
    page.get_by_role("button", name="Restore").click()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    page.get_by_text("The document is too large to show").wait_for()
    assert leader.call("JSON.GET", "doc") == large


def test_line_ends_stay_as_they_are(cluster: RealCluster, page: Page, leader: ClusterNode) -> None:
    """A field of text in a browser makes one kind of all."""
    leader.call("SET", "letter", "Dear Ann,\r\nbye\r\n")
    leader.call("SET", "mixed", "a\r\nb\n")
    open_at(page, leader, "data/letter")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("New content of the value").press("Control+Home")
    page.get_by_label("New content of the value").press_sequentially("My d")
    page.get_by_label("New content of the value").press("Delete")
    page.get_by_label("New content of the value").press("Control+Enter")
    page.get_by_label("Value", exact=True).get_by_text("My dear Ann").wait_for()
    assert leader.call("GET", "letter") == b"My dear Ann,\r\nbye\r\n"
    open_at(page, leader, "data/mixed")
    page.get_by_text("The value has mixed line endings").wait_for()
    assert page.get_by_role("button", name="Edit").count() == 0


def test_parts_of_a_value_are_changed_one_by_one(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("HSET", "user", "name", "ada", "mail", "ada@example.org")
    leader.call("RPUSH", "queue", "one", "same", "same")
    open_at(page, cluster.others(leader)[0], "data/user")
    page.get_by_role("button", name="Edit: name").click()
    page.get_by_label("New content of the field").fill("grace")
    page.get_by_label("New content of the field").press("Enter")
    page.get_by_role("textbox", name="New content").wait_for(state="detached")
    page.get_by_role("row", name="name grace").wait_for()
    page.get_by_role("button", name="Add a field").click()
    page.get_by_label("Field", exact=True).fill("mail")
    page.get_by_label("Field", exact=True).press("Enter")
    page.get_by_text("that field already exists").wait_for()
    page.keyboard.press("Escape")
    page.get_by_role("button", name="Remove: mail").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    page.get_by_text("1 field", exact=True).wait_for()
    assert leader.call("HGETALL", "user") == [b"name", b"grace"]

    open_at(page, cluster.others(leader)[0], "data/queue")
    page.get_by_role("button", name="Remove: 2").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    page.get_by_text("2 elements", exact=True).wait_for()
    assert leader.call("LRANGE", "queue", "0", "-1") == [b"one", b"same"]


def test_the_console_completes_asks_and_remembers(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("SET", "key", "value")
    open_at(page, cluster.others(leader)[0], "data")
    log = page.get_by_role("log")
    line = page.get_by_label("Command")
    line.press_sequentially("kv rev")
    page.get_by_text("Return the modify revisions of keys").wait_for()
    line.press("Tab")
    assert line.input_value() == "KV REVISIONS "
    line.press_sequentially("key")
    line.press("Enter")
    log.get_by_text("KV REVISIONS key").wait_for()
    enter(page, "FLUSHALL")
    dialog = page.get_by_role("dialog", name="Send FLUSHALL?")
    dialog.get_by_text("every key of every database").wait_for()
    dialog.get_by_role("button", name="Cancel").click()
    line.press("ArrowUp")
    line.press("ArrowUp")
    assert line.input_value() == "KV REVISIONS key"
    enter(page, "INCR key")
    log.get_by_text("ERR value is not an integer").wait_for()
    enter(page, "SUBSCRIBE news")
    log.get_by_text("subscribe", exact=True).wait_for()
    cluster.others(leader)[0].call("PUBLISH", "news", "hello")
    log.get_by_text("hello").wait_for()
    assert leader.call("GET", "key") == b"value"


def test_a_write_that_nobody_answers_is_neither_repeated_nor_called_done(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    follower, other = cluster.others(leader)
    open_at(page, follower, "data")
    enter(page, "INCR counter")
    page.get_by_role("log").get_by_text("1 integer").wait_for()
    leader.pause()
    other.pause()
    enter(page, "INCR counter")
    page.get_by_text("waiting for a reply").wait_for()
    follower.kill()
    page.get_by_text("The outcome is unknown").wait_for()
    cluster.heal()
    headline(page, "All is well")
    enter(page, "GET counter")
    page.get_by_role("log").locator(".entered").last.get_by_text(re.compile("^[12]$")).wait_for()
    assert cluster.wait_for_leader().call("GET", "counter") in (b"1", b"2")


def test_the_data_stays_in_sight_while_the_leader_dies(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("SET", "key", "before")
    open_at(page, leader, "data/key")
    value = page.get_by_label("Value", exact=True)
    value.get_by_text("before").wait_for()
    page.evaluate("window.isTheSame = true")
    leader.kill()
    successor = cluster.wait_for_leader(other_than=leader)
    page.get_by_text(f"{leader.id} stopped responding").wait_for()
    headline(page, "The cluster is available, with warnings")
    successor.call("SET", "key", "after")
    value.get_by_text("after").wait_for()
    assert page.evaluate("window.isTheSame") is True


def test_leadership_moves_and_clients_are_disconnected_by_hand(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    """The browser needs no other admin port, which may be on a loopback address."""
    follower = cluster.others(leader)[0]
    sockets: list[str] = []
    page.on("websocket", lambda socket: sockets.append(socket.url))
    open_at(page, follower, "operate")
    page.get_by_role("button", name=f"Make leader: {follower.id}").click()
    dialog = page.get_by_role("dialog", name=f"Transfer leadership to {follower.id}?")
    dialog.get_by_text("none is lost").wait_for()
    # The next click comes before the browser reports that this dialog has closed.
    page.get_by_role("button", name=f"Snapshot: {leader.id}", include_hidden=True).evaluate(
        """button => {
            const dialog = document.querySelector("dialog");
            dialog.close = () => {
                HTMLDialogElement.prototype.close.call(dialog);
                queueMicrotask(() => button.click());
            };
        }"""
    )
    dialog.get_by_role("button", name="Transfer").click()
    page.get_by_role("row", name=re.compile(f"{follower.id}.*leader")).wait_for()
    page.get_by_role("dialog").get_by_role("button", name="Take the snapshot").click()
    page.get_by_text(f"{leader.id} has taken a snapshot").wait_for()

    with Wire(leader.client) as victim:
        address = "{}:{}".format(*victim.socket.getsockname())
        page.get_by_role("group", name="Node").get_by_role("button", name=leader.id).click()
        page.get_by_role("button", name=f"Disconnect: {address}").click()
        page.get_by_role("dialog").get_by_role("button", name="Disconnect").click()
        page.get_by_text(f"{address} was disconnected").wait_for()
        assert victim.socket.recv(1) == b""
    assert str(leader.call("AUTH", "nobody", "wrong")).startswith("WRONGPASS")
    page.get_by_role("region", name=f"ACL log of {leader.id}").get_by_text("nobody").wait_for()
    assert {url for url in sockets if "/api/client" in url} == {f"ws://{follower.admin}/api/client"}


def test_members_can_be_removed_and_added(tmp_path: Path, page: Page) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start()
        cluster.wait_until_converged()
        leader = cluster.wait_for_leader()
        viewed, removed = cluster.others(leader)
        open_at(page, viewed, "operate")
        page.get_by_role("button", name=f"Remove: {removed.id}").click()
        dialog = page.get_by_role("dialog", name=f"Remove {removed.id} from the cluster?")
        dialog.get_by_text("One more failure would stop all writes").wait_for()
        dialog.get_by_role("button", name=f"Remove {removed.id}").click()
        page.get_by_text(f"{removed.id} was removed").wait_for()
        removed.wait_for_exit()
        assert len(leader.call("RAFT", "MEMBERS")) == 2

        page.get_by_role("button", name="Add a node").click()
        page.get_by_label("Node id").fill("n9")
        page.get_by_label("Client address").fill(removed.client)
        page.get_by_label("Peer address").fill(removed.peer)
        page.get_by_role("button", name="Add", exact=True).click()
        page.get_by_role("dialog").get_by_role("button", name="Add n9").click()
        page.get_by_text("n9 was added").wait_for()
        page.get_by_role("row", name="n9").wait_for()
        assert len(leader.call("RAFT", "MEMBERS")) == 3


def test_the_data_and_operate_views_are_accessible(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("HSET", "user:1", "name", "ada", "mail", "ada@example.org")
    open_at(page, leader, "data/user:1")
    page.get_by_role("row", name="name ada").wait_for()
    enter(page, "HGETALL user:1")
    check_every_view(page, ["Data", "Operate"])


def test_a_stream_shows_its_consumer_groups(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    for number in range(1, 6):
        leader.call("XADD", "jobs", f"{number}-0", "n", number)
    open_at(page, cluster.others(leader)[0], "data/jobs")
    page.get_by_text("The stream has no consumer groups").wait_for()
    leader.call("XGROUP", "CREATE", "jobs", b"mail\xff", "0")
    leader.call("XREADGROUP", "GROUP", b"mail\xff", "ann", "COUNT", 2, "STREAMS", "jobs", ">")
    groups = page.get_by_role("region", name="Consumer groups")
    groups.get_by_role("row", name=r"mail\xff 1 consumer 2 3 2-0").wait_for()
    leader.call("XACK", "jobs", b"mail\xff", "1-0")
    groups.get_by_role("row", name=re.compile(r"^ann idle for \d+ s 1$")).wait_for()


def test_a_leased_key_shows_when_its_lease_ends(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    cluster.wait_until_upgraded()
    lease = leader.call("KV", "LEASE", "GRANT", 3_600_000)
    leader.call("KV", "SET", "lock", "me", "LEASE", lease)
    open_at(page, cluster.others(leader)[0], "data/lock")
    page.get_by_text(re.compile("in 5. min unless its lease of 1 h 0 min is renewed")).wait_for()
    leader.call("EXPIRE", "lock", 600)
    page.get_by_text(re.compile("in . min by its TTL; it also has a lease")).wait_for()
    leader.call("SET", "lock", "nobody")
    page.get_by_text("never", exact=True).wait_for()


def test_the_tree_shows_types_and_says_when_it_is_a_sample(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    leader.call("MSET", *(word for number in range(13_000) for word in (f"many:{number}", "v")))
    leader.call("ZADD", "scores", 1, "ann")
    open_at(page, cluster.others(leader)[0], "data")
    page.get_by_text("Only a sample").wait_for()
    page.get_by_role("button", name="List all").click()
    page.get_by_text("13,001 keys in total").wait_for()
    assert page.get_by_text("Only a sample").count() == 0
    page.get_by_role("treeitem", name="scores zset").wait_for()
    page.get_by_role("treeitem", name="many: 13,000", exact=True).click()
    page.get_by_role("treeitem", name="7 string", exact=True).wait_for()


def test_the_client_that_hammers_and_its_key_stand_out(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    cluster.wait_until_upgraded()
    leader.call("SET", "hot:key", "its value")
    opened = cluster.others(leader)[0]
    with (
        repeating(leader.client, "modest", [("GET", "cold")], 0.2),
        repeating(leader.client, "hammer", [("GET", "hot:key")] * 50, 0.05),
    ):
        open_at(page, opened, "top")
        clients = page.get_by_role("region", name="Busiest clients").locator("tbody tr")
        clients.first.get_by_text("hammer").wait_for()
        clients.get_by_text("modest").wait_for()
        page.get_by_role("button", name="Pause").click()
        check_every_view(page, ["Top"])
        go_to(page, "Operate")
        page.get_by_role("group", name="Node").get_by_role("button", name=leader.id).click()
        rows = page.get_by_role("region", name="Connections").locator("tbody tr")
        rows.first.get_by_text("hammer").wait_for()
        go_to(page, "Top")
        keys = page.get_by_role("region", name="Hottest keys").locator("tbody tr")
        keys.first.get_by_role("link", name="hot:key").click()
    page.get_by_label("Value", exact=True).get_by_text("its value").wait_for()


def test_a_login_covers_live_updates_and_commands_on_every_node(tmp_path: Path, page: Page) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        opened = cluster.others(leader)[0]
        leader.call("SET", "key", "before")
        leader.call("ACL", "SETUSER", "root", "on", ">pw", "~*", "&*", "+@all")
        leader.call("ACL", "SETUSER", "guest", "on", ">pw", "~*", "+@read", "+@raft",
                    "-@dangerous", "+acl|whoami", "+acl|dryrun", "+client|id")  # fmt: skip
        leader.call("ACL", "SETUSER", "default", ">first")
        cluster.wait_until(lambda: "NOAUTH" in str(opened.call("PING")), "a login is needed")

        open_at(page, opened, "data/key")
        log_in(page, "guest", "wrong")
        page.get_by_role("alert").get_by_text("Wrong user or password").wait_for()
        log_in(page, "guest", "pw")
        value = page.get_by_label("Value", exact=True)
        value.get_by_text("before").wait_for()
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("New content of the value").fill("after")
        page.get_by_role("button", name="Save").click()
        page.get_by_text("Failed: This user has no permissions to run the").wait_for()
        page.keyboard.press("Escape")
        go_to(page, "Operate")
        barred = page.get_by_role("button", name=f"Remove: {leader.id}: guest may not do this")
        barred.and_(page.locator("[aria-disabled=true]")).wait_for()
        page.get_by_role("button", name="Log out guest").click()
        log_in(page, "root", "pw")
        page.get_by_role("button", name=f"Remove: {leader.id}", exact=True).wait_for()

        go_to(page, "Data")
        opened.kill()
        page.get_by_text(f"{opened.id} stopped responding").wait_for()
        enter(page, "SET key after")
        page.get_by_role("log").get_by_text("OK", exact=True).wait_for()
        enter(page, "ACL WHOAMI")
        page.get_by_role("log").get_by_text("root", exact=True).wait_for()


# What no page sends, on sockets of each kind: declared sizes that never come, junk, too much.
SEND_JUNK = """async paths => {
    const junk = [
        "hello", "{", "[".repeat(900), JSON.stringify({user: 1}),
        new Uint8Array(900).map((_, place) => place), new Uint8Array(1_100_000),
        new TextEncoder().encode("*1000000000\\r\\n$1000000000\\r\\n"),
        new TextEncoder().encode("*1\\r\\n".repeat(100_000)),
    ];
    const ends = paths.flatMap(path => junk.map(what => new Promise(resolve => {
        const socket = new WebSocket(`ws://${location.host}${path}`);
        socket.onopen = () => { for (let i = 0; i < 3; i += 1) socket.send(what); };
        // The node ends it, or answers with an error and waits for more.
        socket.onmessage = () => path === "/api/client" && socket.close();
        socket.onclose = event => resolve(event.code);
    })));
    return Promise.all(ends);
}"""


def test_junk_from_pages_disturbs_no_client(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    process = leader.pid
    leader.call("SET", "key", "value")
    open_at(page, leader, "data/key")
    page.get_by_label("Value", exact=True).get_by_text("value").wait_for()
    with Wire(leader.client) as client:
        assert client.call("INCR", "counter") == 1
        codes = page.evaluate(SEND_JUNK, ["/api/client", "/api/live"])
        assert 1003 in codes
        assert client.call("INCR", "counter") == 2
    leader.call("SET", "key", "still here")
    page.get_by_label("Value", exact=True).get_by_text("still here").wait_for()
    assert leader.pid == process
    assert leader.call("DBSIZE") == 2


def test_other_databases_are_shown_where_they_are_used(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    with Wire(leader.client) as client:
        client.call("SET", "key", "in the first")
        client.call("SELECT", "3")
        client.call("SET", "key", "in another")
        open_at(page, cluster.others(leader)[0], "data/key")
        value = page.get_by_label("Value", exact=True)
        value.get_by_text("in the first").wait_for()
        page.get_by_label("Database").select_option(label="Database 3 (1)")
        page.get_by_role("treeitem", name="key").click()
        value.get_by_text("in another").wait_for()
        client.call("SET", "key", "and changed")
        value.get_by_text("and changed").wait_for()
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("New content of the value").fill("by the page")
        page.get_by_role("button", name="Save").click()
        value.get_by_text("by the page").wait_for()
        assert client.call("GET", "key") == b"by the page"
        assert leader.call("GET", "key") == b"in the first"


def test_a_missing_key_can_be_created_from_the_search(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    open_at(page, leader, "data")
    page.get_by_label("Search for keys").fill("new:key")
    page.get_by_role("button", name="Open new:key").click()
    page.get_by_role("button", name="Create as a string").click()
    page.get_by_label("New content of the value").fill("content")
    page.get_by_role("button", name="Save").click()
    page.get_by_label("Value", exact=True).get_by_text("content").wait_for()
    assert leader.call("GET", "new:key") == b"content"


def test_a_bound_user_sees_only_its_own_databases_and_time(tmp_path: Path, page: Page) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        leader.call("RAFT", "CACHE", "ADD", 0, "own:", 1_000_000)
        leader.call("RAFT", "CACHE", "ADD", 5, "theirs:", 1_000_000)
        with Wire(leader.client) as wire:
            wire.pipeline(
                [("SET", "key", "secret"), ("DEL", "key"), ("SELECT", 5), ("SET", "k", "x" * 2000)]
            )
            wire.pipeline([("SELECT", 3), ("SET", "k", "x" * 5000)])
        for database, size in ((3, 5500), (5, 1024)):
            assert leader.call("RAFT", "DBLIMIT", database, size) == b"OK"
        leader.call("ACL", "SETUSER", "shop", "on", ">pw", "db=0,3", "~*", "+@all", "-@admin")
        leader.call("SET", "key", "mine")
        leader.call("DEL", "key")
        leader.call("ACL", "SETUSER", "default", ">first")

        open_at(page, leader, "cluster")
        log_in(page, "shop", "pw")
        rows = page.get_by_role("table", name="Databases").get_by_role("row")
        rows.filter(has_text=re.compile(r"Database 3.*9\d% full.*5\.\d kB.*5\.5 kB")).wait_for()
        page.get_by_text(re.compile("database 3 has .* of its limit")).wait_for()
        page.get_by_text("prefix own:").wait_for()
        assert not re.search("(?i)database 5|theirs", page.locator("body").inner_text())
        check_every_view(page, ["Cluster"])
        open_at(page, leader, "data/key")
        page.get_by_text("History", exact=True).click()
        page.get_by_role("listitem").filter(has_text="mine").wait_for()
        assert "secret" not in page.get_by_role("main").inner_text()
