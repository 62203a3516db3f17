"""The live page acts only as the user, in the database and in the transaction that it shows."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.cluster.browser import check_every_view, go_to, headline, log_in
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT, upgraded=True)

# Notes each different text of the key's card, also one that lasts for a single render.
RECORD_CARDS = """() => {
    window.cards = new Set();
    const find = selector => document.querySelector(selector);
    new MutationObserver(() => window.cards.add(
        `${find(".keys select")?.value} ${find(".value")?.textContent}`
    )).observe(document.body, {subtree: true, childList: true, characterData: true});
}"""


@pytest.fixture
def leader(cluster: RealCluster) -> ClusterNode:
    """The leader of a cluster in which three databases have the key `k`."""
    leader = cluster.wait_for_leader()
    leader.call("FLUSHALL")
    for database in (0, 3, 5):
        call_in(leader, database, "SET", "k", f"of {database}")
    return leader


@pytest.fixture
def admin(leader: ClusterNode) -> Iterator[Wire]:
    """A connection that outlasts a password for `default`, and removes it afterwards."""
    with Wire(leader.client) as wire:
        wire.call("ACL", "SETUSER", "root", "on", ">pw", "~*", "&*", "+@all")
        assert wire.call("AUTH", "root", "pw") == b"OK"
        yield wire
        assert wire.call("ACL", "SETUSER", "default", "nopass") == b"OK"
    leader.cluster.wait_until_converged()


def call_in(node: ClusterNode, database: int, *words: str) -> Any:
    with Wire(node.client) as wire:
        return wire.pipeline([("SELECT", database), words])[1]


def open_at(page: Page, node: ClusterNode, place: str) -> None:
    page.goto(f"http://{node.admin}/#{place}")


def enter(page: Page, line: str, answer: str = "") -> None:
    """Send a line of the console, and wait for its answer if one is given."""
    page.get_by_label("Command").fill(line)
    page.get_by_label("Command").press("Enter")
    if answer:
        entry = page.get_by_role("log").locator(".entered:has(> code)").last
        entry.filter(has_text=line).get_by_text(answer).wait_for()


def value(page: Page, text: str) -> Locator:
    return page.get_by_label("Value", exact=True).get_by_text(text)


def prompt(page: Page, text: str) -> Locator:
    return page.get_by_role("region", name="Console").locator("form").get_by_text(text, exact=True)


def offered(page: Page) -> list[str]:
    return page.get_by_label("Database", exact=True).locator("option").all_inner_texts()


def recalled(page: Page) -> set[str]:
    """Return the console's history."""
    lines = set()
    for _ in range(15):
        page.get_by_label("Command").press("ArrowUp")
        lines.add(page.get_by_label("Command").input_value())
    return lines - {""}


def drop_pages(node: ClusterNode) -> None:
    """Close the pages' connections for commands."""
    for line in node.call("CLIENT", "LIST").decode().splitlines():
        if " name=live-page " in line:
            node.call("CLIENT", "KILL", "ID", line.split()[0].removeprefix("id="))


def test_the_console_keeps_no_secret(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "data")
    enter(page, "GET k", "of 0")
    for line in (
        "AUTH ann hunter2",
        "HELLO 3 AUTH ann hunter2",
        'AUTH "hunter2',
        "MIGRATE 127.0.0.1 1 k 0 10 AUTH2 ann hunter2",
    ):
        enter(page, line)
    for line in (
        "ACL SETUSER x on >hunter2",
        "acl setuser x hunter2",
        f"RAFT ON {leader.id} CONFIG SET requirepass hunter2",
    ):
        enter(page, line)
        assert "hunter2" not in page.get_by_role("dialog").inner_text()
        page.get_by_role("dialog").get_by_role("button", name="Send").press("Enter")
        page.get_by_role("dialog").wait_for(state="detached")
        page.get_by_text("waiting for a reply").wait_for(state="detached")
    assert "hunter2" not in page.content()
    assert recalled(page) == {"GET k"}
    assert leader.call("AUTH", "x", "hunter2") == b"OK"


