"""The queue of replies by itself: what any writer that takes its place has to do."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Config
from raftkv.resp.encoder import BULKY_ELEMENTS, SLICE_ELEMENTS, encode
from raftkv.seams import DISK_FULL, LEADERSHIP_LOST, NO_LEADER, NOT_LEADER
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.runs import Run, SlicedRun
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.types import PairList, Pairs, Table
from tests.support.fakes import FakeClock
from tests.support.server.fake_replica import config_for, members

MEMBERS = members([7001])
CONFIG: Config = config_for(MEMBERS[0], MEMBERS)


class FakeAsker:
    """A pipeline that only counts what is finished."""

    def __init__(self) -> None:
        self.settings = ConnectionSettings(CONFIG)
        self.clock = FakeClock(now=1_000_000)
        self.waiting_since_ms = 0
        self.quitting = False
        self.finished = 0

    def run_finished(self, run: Run) -> None:
        self.finished += 1

    def count_errors(self, requests, results):
        """Keep no statistics."""

    def is_write(self, request: list[bytes]) -> bool:
        return False

    def quit(self) -> None:
        self.quitting = True

    def mark_unknown(self) -> None:
        pass

    def refuse_rest(self, refusal: bytes) -> None:
        pass


def expect(replies: ReplyQueue, count: int, kind: type[Run] = Run) -> Run:
    """Let a run of so many requests wait for its answers."""
    run = kind(FakeAsker(), [[b"GET", b"%d" % number] for number in range(count)], 0, count)
    replies.expect(run)
    return run


def test_replies_leave_in_the_order_of_the_requests() -> None:
    replies = ReplyQueue(100)
    replies.add(b"+1\r\n")
    first, second = expect(replies, 1), expect(replies, 2)
    replies.add(b"+5\r\n")
    second.resolve([b"3", b"4"])
    assert replies.take() == [b"+1\r\n"]
    assert replies.unanswered == 4
    first.resolve([b"2"])
    assert b"".join(replies.take()) == b"$1\r\n2\r\n$1\r\n3\r\n$1\r\n4\r\n+5\r\n"
    assert not replies.queue
    assert replies.unanswered == replies.waiting_bytes == 0


def test_large_replies_are_taken_in_pieces() -> None:
    replies = ReplyQueue(100)
    expect(replies, 5).resolve([b"v" * 600_000] * 5)
    pieces = [b"".join(replies.take())]
    while replies.goes_on:
        pieces.append(b"".join(replies.take()))
    assert len(pieces) == 3
    assert b"".join(pieces) == b"$600000\r\n%b\r\n" % (b"v" * 600_000) * 5


def test_a_message_never_divides_a_reply() -> None:
    replies = ReplyQueue(100)
    run = expect(replies, 1, SlicedRun)
    run.resolve([[b"k"] * (SLICE_ELEMENTS + 1)])
    data = b"".join(replies.take())
    replies.add_message([b"message"])
    assert replies.is_amid_reply
    assert replies.take_messages() == []
    while replies.queue:
        data += b"".join(replies.take())
    assert data == b"*%d\r\n" % (SLICE_ELEMENTS + 1) + b"$1\r\nk\r\n" * (SLICE_ELEMENTS + 1)
    assert replies.take_messages() == [b"message"]


def test_every_request_of_a_failed_run_is_told_why() -> None:
    replies = ReplyQueue(100)
    for failure in (DISK_FULL, NO_LEADER, LEADERSHIP_LOST):
        expect(replies, 2).fail(failure)
    assert b"".join(replies.take()) == (
        b"-NOTAPPLIED disk full\r\n" * 2
        + b"-CLUSTERDOWN no leader elected\r\n" * 2
        + b"-UNKNOWN leadership lost\r\n" * 2
    )


def test_runs_refused_by_a_former_leader_are_returned_for_rerouting() -> None:
    replies = ReplyQueue(100)
    first, second = expect(replies, 2), expect(replies, 1)
    first.fail(NOT_LEADER)
    assert replies.take() == []
    assert replies.returned is None
    second.fail(NOT_LEADER)
    assert replies.take() == []
    assert replies.returned == (first, [*first.requests, *second.requests])
    assert not replies.queue


def test_a_refused_run_is_not_rerouted_once_a_later_one_has_succeeded() -> None:
    replies = ReplyQueue(100)
    first, second = expect(replies, 1), expect(replies, 1)
    first.fail(NOT_LEADER)
    second.resolve([b"2"])
    assert b"".join(replies.take()) == b"-NOTAPPLIED not leader\r\n$1\r\n2\r\n"
    assert replies.returned is None


def taken_in_pieces(replies):
    pieces = []
    while replies.queue:
        pieces.append(replies.take())
        assert replies.goes_on or replies.has_paused or not replies.queue
    assert replies.unanswered == 0
    return pieces


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", [list, Pairs, PairList, Table])
def test_a_bulky_reply_is_encoded_in_slices_between_its_neighbors(kind, protocol):
    bulky = kind([b"key", kind(range(3 * BULKY_ELEMENTS)), 1.5, [None]])
    replies, results = ReplyQueue(100), [b"before", bulky, "after"]
    run = expect(replies, 3)
    run.protocol = protocol
    run.resolve(results)
    assert replies.results_bytes() > 16 * BULKY_ELEMENTS
    pieces = taken_in_pieces(replies)
    assert max(map(len, pieces)) < 2 * BULKY_ELEMENTS
    assert b"".join(map(b"".join, pieces)) == b"".join(encode(one, protocol) for one in results)


def test_a_pipeline_of_collections_pauses_for_other_clients():
    replies = ReplyQueue(100)
    expect(replies, 50).resolve([[b"x" * 50] * 1000] * 50)
    replies.take()
    assert (replies.has_paused, replies.goes_on) == (True, False)
