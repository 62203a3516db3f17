"""The core of a client's watch: what it asks each node, and what it makes of the answers."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.client.watching import ANSWER_S_MAX, SILENCE_S_MAX, WatchState
from raftkv.errors import CommandError, CompactedError, ConnectFailedError
from tests.support.client.watch_messages import (
    CLUSTER_ID,
    HELLO,
    NODES,
    SLOTS,
    accepted,
    events,
    progress,
    watching,
)


def compacted(oldest: int, reached: int) -> bytes:
    words = b">5\r\n$8\r\nkv-watch\r\n:1\r\n$9\r\ncompacted\r\n:%d\r\n:%d\r\n"
    return words % (oldest, reached)


def connect(core: WatchState[Any], now_s: float = 0.0) -> str:
    """Connect to the node it chooses; return the words of its watch."""
    core.choose()
    core.connected(now_s)
    core.received(CLUSTER_ID, now_s)
    words = core.due(now_s).split(b"\r\n")
    start = len(words) - 1 - words[::-1].index(b"KV")
    return b" ".join(words[start::2]).decode()


def revisions(core: WatchState[Any]) -> list[int]:
    found = []
    while (change := core.take()) is not None:
        found.append(change.revision)
    return found


def test_watch_options_become_kv_watch_arguments() -> None:
    assert connect(watching(key="k", prefix=None)) == "KV WATCH KEY k"
    assert connect(watching(prefix="p:", prev=True)) == "KV WATCH PREFIX p: PREV"
    assert connect(watching(prefix="p", from_revision=7)) == "KV WATCH PREFIX p FROM 7"


@pytest.mark.parametrize(
    "wish",
    [{"key": "k", "prefix": "p"}, {"key": None, "prefix": None}, {"from_revision": 0}],
)
def test_invalid_watch_options_raise_value_error(wish: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"exactly one of|must be at least 1"):
        watching(**wish)


def test_a_watch_resumes_after_its_last_revision() -> None:
    core = watching()
    connect(core)
    core.received(accepted(5), 0.0)
    assert core.is_started
    assert core.revision == 5
    core.received(events(8, b"k") + events(9, b"k")[:-3], 0.0)
    assert revisions(core) == [8]
    core.failed(ConnectionError("gone"), 1.0)
    assert connect(core) == "KV WATCH PREFIX  FROM 9"
    core.received(accepted(8) + events(9, b"k"), 1.0)
    assert revisions(core) == [9]
    core.received(progress(20), 1.0)
    assert core.take() is None
    assert core.revision == 20
    core.failed(ConnectionError("gone"), 2.0)
    assert connect(core) == "KV WATCH PREFIX  FROM 21"


def test_buffered_events_are_not_requested_again_after_a_reconnect() -> None:
    core = watching()
    connect(core)
    core.received(accepted(0) + events(1, b"k") + events(2, b"a", b"b"), 0.0)
    core.failed(ConnectionError("gone"), 1.0)
    assert connect(core) == "KV WATCH PREFIX  FROM 3"
    assert core.revision == 0
    change = core.take()
    assert change is not None
    assert (change.revision, core.revision) == (1, 1)
    change = core.take()
    assert change is not None
    assert [event.key for event in change.events] == [b"a", b"b"]


def test_events_received_byte_by_byte_are_decoded_to_text() -> None:
    core = watching(decode=True)
    connect(core)
    for byte in accepted(0) + events(1, b"k\xff") + progress(2):
        core.received(bytes((byte,)), 0.0)
    change = core.take()
    assert change is not None
    (event,) = change.events
    assert event == ("put", "k\udcff", "string", "v", 0, 1, 2, None)


def test_a_watch_leaves_a_node_that_sends_duplicate_or_malformed_events() -> None:
    for data in (
        events(5, b"k"),
        b"+what\r\n",
        b"hello\r\n",
        events(6, b"k")[:-8] + b"*1\r\n:1\r\n",
    ):
        core = watching()
        connect(core)
        core.received(accepted(5) + data, 0.0)
        assert core.left()
        assert core.take() is None


def test_nodes_are_tried_in_turn_and_more_slowly_with_time() -> None:
    core = watching()
    chosen, pauses = [], []
    for _ in range(6):
        chosen.append(core.choose())
        pauses.append(core.failed(ConnectionRefusedError(), 1.0))
    assert chosen == [*NODES, *NODES]
    assert pauses[:2] == [0.0, 0.0]
    assert 0.0 < pauses[2] < pauses[5]


def test_a_watch_raises_without_a_reachable_node_and_can_resume() -> None:
    core = watching(from_revision=5)
    core.choose()
    core.failed(ConnectionRefusedError(), 9.0)
    with pytest.raises(ConnectFailedError):
        core.failed(ConnectionRefusedError(), 11.0)
    assert connect(core, 12.0) == "KV WATCH PREFIX  FROM 5"
    core.received(accepted(4), 12.0)
    core.failed(ConnectionError(), 21.0)


def test_a_watch_probes_a_silent_node_and_leaves_it_after_a_timeout() -> None:
    core = watching()
    connect(core)
    core.received(accepted(0), 0.0)
    assert core.due(SILENCE_S_MAX - 0.1) == b""
    assert core.due(SILENCE_S_MAX) == b"*2\r\n$4\r\nRAFT\r\n$9\r\nSTALENESS\r\n"
    assert core.due(SILENCE_S_MAX + 0.1) == b""
    core.received(b":3\r\n", SILENCE_S_MAX + 0.2)
    assert not core.left()
    late = SILENCE_S_MAX + 0.2
    assert core.due(late + SILENCE_S_MAX)
    assert core.due(late + SILENCE_S_MAX + ANSWER_S_MAX) == b""
    assert core.left()


@pytest.mark.parametrize("answer", [b":60000\r\n", b"_\r\n", b"-ERR what\r\n"])
def test_a_watch_leaves_a_partitioned_node(answer: bytes) -> None:
    core = watching()
    connect(core)
    core.received(accepted(0), 0.0)
    core.due(SILENCE_S_MAX)
    core.received(answer, SILENCE_S_MAX)
    assert "cut off" in core.left()


def test_a_watch_leaves_a_node_that_never_accepts_it() -> None:
    core = watching()
    connect(core)
    core.due(SILENCE_S_MAX + ANSWER_S_MAX)
    assert core.left()


def test_buffered_events_are_delivered_before_compacted_error() -> None:
    core = watching()
    connect(core)
    core.received(accepted(0) + events(1, b"k") + compacted(9, 1), 0.0)
    assert core.left()
    change = core.take()
    assert change is not None
    for _ in range(2):
        with pytest.raises(CompactedError) as caught:
            core.take()
        assert (caught.value.oldest, caught.value.reached) == (9, 1)


def test_a_refusal_is_raised_and_an_overload_is_not() -> None:
    core = watching(from_revision=3)
    connect(core)
    text = b"-ERR revision 3 is compacted; the oldest available is 7\r\n"
    core.received(HELLO + SLOTS + text, 0.0)
    with pytest.raises(CompactedError) as caught:
        core.check_accepted()
    assert caught.value.oldest == 7
    core = watching()
    connect(core)
    core.received(HELLO + SLOTS + b"-ERR unknown subcommand 'WATCH'. Try KV HELP.\r\n", 0.0)
    with pytest.raises(CommandError, match="unknown"):
        core.check_accepted()
    core = watching()
    connect(core)
    core.received(HELLO + SLOTS + b"-NOTAPPLIED overloaded\r\n", 0.0)
    core.check_accepted()
    assert "overloaded" in core.left()
    assert not core.is_started
