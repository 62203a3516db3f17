"""Clients that wait for new entries of streams."""

from __future__ import annotations

import pytest

from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node
from tests.support.server.requests import ask, settle, wait

NEW = [[b"s", [[b"2-0", [b"f", b"new"]]]]]


def test_a_reader_gets_what_is_added_after_it_asked() -> None:
    node = Node()
    ask(node, "XADD s 1-0 f old")
    readers = [wait(node, "XREAD BLOCK 0 STREAMS s $"), wait(node, "XREAD BLOCK 0 STREAMS t s 0 1")]
    ask(node, "XADD other 5-0 f v", "XADD s 2-0 f new")
    settle(node)
    assert [reader.replies() for reader in readers] == [[NEW], [NEW]]


def test_available_entries_are_read_without_blocking() -> None:
    node = Node()
    ask(node, "XADD s 2-0 f new", "XGROUP CREATE s g 0")
    assert ask(node, "XREAD BLOCK 0 STREAMS s 0") == [NEW]
    assert ask(node, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >") == [NEW]
    assert ask(node, "XREADGROUP GROUP g c BLOCK 0 STREAMS s 0") == [NEW]
    assert ask(node, "XREAD STREAMS s $", "XREADGROUP GROUP g c STREAMS s >") == [None, None]


def test_groups_and_consumers_may_be_named_like_options() -> None:
    node = Node()
    ask(node, "XADD s 2-0 f new", "XGROUP CREATE s block 0", "XGROUP CREATE s streams 0")
    assert ask(node, "XREADGROUP GROUP block ann STREAMS s >") == [NEW]
    assert ask(node, "XREADGROUP GROUP streams block COUNT 1 BLOCK 0 STREAMS s >") == [NEW]
    reader = wait(node, "XREADGROUP GROUP block block BLOCK 7 BLOCK 0 STREAMS s >")
    ask(node, "XADD s 3-0 f newer")
    settle(node)
    assert reader.replies() == [[[b"s", [[b"3-0", [b"f", b"newer"]]]]]]


def test_an_entry_goes_to_one_consumer_of_a_group() -> None:
    node = Node()
    ask(node, "XGROUP CREATE s g $ MKSTREAM")
    first = wait(node, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >")
    second = wait(node, "XREADGROUP GROUP g b BLOCK 0 STREAMS s >")
    ask(node, "XADD s 2-0 f new")
    settle(node)
    assert first.replies() == [NEW]
    assert second.replies() == []
    ask(node, "XADD s 3-0 f next")
    settle(node)
    assert second.replies() == [[[b"s", [[b"3-0", [b"f", b"next"]]]]]]


def test_a_consumer_is_told_that_its_group_is_gone() -> None:
    node = Node()
    ask(node, "XGROUP CREATE s g $ MKSTREAM")
    reader = wait(node, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >")
    ask(node, "XGROUP DESTROY s g", "XADD s 2-0 f v")
    settle(node)
    (reply,) = reader.replies()
    assert reply.startswith("NOGROUP")


def test_xread_returns_null_on_timeout() -> None:
    node = Node()
    reader = wait(node, "XREAD BLOCK 100 STREAMS s $")
    node.wait(150)
    assert reader.replies() == [None]


def test_a_wait_goes_on_at_the_next_leader_from_where_it_began() -> None:
    cluster = FrontEnds(on_follower="proxy")
    ask(cluster["n1"], "XADD s 1-0 f old")
    reader = wait(cluster["n1"], "XREAD BLOCK 60000 STREAMS s $")
    cluster.lead("n3")
    ask(cluster["n3"], "XADD s 2-0 f new")
    cluster.turn(4)
    cluster["n1"].wait(50)
    cluster.turn(4)
    assert reader.replies() == [NEW]


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize(
    ("lines", "code"),
    [
        (["DEL s"], "NOGROUP"),
        (["FLUSHDB"], "NOGROUP"),
        (["FLUSHALL"], "NOGROUP"),
        (["RENAME s t"], "NOGROUP"),
        (["MOVE s 5"], "NOGROUP"),
        (["SWAPDB 0 3"], "NOGROUP"),
        (["PEXPIRE s 0"], "NOGROUP"),
        (["SET a 1", "SET s 1", "SET b 1"], "WRONGTYPE"),
        (["MULTI", "DEL s", "LPUSH s a", "EXEC"], "WRONGTYPE"),
    ],
)
def test_consumers_are_told_that_their_stream_is_gone(lines, code, database):
    node = Node()
    select = f"SELECT {database}"
    ask(node, select, "XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATE u g $ MKSTREAM")
    requests = (
        "XREADGROUP GROUP g a BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP g b BLOCK 0 STREAMS u s > >",
        "XREAD BLOCK 0 STREAMS s $",
    )
    first, second, plain = clients = [node.client() for _ in requests]
    for client, request in zip(clients, requests, strict=True):
        client.ask(select)
        client.send(request)
    settle(node)
    ask(node, select, *lines)
    assert [one.split()[0] for one in first.replies() + second.replies()] == [code, code]
    assert plain.replies() == []


def test_a_consumer_is_told_that_its_stream_has_expired():
    node = Node()
    ask(node, "XGROUP CREATE s g $ MKSTREAM", "PEXPIRE s 100")
    reader = wait(node, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >")
    node.wait(150)
    ask(node, "SET other 1")
    assert reader.replies()[0].startswith("NOGROUP")


def test_a_flush_of_another_database_ends_no_wait():
    node = Node()
    ask(node, "XGROUP CREATE s g $ MKSTREAM", "SELECT 1", *(f"SET k{n} 1" for n in range(2000)))
    reader = wait(node, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >")
    ask(node, "SELECT 1", "FLUSHDB")
    ask(node, "XADD s 2-0 f new")
    assert reader.replies() == [NEW]


def test_a_group_may_have_the_empty_name():
    node = Node()
    node.client().ask(encode("XGROUP", "CREATE", "s", "", "$", "MKSTREAM"))
    reader = wait(node, encode("XREADGROUP", "GROUP", "", "a", "BLOCK", "0", "STREAMS", "s", ">"))
    ask(node, "XADD s 2-0 f new")
    assert reader.replies() == [NEW]


def node_with_a_pending_entry():
    node = Node()
    node.replica.store.measure_idle_times_with(node.clock.wall_ms)
    ask(node, "XADD s 1-0 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >")
    return node


def pass_time(node, ms):
    node.wait(ms)
    settle(node)


def test_an_entry_goes_to_the_first_waiter_for_which_it_is_idle_enough():
    node = node_with_a_pending_entry()
    plain, patient, first, second = (
        wait(node, f"XREADGROUP GROUP g d BLOCK 0 {option} STREAMS s >")
        for option in ("", "CLAIM 9000", "CLAIM 500", "CLAIM 500")
    )
    for deliveries, reader in enumerate((first, second), 1):
        index = node.replica.store.applied_index
        pass_time(node, 450)
        assert (reader.replies(), node.replica.store.applied_index) == ([], index)
        pass_time(node, 50)
        assert reader.replies() == [[[b"s", [[b"1-0", [b"f", b"v"], 500, deliveries]]]]]
    assert plain.replies() == patient.replies() == []


@pytest.mark.parametrize("line", ["XACK s g 1", "XDEL s 1"])
def test_a_waiter_logs_nothing_for_an_entry_that_is_gone(line):
    node = node_with_a_pending_entry()
    reader = wait(node, "XREADGROUP GROUP g d BLOCK 0 CLAIM 500 STREAMS s >")
    ask(node, line)
    index = node.replica.store.applied_index
    pass_time(node, 1000)
    assert (reader.replies(), node.replica.store.applied_index) == ([], index)


@pytest.mark.parametrize("line", ["XCLAIM s g c 0 1 IDLE 500", "XNACK s g FAIL IDS 1 1"])
def test_a_waiter_gets_an_entry_at_once_that_a_command_makes_claimable(line):
    node = node_with_a_pending_entry()
    reader = wait(node, "XREADGROUP GROUP g d BLOCK 0 CLAIM 500 STREAMS s >")
    ask(node, line)
    [[[_, [entry]]]] = reader.replies()
    assert entry[0] == b"1-0"
