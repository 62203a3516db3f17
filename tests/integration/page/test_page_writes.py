"""A write of the live page applies to what its user saw, keeps deadlines and happens once."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from tests.support.cluster.browser import PHONE, go_to, log_in
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire
from tests.support.cluster.writers import repeating

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page, WebSocketRoute

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT, upgraded=True)

IS_ON_SCREEN = """element => {
    const box = element.getBoundingClientRect();
    return box.top >= 0 && box.bottom <= innerHeight + 1 && box.height > 5;
}"""


@pytest.fixture
def leader(cluster: RealCluster) -> ClusterNode:
    """The leader of a cluster without keys."""
    leader = cluster.wait_for_leader()
    leader.call("FLUSHALL")
    return leader


@pytest.fixture
def other(leader: ClusterNode) -> Iterator[Wire]:
    """Another client."""
    with Wire(leader.client) as wire:
        yield wire


def open_key(page: Page, node: ClusterNode, key: str) -> None:
    page.goto(f"http://{node.admin}/#data/{key}")
    page.get_by_role("heading", name=key, exact=True).wait_for()


def button(place: Page | Locator, name: str) -> Locator:
    return place.get_by_role("button", name=name, exact=True)


def draft(page: Page) -> Locator:
    return page.get_by_role("textbox", name="New content")


def confirm(page: Page, action: str) -> None:
    """Press a button of the dialog, and wait for its success."""
    button(page.get_by_role("dialog"), action).click()
    page.get_by_role("dialog").wait_for(state="detached")


def refuse(page: Page, action: str, reason: str) -> None:
    """Press a button of the dialog, and wait for its refusal."""
    dialog = page.get_by_role("dialog")
    button(dialog, action).click()
    dialog.get_by_text("Failed:").wait_for()
    dialog.get_by_text(reason).wait_for()


def begin_restore(page: Page, text: str) -> None:
    page.get_by_text("History", exact=True).click()
    page.get_by_role("listitem").filter(has_text=text).get_by_role("button").click()


@pytest.mark.long_except("mouse")
@pytest.mark.parametrize("device", ["keyboard", "mouse"])
def test_save_stays_save_when_another_client_writes(
    page: Page, leader: ClusterNode, other: Wire, device: str
) -> None:
    other.call("SET", "key", "first")
    open_key(page, leader, "key")
    button(page, "Edit").click()
    draft(page).fill("mine")
    assert draft(page).evaluate("field => field.offsetWidth") > 400
    page.keyboard.press("Tab")
    button(page, "Save").hover()

    def press() -> None:
        if device == "keyboard":
            page.keyboard.press("Enter")
        else:
            page.mouse.down()
            page.mouse.up()

    other.call("SET", "key", "theirs")
    page.get_by_role("alert").get_by_text("theirs", exact=True).wait_for()
    assert (
        page.locator(":focus").inner_text() == page.locator("button:hover").inner_text() == "Save"
    )
    press()
    page.get_by_text("nothing was written").wait_for()
    assert other.call("GET", "key") == b"theirs"

    # The offer to replace is about the value beside it, and no later one.
    replace = button(page, "Replace theirs with mine")
    replace.focus()
    replace.hover()
    other.call("SET", "key", "newer")
    page.get_by_label("Value", exact=True).get_by_text("newer").wait_for()
    press()
    page.get_by_role("alert").get_by_text("newer").wait_for()
    assert other.call("GET", "key") == b"newer"
    assert page.locator("button:focus").count() == 0
    confirm(page, "Replace theirs with mine")
    assert other.call("GET", "key") == b"mine"


def test_a_list_edit_never_hits_another_element(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("RPUSH", "jobs", "zero", "one", "two", "same", "same", "same")
    open_key(page, leader, "jobs")
    button(page, "Edit: 2").focus()
    other.call("LPOP", "jobs")
    page.get_by_text("5 elements", exact=True).wait_for()
    page.keyboard.press("Enter")
    assert draft(page).input_value() == "two"
    draft(page).fill("mine")
    other.call("LPOP", "jobs")
    draft(page).press("Enter")
    page.get_by_text("nothing was written").wait_for()
    confirm(page, "Save that element")
    assert other.call("LRANGE", "jobs", 0, -1) == [b"mine", b"same", b"same", b"same"]

    page.get_by_role("row", name="0 mine").wait_for()
    button(page, "Remove: 1").click()
    other.call("LPOP", "jobs")
    button(page.get_by_role("dialog"), "Remove").click()
    page.get_by_text("nothing was written").wait_for()
    page.get_by_text("cannot be told from an equal one").wait_for()
    assert other.call("LLEN", "jobs") == 3


def test_an_edit_keeps_the_deadline_of_a_field(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("HSET", "user", "name", "ada", "token", "old")
    other.call("HEXPIRE", "user", 1000, "FIELDS", 1, "token")
    deadlines = other.call("HPEXPIRETIME", "user", "FIELDS", 2, "name", "token")
    open_key(page, leader, "user")
    button(page, "Edit: token").click()
    draft(page).fill("new")
    draft(page).press("Enter")
    draft(page).wait_for(state="detached")
    assert other.call("HPEXPIRETIME", "user", "FIELDS", 2, "name", "token") == deadlines
    page.get_by_role("row", name="token new expires in 16 min").wait_for()

    button(page, "Edit: token").click()
    other.call("HDEL", "user", "token")
    confirm(page, "Recreate with mine")
    assert 900 < other.call("HTTL", "user", "FIELDS", 1, "token")[0] <= 1001


def test_a_restore_keeps_the_deadlines_of_the_key_and_its_fields(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("HSET", "user", "name", "ada", "token", "first")
    other.call("HSETEX", "user", "EX", 500, "FIELDS", 1, "token", "second")
    other.call("EXPIRE", "user", 1000)
    questions = [("PEXPIRETIME", "user"), ("HPEXPIRETIME", "user", "FIELDS", 2, "name", "token")]
    deadlines = other.pipeline(questions)
    open_key(page, leader, "user")
    begin_restore(page, "first")
    confirm(page, "Restore")
    assert other.call("HGET", "user", "token") == b"first"
    assert other.pipeline(questions) == deadlines


def test_a_restore_asks_before_it_drops_a_lease(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("SADD", "members", "first")
    other.call("KV", "SET", "members", "text", "LEASE", other.call("KV", "LEASE", "GRANT", 900_000))
    open_key(page, leader, "members")
    begin_restore(page, "first")
    button(page.get_by_role("dialog"), "Restore").click()
    page.get_by_text("nothing was written").wait_for()
    other.call("APPEND", "members", " unseen")
    refuse(page, "Restore without the lease", "The key has changed")
    confirm(page, "Restore without the lease anyway")
    assert other.call("SMEMBERS", "members") == [b"first"]


def test_a_deleted_session_comes_back_with_its_deadline(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("SET", "session", "ada", "EX", 1000)
    deadline = other.call("PEXPIRETIME", "session")
    other.call("DEL", "session")
    open_key(page, leader, "session")
    begin_restore(page, "ada")
    confirm(page, "Restore")
    assert abs(other.call("PEXPIRETIME", "session") - deadline) < 30_000


def test_recreating_an_expired_key_asks_for_its_ttl(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("SET", "session", "ada", "EX", 1000)
    open_key(page, leader, "session")
    button(page, "Edit").click()
    other.call("PEXPIRE", "session", 1)
    button(page, "Recreate with mine").wait_for()
    page.get_by_role("radio", name="as before").wait_for()
    page.clock.set_system_time(page.evaluate("Date.now() / 1000") + 2000)
    button(page, "Recreate with mine").click()
    page.get_by_text("choose when the key expires").wait_for()
    assert other.call("EXISTS", "session") == 0
    page.get_by_label("TTL of the key").fill("5")
    confirm(page, "Recreate with mine")
    assert 200 < other.call("TTL", "session") <= 300


def test_a_lock_does_not_come_back_for_ever_by_default(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    lease = other.call("KV", "LEASE", "GRANT", 900_000)
    other.call("KV", "SET", "lock", "worker", "LEASE", lease)
    open_key(page, leader, "lock")
    button(page, "Edit").click()
    other.call("KV", "LEASE", "REVOKE", lease)
    refuse(page, "Recreate with mine", "choose when the key expires")
    button(page, "Cancel").click()
    begin_restore(page, "worker")
    refuse(page, "Restore", "choose when the key expires")
    assert other.call("EXISTS", "lock") == 0


def test_never_is_not_set_on_a_key_that_keeps_its_lease(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("KV", "SET", "lock", "worker", "LEASE", other.call("KV", "LEASE", "GRANT", 900_000))
    open_key(page, leader, "lock")
    button(page, "Set TTL").click()
    confirm(page, "Set")
    page.get_by_text("it also has a lease").wait_for()
    button(page, "Set TTL").click()
    page.get_by_role("radio", name="never").check()
    refuse(page, "Set", "would still expire with its lease")
    confirm(page, "Set without the lease")
    assert other.pipeline([("TTL", "lock"), ("KV", "LEASED", "lock")]) == [-1, None]


def test_a_removal_spares_another_entry_with_the_same_id(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("XADD", "log", "1-1", "job", "seen")
    open_key(page, leader, "log")
    button(page, "Remove: 1-1").click()
    other.pipeline([("XADD", "new", "1-1", "job", "unseen"), ("RENAME", "new", "log")])
    refuse(page, "Remove", "Another entry now has this id")
    button(page, "Cancel").click()
    page.get_by_role("row", name="unseen").get_by_role("button", name="Remove").click()
    other.call("XADD", "log", "2-1", "job", "later")
    confirm(page, "Remove")
    assert other.call("XRANGE", "log", "-", "+") == [[b"2-1", [b"job", b"later"]]]


def test_a_removal_asks_again_if_it_would_now_delete_the_key(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("HSET", "user", "name", "ada", "token", "old")
    open_key(page, leader, "user")
    button(page, "Remove: name").click()
    other.call("HDEL", "user", "token")
    refuse(page, "Remove", "It is now the last one")
    confirm(page, "Remove it and the key")
    assert other.call("EXISTS", "user") == 0


def test_list_elements_are_removed_at_maxmemory(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("RPUSH", "jobs", *"xaxbxcx")
    other.call("SET", "padding", "x" * 3_000_000)
    assert other.call("CONFIG", "SET", "maxmemory", "2mb") == b"OK"
    try:
        open_key(page, leader, "jobs")
        button(page, "Remove: 2").click()
        refuse(page, "Remove", "between equal ones")
        button(page, "Cancel").click()
        for place, left in [(6, "xaxbxc"), (3, "xaxxc"), (0, "axxc")]:
            button(page, f"Remove: {place}").click()
            confirm(page, "Remove")
            assert b"".join(other.call("LRANGE", "jobs", 0, -1)) == left.encode()
            page.get_by_text(f"{len(left)} elements", exact=True).wait_for()
    finally:
        other.call("CONFIG", "SET", "maxmemory", 0)


def test_a_user_without_kv_get_deletes_and_is_promised_no_restore(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    assert other.call("ACL", "SETUSER", "support", "on", ">pw", "~*", "+@all", "-kv|get") == b"OK"
    other.call("SET", "ticket", "first")
    other.pipeline([("ACL", "SETUSER", "default", ">first"), ("AUTH", "first")])
    try:
        page.goto(f"http://{leader.admin}/#data/ticket")
        log_in(page, "support", "pw")
        button(page, "Delete").click()
        page.get_by_role("dialog").get_by_text("may not read the history").wait_for()
        confirm(page, "Delete")
        assert other.call("EXISTS", "ticket") == 0
    finally:
        other.call("ACL", "SETUSER", "default", "nopass")


def test_the_history_reaches_across_deletions(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.pipeline([("SET", "key", "oldest"), ("DEL", "key"), ("SET", "unrelated", 1)])
    other.pipeline([("SELECT", 1), ("SET", "key", "elsewhere"), ("DEL", "key"), ("SELECT", 0)])
    other.call("RPUSH", "key", "middle")
    other.call("LPOP", "key")
    other.call("SET", "key", "newest")
    open_key(page, leader, "key")
    begin_restore(page, "oldest")
    assert page.locator(".past pre").all_inner_texts() == ["middle", "oldest"]
    confirm(page, "Restore")
    assert other.call("GET", "key") == b"oldest"

    # Only the flush of many keys clears the history.
    other.call("MSET", *range(4000))
    other.pipeline([("SELECT", 1), ("SET", "key", "kept"), ("SELECT", 0), ("FLUSHDB",)])
    other.call("SET", "key", "flushed")
    page.get_by_label("Value", exact=True).get_by_text("flushed").wait_for()
    page.get_by_role("listitem").filter(has_text="middle").wait_for(state="detached")
    page.locator("details").get_by_text(re.compile("no earlier|does not reach back")).wait_for()


def test_the_history_says_when_it_lacks_a_leader(
    cluster: RealCluster, page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("SET", "key", "first")
    other.call("SET", "key", "second")
    follower, third = cluster.others(leader)
    open_key(page, follower, "key")
    page.get_by_text("Updates live").wait_for()
    leader.pause()
    third.pause()
    page.get_by_text("History", exact=True).click()
    page.get_by_text("The history cannot be read").wait_for()
    assert page.get_by_text("The history has no").count() == 0
    cluster.heal()
    page.get_by_role("listitem").filter(has_text="first").wait_for()


def test_a_deleted_stream_is_restored(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.pipeline([("XADD", "log", f"{number}-1", "n", number, "n", b"\xff") for number in (1, 2)])
    entries = other.call("XRANGE", "log", "-", "+")
    open_key(page, leader, "log")
    button(page, "Delete").click()
    page.get_by_role("dialog").get_by_text("but not its consumer groups").wait_for()
    confirm(page, "Delete")
    page.get_by_text("There is no such key").wait_for()
    begin_restore(page, "2 entries")
    page.get_by_role("radio", name="never").check()
    confirm(page, "Restore")
    assert other.call("XRANGE", "log", "-", "+") == entries


def test_a_huge_list_is_restored(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.call("RPUSH", "list", *range(150_000))
    other.call("DEL", "list")
    open_key(page, leader, "list")
    begin_restore(page, "revision")
    page.get_by_role("radio", name="never").check()
    confirm(page, "Restore")
    assert other.call("LRANGE", "list", 0, -1) == [b"%d" % number for number in range(150_000)]


def test_a_delete_or_restore_says_beforehand_that_it_cannot_be_undone(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("RPUSH", "list", *range(10_000))
    assert other.call("CONFIG", "SET", "history-bytes-max", 100_000) == b"OK"
    try:
        other.call("RPUSH", "list", "last")
        open_key(page, leader, "list")
        button(page, "Delete").click()
        page.get_by_role("dialog").get_by_text("does not fit into the history").wait_for()
        button(page, "Cancel").click()
        other.pipeline([("SET", "text", "small"), ("SET", "text", "x" * 200_000)])
        open_key(page, leader, "text")
        begin_restore(page, "small")
        page.get_by_role("dialog").get_by_text("does not fit into the history").wait_for()
    finally:
        other.call("CONFIG", "SET", "history-bytes-max", 64 << 20)


def test_a_removed_member_is_recreated(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.call("ZADD", "scores", 1, "ann", 2, "bob")
    open_key(page, leader, "scores")
    button(page, "Edit: ann").click()
    draft(page).fill("7")
    other.call("ZREM", "scores", "ann")
    button(page, "Recreate with mine").click()
    draft(page).wait_for(state="detached")
    assert other.call("ZSCORE", "scores", "ann") == b"7"


@pytest.mark.long_except("keyboard")
@pytest.mark.parametrize("device", ["keyboard", "mouse"])
def test_a_double_press_adds_once(
    page: Page, leader: ClusterNode, other: Wire, device: str
) -> None:
    other.call("RPUSH", "jobs", "first")
    open_key(page, leader, "jobs")
    button(page, "Add an element").click()
    page.get_by_role("textbox", name="Value").fill("second")
    leader.pause()
    if device == "mouse":
        button(page, "Add").dblclick()
    else:
        page.keyboard.press("Enter")
        page.keyboard.press("Enter")
    leader.resume()
    page.get_by_role("row", name="1 second").wait_for()
    # This follows the page's writes on their connection.
    other.call("RPUSH", "jobs", "third")
    page.get_by_role("row", name="third").wait_for()
    assert other.call("LRANGE", "jobs", 0, -1) == [b"first", b"second", b"third"]


def test_an_addition_without_a_reply_is_not_repeated(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    def lose_the_reply_to_a_write(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def forward(data: str | bytes) -> None:
            node.send(data)
            if isinstance(data, bytes) and b"RPUSH" in data:
                node.on_message(lambda _: socket.close())

        socket.on_message(forward)

    other.call("RPUSH", "jobs", "first")
    page.route_web_socket("**/api/client", lose_the_reply_to_a_write)
    open_key(page, leader, "jobs")
    button(page, "Add an element").click()
    button(page, "Add").click()
    page.get_by_text("The outcome is unknown").wait_for()
    button(page, "Add").click()
    page.get_by_text("the earlier attempt may have been executed").wait_for()
    page.get_by_text("2 elements", exact=True).wait_for()
    assert other.call("LLEN", "jobs") == 2


def test_a_key_that_never_rests_can_be_extended_and_deleted(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("RPUSH", "busy", "first")
    open_key(page, leader, "busy")
    with repeating(leader.client, "writer", [("LSET", "busy", 0, "again")], 0.002):
        button(page, "Add an element").click()
        page.get_by_role("textbox", name="Value").fill("second")
        button(page, "Add").click()
        page.get_by_role("row", name="1 second").wait_for()
        button(page, "Delete").click()
        button(page, "Delete anyway").wait_for()
        button(page.get_by_role("dialog"), "Delete").click()
        page.get_by_text("nothing was written").wait_for()
        assert other.call("LLEN", "busy") == 2
        confirm(page, "Delete anyway")
        assert other.call("EXISTS", "busy") == 0


def test_a_ttl_is_not_set_on_a_key_that_the_user_has_not_seen(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    other.call("SET", "lock", "mine")
    open_key(page, leader, "lock")
    button(page, "Set TTL").click()
    other.call("SET", "lock", "theirs")
    page.keyboard.press("Enter")
    page.get_by_text("nothing was written").wait_for()
    assert other.call("TTL", "lock") == -1
    confirm(page, "Set anyway")
    assert 500 < other.call("TTL", "lock") <= 600


@pytest.mark.parametrize(
    "text",
    ["\ufeffid,name\r\n1,é\r\n", "\n\ta\u00a0\u2028b\u200d\ufeff  \n\n"],
    ids=["bom", "spaces"],
)
def test_an_edit_changes_only_what_was_typed(
    page: Page, leader: ClusterNode, other: Wire, text: str
) -> None:
    other.call("SET", "text", text.encode())
    open_key(page, leader, "text")
    button(page, "Edit").click()
    draft(page).press("Control+End")
    page.keyboard.type("x")
    page.keyboard.press("Control+Enter")
    draft(page).wait_for(state="detached")
    assert other.call("GET", "text") == f"{text}x".encode()


def test_pasted_lines_stay_lines(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.call("HSET", "user", "address", "none")
    open_key(page, leader, "user")
    button(page, "Edit: address").click()
    draft(page).select_text()
    page.keyboard.insert_text("1 Main Street\nLondon")
    button(page, "Save").click()
    draft(page).wait_for(state="detached")
    assert other.call("HGET", "user", "address") == b"1 Main Street\nLondon"


def test_a_draft_survives_a_change_of_type(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.call("HSET", "key", "field", "first")
    open_key(page, leader, "key")
    button(page, "Edit: field").click()
    draft(page).fill("a long draft")
    other.call("SET", "key", "a string now")
    page.get_by_label("Value", exact=True).get_by_text("a string now").wait_for()
    assert draft(page).count() == 1
    draft(page).press("Enter")
    page.get_by_text("nothing was written").wait_for()
    page.get_by_text("The key now has another type: string").wait_for()
    assert draft(page).input_value() == "a long draft"
    assert other.call("GET", "key") == b"a string now"


def test_results_appear_on_the_screen(page: Page, leader: ClusterNode, other: Wire) -> None:
    other.call("ZADD", "scores", *(word for number in range(50) for word in (number, f"m{number}")))
    page.set_viewport_size({**PHONE, "height": 400})
    open_key(page, leader, "scores")
    button(page, "Remove: m49").click()
    confirm(page, "Remove")
    assert page.get_by_role("status").get_by_text("Removed").evaluate(IS_ON_SCREEN)
    button(page, "Edit: m48").click()
    draft(page).fill("no number")
    draft(page).press("Enter")
    assert page.get_by_text("not a valid float").evaluate(IS_ON_SCREEN)
    page.keyboard.press("Escape")

    go_to(page, "Operate")
    address = "{}:{}".format(*other.socket.getsockname())
    button(page, f"Disconnect: {address}").click()
    confirm(page, "Disconnect")
    assert page.get_by_text(f"{address} was disconnected").evaluate(IS_ON_SCREEN)


def test_a_restricted_user_writes_to_the_database_that_the_dialog_names(
    page: Page, leader: ClusterNode, other: Wire
) -> None:
    rights = ("+@read", "+@connection", "+@raft", "+info", "+kv|txn", "+hset")
    assert other.call("ACL", "SETUSER", "clerk", "on", ">pw", "db=0,3", "~*", *rights) == b"OK"
    other.pipeline(
        [("HSET", "user", "name", "zero"), ("SELECT", 3), ("HSET", "user", "name", "ada")]
    )
    other.pipeline([("ACL", "SETUSER", "default", ">first"), ("AUTH", "first")])
    try:
        page.goto(f"http://{leader.admin}/#data")
        log_in(page, "clerk", "pw")
        page.get_by_label("Database").select_option("3")
        page.get_by_role("treeitem", name="user").click()
        page.get_by_role("row", name="name ada").get_by_role("button", name="Edit").click()
        page.get_by_role("dialog", name="Edit the field name of user in database 3").wait_for()
        draft(page).fill("grace")
        confirm(page, "Save")
        page.get_by_role("row", name="name grace").wait_for()
        button(page, "Delete").click()
        dialog = page.get_by_role("dialog", name="Delete user in database 3?")
        dialog.get_by_text("may not read the history").wait_for()
        button(dialog, "Delete").click()
        dialog.get_by_text(re.compile("Failed: .*no permissions")).wait_for()
        assert other.call("HGET", "user", "name") == b"grace"
    finally:
        other.call("ACL", "SETUSER", "default", "nopass")
    assert other.pipeline([("SELECT", 0), ("HGET", "user", "name")])[1] == b"zero"