@pytest.mark.parametrize("is_required", [True, False])
def test_logging_out_forgets_everything(
    page: Page, leader: ClusterNode, admin: Wire, is_required: bool
) -> None:
    admin.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all")
    if is_required:
        admin.call("ACL", "SETUSER", "default", ">first")
    open_at(page, leader, "data")
    if not is_required:
        page.get_by_role("button", name="Log in").click()
    log_in(page, "root", "pw")
    page.get_by_label("Database", exact=True).select_option("3")
    page.get_by_role("treeitem", name="k").click()
    page.get_by_label("Search for keys").fill("private")
    enter(page, "MULTI", "OK")
    enter(page, "SET private 1", "QUEUED")
    go_to(page, "Cluster")
    go_to(page, "Data")
    assert recalled(page) == {"MULTI", "SET private 1"}

    page.get_by_role("button", name="Log out root").press("Enter")
    if is_required:
        log_in(page, "ann", "pw")
    page.get_by_text("Enter a command").wait_for()
    assert recalled(page) == set()
    assert "private" not in page.content()
    enter(page, "GET k", "of 0")
    enter(page, "ACL WHOAMI", "ann" if is_required else "default")


@pytest.mark.parametrize("is_required", [True, False])
def test_a_failed_login_logs_nobody_in(
    page: Page, leader: ClusterNode, admin: Wire, is_required: bool
) -> None:
    if is_required:
        admin.call("ACL", "SETUSER", "default", ">first")
    open_at(page, leader, "data")
    if not is_required:
        page.get_by_role("button", name="Log in").click()
    log_in(page, "bob", "wrong")
    assert page.get_by_role("button", name="Log out").count() == 0
    page.get_by_role("alert").get_by_text("password").wait_for()
    assert page.get_by_role("button", name="Log out").count() == 0
    log_in(page, "root", "pw")
    page.get_by_role("button", name="Log out root").wait_for()


def test_a_transaction_that_died_with_its_node_takes_no_more_commands(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    follower = cluster.others(leader)[0]
    open_at(page, follower, "data")
    page.get_by_label("Database", exact=True).select_option("3")
    enter(page, "SELECT 5", "OK")
    enter(page, "MULTI", "OK")
    enter(page, "SET other 1", "QUEUED")
    follower.kill()
    page.get_by_text(f"{follower.id} stopped responding").wait_for()
    enter(page, "DEL k", "Not sent: the transaction was lost")
    enter(page, "EXEC", "Nothing was executed")
    enter(page, "MGET k other", "of 5")
    prompt(page, "db 5>").wait_for()
    assert [call_in(leader, one, "DBSIZE") for one in (0, 3, 5)] == [1, 1, 1]


@pytest.mark.parametrize("start", ["MULTI", pytest.param("WATCH k", marks=pytest.mark.long)])
@pytest.mark.parametrize("loss", ["connection", "view", "database"])
def test_a_lost_transaction_must_be_discarded(
    page: Page, leader: ClusterNode, start: str, loss: str
) -> None:
    open_at(page, leader, "data")
    enter(page, start, "OK")
    if loss == "connection":
        drop_pages(leader)
    elif loss == "view":
        go_to(page, "Cluster")
        go_to(page, "Data")
    else:
        page.get_by_label("Database", exact=True).select_option("3")
    page.get_by_role("log").get_by_text("The transaction was lost").wait_for()
    enter(page, "DEL k", "Not sent")
    enter(page, "DISCARD", "Nothing was executed")
    enter(page, "EXISTS k", "1 integer")


def test_the_console_and_the_keys_are_in_one_database(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "data/k")
    value(page, "of 0").wait_for()
    page.get_by_label("Command").focus()
    page.keyboard.type("SELECT 5\nBLPOP jobs 0\nDEL k\n")
    leader.cluster.wait_until(lambda: leader.info("clients")["blocked_clients"] == "1", "BLPOP")
    page.get_by_role("button", name="Stop").first.press("Enter")
    page.get_by_text("The outcome is unknown").first.wait_for()
    enter(page, "GET k", "of 5")
    assert page.get_by_label("Database", exact=True).input_value() == "5"
    assert page.get_by_label("Value", exact=True).count() == 0

    for line in ("RESET", "SELECT 16", "SELECT five"):
        enter(page, line, "Not sent")
    enter(page, "MULTI", "OK")
    prompt(page, "db 5 (MULTI)>").wait_for()
    enter(page, "SELECT 3", "Not sent")
    enter(page, "GET k", "QUEUED")
    enter(page, "EXEC", "of 5")
    enter(page, "SUBSCRIBE news", "message")
    drop_pages(leader)
    page.get_by_role("log").get_by_text("subscriptions and settings have ended").wait_for()
    enter(page, "GET k", "of 5")
    enter(page, "FLUSHDB")
    page.get_by_role("dialog").get_by_text("every key of database 5").wait_for()
    page.go_back()
    value(page, "of 0").wait_for()
    assert page.get_by_role("dialog").count() == 0
    check_every_view(page, ["Data"])


def test_a_traced_request_stays_in_its_database_when_the_leader_changes(
    cluster: RealCluster, page: Page, leader: ClusterNode
) -> None:
    viewed, successor = cluster.others(leader)
    open_at(page, viewed, "data")
    page.get_by_label("Database", exact=True).select_option("5")
    go_to(page, "Replication")
    card = page.get_by_role("region", name="Follow a request")

    def send(node: ClusterNode, line: str, answer: str) -> None:
        card.get_by_label("Request", exact=True).fill(line)
        card.get_by_role("button", name=f"Send to {node.id}").press("Enter")
        card.get_by_text(answer).wait_for()

    send(leader, "GET k", "of 5")
    send(leader, "SELECT 3", "Not sent")
    card.get_by_label("Database").select_option("3")
    cluster.make_leader(successor)
    send(successor, "GETDEL k", "of 3")


def test_the_address_holds_the_database(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "data/k")
    value(page, "of 0").wait_for()
    page.evaluate(RECORD_CARDS)
    page.get_by_label("Database", exact=True).select_option("3")
    page.get_by_role("treeitem", name="k").press("Enter")
    value(page, "of 3").wait_for()
    page.evaluate("history.go(-2)")
    value(page, "of 0").wait_for()
    page.evaluate("history.go(2)")
    value(page, "of 3").wait_for()
    seen = {text for text in page.evaluate("[...window.cards]") if " of " in text}
    assert seen == {"0 of 0", "3 of 3"}
    page.reload()
    value(page, "of 3").wait_for()


def test_the_selector_follows_the_keys_and_keeps_the_focus(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "data")
    selector = page.get_by_label("Database", exact=True)
    selector.get_by_text("Database 3 (1)").wait_for(state="attached")
    call_in(leader, 3, "MOVE", "k", "2")
    selector.get_by_text("Database 2 (1)").wait_for(state="attached")
    assert "Database 3 (0)" in offered(page)
    selector.focus()
    for database in (1, 2):
        page.keyboard.press("ArrowDown")
        prompt(page, f"db {database}>").wait_for()
    enter(page, "GET k", "of 3")


@pytest.mark.parametrize(
    ("rules", "is_required", "keys"),
    [
        (("db=3",), True, "1 key in total"),
        (("db=3,5", "-info"), True, "1 key in total"),
        (("db=7",), False, "There are no keys"),
    ],
)
def test_a_bound_user_starts_in_its_database_and_is_offered_no_other(
    page: Page, leader: ClusterNode, admin: Wire, *, rules: tuple[str, ...], is_required: bool,
    keys: str,
) -> None:  # fmt: skip
    own = re.findall(r"\d", rules[0])
    admin.call("ACL", "SETUSER", "shop", "reset", "on", ">pw", "~*", "+@all", *rules)
    admin.call("ACL", "LOG", "RESET")
    if is_required:
        admin.call("ACL", "SETUSER", "default", ">first")
    open_at(page, leader, "data")
    if not is_required:
        page.get_by_role("button", name="Log in").click()
    log_in(page, "shop", "pw")
    page.get_by_text(keys).wait_for()
    prompt(page, f"db {own[0]}>").wait_for()
    assert [text.split()[1] for text in offered(page)] == own
    enter(page, "SELECT 0", "Not sent")

    sockets = []
    page.on("websocket", lambda socket: sockets.append(socket.url))
    page.clock.install()
    open_at(page, leader, "data/k?db=4")
    page.get_by_role("alert").get_by_text("may not use database 4").wait_for()
    page.clock.run_for(2000)
    assert len([url for url in sockets if url.endswith("/api/client")]) <= 2
    page.get_by_role("link", name=f"Database {own[0]}").press("Enter")
    page.get_by_text(keys).wait_for()
    assert b"database" not in [entry[3] for entry in admin.call("ACL", "LOG")]


def test_a_search_takes_text_as_text(page: Page, leader: ClusterNode) -> None:
    names = ("App\\Models\\User", "cart[42]", "cart4", "why?", "whys", "order-77", b"raw\xff")
    leader.call("MSET", *(word for name in names for word in (name, "v")))
    open_at(page, leader, "data")
    for search, found in (
        ("App\\Models", "App\\Models\\User"),
        ("art[42]", "cart[42]"),
        ("why?", "why?"),
        ("77 ", "order-77"),
        ("cart[*", "cart[42]"),
        (r'"w\xff"', r'"raw\xff"'),
    ):
        page.get_by_label("Search for keys").fill("nothing")
        page.get_by_text("No key matches").wait_for()
        page.get_by_label("Search for keys").fill(search)
        page.get_by_text("1 key found").wait_for()
        page.get_by_role("treeitem").get_by_text(found, exact=True).wait_for()


def test_names_that_differ_look_different(page: Page, leader: ClusterNode) -> None:
    names = ("a b", "a  b", "a b ", " a b", "a\u00a0b", "\ufeffa b", "a b\u200b", '"a b "')
    leader.call("MSET", *(word for name in names for word in (name, "v")))
    open_at(page, leader, "data")
    page.get_by_text(f"{len(names) + 1} keys in total").wait_for()
    shown = page.get_by_role("treeitem").locator("span").all_inner_texts()
    assert len({" ".join(text.split()) for text in shown}) == len(names) + 1
    assert all(text.isascii() for text in shown)


def test_a_deleted_key_is_opened_by_its_name(page: Page, leader: ClusterNode) -> None:
    leader.call("MSET", "session:4", "precious", "session:42", "other")
    leader.call("DEL", "session:4")
    open_at(page, leader, "data")
    page.get_by_label("Search for keys").fill("session:4")
    page.get_by_text("1 key found").wait_for()
    page.get_by_role("button", name="Open session:4").press("Enter")
    page.get_by_text("History", exact=True).click()
    page.get_by_role("listitem").filter(has_text="precious").wait_for()


def test_another_cluster_at_the_same_address_gets_no_command(tmp_path, page: Page) -> None:
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        open_at(page, node, "data")
        enter(page, "FLUSHALL")
        page.get_by_role("dialog").wait_for()
        node.kill()
        page.get_by_text("No node is responding").wait_for()
        shutil.rmtree(node.data_dir)
        for record in tmp_path.glob("**/raftkv-joined"):
            shutil.rmtree(record)
        cluster.start_upgraded()
        assert node.call("SET", "k", "of another cluster") == b"OK"
        page.get_by_text("Another cluster now answers").wait_for()
        page.get_by_text("It belongs to another cluster").wait_for()
        assert not page.get_by_role("dialog").count()
        assert not page.get_by_text("All is well").count()
        page.reload()
        page.get_by_role("treeitem", name="k").wait_for()


def test_another_cluster_at_the_same_address_gets_no_password(tmp_path, page: Page) -> None:
    sent: list[str] = []
    page.on("websocket", lambda socket: socket.on("framesent", lambda one: sent.append(str(one))))
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        assert node.call("ACL", "SETUSER", "default", ">first-secret") == b"OK"
        open_at(page, node, "cluster")
        log_in(page, "", "first-secret")
        headline(page, "All is well")
        node.kill()
        page.get_by_text("No node is responding").wait_for()
        sent.clear()
        for directory in (node.data_dir, *tmp_path.glob("**/raftkv-joined")):
            shutil.rmtree(directory)
        # The page must not meet the new cluster before that has a password.
        page.context.set_offline(True)
        cluster.start_upgraded()
        assert node.call("ACL", "SETUSER", "default", ">second-secret") == b"OK"
        page.context.set_offline(False)
        page.get_by_text(re.compile("Another cluster now answers|Wrong user")).wait_for()
        assert "first-secret" not in str(sent)
        page.get_by_text("Another cluster now answers").wait_for()


def test_pasted_lines_are_not_joined_into_one_command(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "data")
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    for text, kept in (("DEL tmp\nGET k\n", ""), ("GET k\n", "GET k")):
        page.evaluate("text => navigator.clipboard.writeText(text)", text)
        page.get_by_label("Command").press("Control+V")
        page.get_by_role("log").get_by_text("Not pasted").wait_for()
        assert page.get_by_label("Command").input_value().strip() == kept


def test_the_tree_follows_the_keys_of_its_own_database(page: Page, leader: ClusterNode) -> None:
    leader.call("EVAL", "for i = 1, 6000 do redis.call('SET', i, 1) end", 0)
    open_at(page, leader, "data?db=3")
    page.get_by_text("1 key in total").wait_for()
    assert leader.call("MOVE", "17", 3) == 1
    page.get_by_text("2 keys in total").wait_for()


def test_a_paused_or_full_leader_is_not_called_well(page: Page, leader: ClusterNode) -> None:
    open_at(page, leader, "cluster")
    headline(page, "All is well")
    with Wire(leader.client) as wire:
        assert wire.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
        try:
            headline(page, f"No writes: the clients of the leader {leader.id} are paused")
        finally:
            assert wire.call("CLIENT", "UNPAUSE") == b"OK"
        headline(page, "All is well")
        limit = wire.call("CONFIG", "GET", "maxclients")[1]
        assert wire.call("CONFIG", "SET", "maxclients", 1) == b"OK"
        try:
            page.get_by_text("maxclients is reached").wait_for()
        finally:
            assert wire.call("CONFIG", "SET", "maxclients", limit) == b"OK"
