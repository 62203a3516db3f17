"""Levels and sessions of the client: what is sent, to whom, and what is kept of it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from raftkv.client.calls import request_of
from raftkv.client.protocol import encode_request
from raftkv.client.read_levels import ReadOptions, SeenPosition, converse
from raftkv.client.retry_policy import Exchange, ExchangeResult, ExchangeStatus, Pause
from raftkv.client.topology import Route
from raftkv.errors import ConnectionLostError, NotAppliedError, NotLeaderError, OutcomeUnknownError

NODES = ("n1:1", "n2:2", "n3:3")
GET = (b"GET", b"k")
SET = (b"SET", b"k", b"v")


def led_by(leader: str = "n1:1") -> Route:
    route = Route(NODES)
    route.leader = leader
    return route


def words_of(payload: bytes) -> list[str]:
    """The first two words of each request, and a token."""
    lines = payload.split(b"\r\n")
    requests: list[list[str]] = []
    for line in lines:
        if line.startswith(b"*"):
            requests.append([])
        elif line and not line.startswith(b"$"):
            requests[-1].append(line.decode())
    return [" ".join(request) for request in requests]


def play(
    reading: ReadOptions | None,
    route: Route,
    commands: Sequence[tuple[bytes, ...]],
    answers: list[ExchangeResult],
) -> tuple[list[object], list[tuple[str, list[str]]]]:
    """Run a conversation against scripted answers; return replies and what was sent."""
    conversation = converse(
        reading,
        route,
        [request_of(one) for one in commands],
        end_s=10.0,
        reach_s_max=10.0,
        clock=lambda: 0.0,
        rand=lambda: 0.5,
    )
    sent: list[tuple[str, list[str]]] = []
    try:
        effect: Any = next(conversation)
        while True:
            if isinstance(effect, Pause):
                effect = conversation.send(ExchangeResult(ExchangeStatus.COMPLETE))
                continue
            assert isinstance(effect, Exchange)
            sent.append((effect.address, words_of(effect.payload)))
            effect = conversation.send(answers.pop(0))
    except StopIteration as stop:
        return stop.value, sent


def complete(*replies: object) -> ExchangeResult:
    return ExchangeResult(ExchangeStatus.COMPLETE, replies)


def linearizable(*words: str) -> list[str]:
    return ["RAFT READS LINEARIZABLE", *words, "RAFT READS DEFAULT"]


def test_without_a_level_nothing_is_added() -> None:
    replies, sent = play(None, led_by(), [GET], [complete(b"v")])
    assert replies == [b"v"]
    assert sent == [("n1:1", ["GET k"])]


def test_a_leased_read_asks_the_leader_and_leaves_the_connection_as_it_was() -> None:
    replies, sent = play(
        ReadOptions("lease"), led_by("n2:2"), [GET], [complete(b"OK", b"v", b"OK")]
    )
    assert replies == [b"v"]
    assert sent == [("n2:2", ["RAFT READS lease", "GET k", "RAFT READS DEFAULT"])]


def test_weaker_reads_go_round_the_nodes() -> None:
    reading, route = ReadOptions("bounded", bound_ms=50), led_by()
    asked = []
    for _ in range(4):
        _, sent = play(reading, route, [GET], [complete(b"OK", b"v", b"OK")])
        asked.append(sent[0][0])
        assert sent[0][1][0] == "RAFT READS bounded 50"
    assert asked == [*NODES, NODES[0]]


@pytest.mark.parametrize(
    "first",
    [
        complete(b"OK", NotAppliedError("stale 99"), b"OK"),
        complete(NotAppliedError("x"), b"v", b"OK"),
    ],
)
def test_a_refused_stale_read_falls_back_to_the_leader(first: ExchangeResult) -> None:
    second = complete(b"OK", b"v", b"OK")
    replies, sent = play(ReadOptions("stale"), led_by("n3:3"), [GET], [first, second])
    assert replies == [b"v"]
    assert sent[1] == ("n3:3", linearizable("GET k"))


@pytest.mark.parametrize(
    "fate", [ExchangeStatus.UNREACHABLE, ExchangeStatus.LOST, ExchangeStatus.TIMED_OUT]
)
def test_a_stale_read_goes_on_to_a_node_that_answers(fate: ExchangeStatus) -> None:
    reading, route, answer = ReadOptions("stale"), led_by("n3:3"), complete(b"OK", b"v", b"OK")
    failed = ExchangeResult(fate, detail="dead")
    replies, sent = play(reading, route, [GET], [failed, answer])
    assert replies == [b"v"]
    assert [address for address, _ in sent] == ["n1:1", "n2:2"]
    assert sent[0][1] == sent[1][1]
    if fate is not ExchangeStatus.LOST:
        # Later on the one that is down comes last.
        asked = [play(reading, route, [GET], [answer])[1][0][0] for _ in range(4)]
        assert "n1:1" not in asked


def test_when_no_node_answers_a_stale_read_goes_the_ordinary_way() -> None:
    failed = ExchangeResult(ExchangeStatus.UNREACHABLE, detail="dead")
    answers = [failed, failed, failed, complete(b"OK", b"v", b"OK")]
    replies, sent = play(ReadOptions("stale"), led_by("n3:3"), [GET], answers)
    assert replies == [b"v"]
    assert sent[3] == ("n3:3", linearizable("GET k"))


def test_a_linearizable_read_asks_the_leader_whatever_the_level_of_the_nodes() -> None:
    moved = complete(b"OK", NotLeaderError("n2:2"), b"OK")
    replies, sent = play(
        ReadOptions("linearizable"), led_by(), [GET, SET], [
            complete(b"OK", NotLeaderError("n2:2"), NotLeaderError("n2:2"), b"OK"),
            ExchangeResult(ExchangeStatus.LOST, (b"OK", b"v")),
        ],
    )  # fmt: skip
    assert replies[0] == b"v"
    assert isinstance(replies[1], ConnectionLostError)
    assert sent[0] == ("n1:1", linearizable("GET k", "SET k v"))
    assert sent[1][0] == "n2:2"
    replies, sent = play(
        ReadOptions("linearizable"), led_by(), [GET], [moved, complete(b"OK", b"v", b"OK")]
    )
    assert replies == [b"v"]


def test_writes_ignore_the_read_level() -> None:
    _, sent = play(ReadOptions("stale"), led_by(), [SET], [complete(b"OK")])
    assert sent == [("n1:1", ["SET k v"])]


class TestSession:
    def reading(self) -> tuple[ReadOptions, SeenPosition]:
        seen = SeenPosition()
        return ReadOptions("stale", seen=seen), seen

    def test_a_write_brings_a_token_and_the_next_read_waits_for_it(self) -> None:
        reading, seen = self.reading()
        replies, sent = play(reading, led_by(), [SET], [complete(b"OK", b"1/7")])
        assert replies == [b"OK"]
        assert sent == [("n1:1", ["SET k v", "RAFT TOKEN"])]
        replies, sent = play(
            reading, led_by(), [GET], [complete(b"OK", b"OK", b"v", b"1/9", b"OK")]
        )
        assert replies == [b"v"]
        assert sent[0][1] == [
            "RAFT READS stale",
            "RAFT AFTER 1/7",
            "GET k",
            "RAFT TOKEN",
            "RAFT READS DEFAULT",
        ]
        assert seen.token == b"1/9"

    def test_after_a_restore_reads_do_not_wait_for_a_token_of_the_old_cluster(self) -> None:
        reading, seen = self.reading()
        seen.note(b"5/900")
        play(reading, led_by(), [SET], [complete(b"OK", b"2/7")])
        for _ in range(2):
            replies, sent = play(reading, led_by(), [GET], [complete(b"OK", b"v", b"2/7", b"OK")])
            assert replies == [b"v"]
            assert sent[0][1][0] == "RAFT READS LINEARIZABLE"

    def test_a_token_never_goes_back(self) -> None:
        seen = SeenPosition()
        assert seen.note(b"2/10")
        assert seen.note(b"3/9")
        assert seen.token == b"2/10"
        assert not seen.note(b"QUEUED")
        assert not seen.note(None)

    def test_a_write_that_was_redirected_brings_the_token_of_the_leader(self) -> None:
        reading, seen = self.reading()
        moved = NotLeaderError("n2:2")
        replies, sent = play(
            reading, led_by(), [SET], [complete(moved, b"1/3"), complete(b"OK", b"1/7")]
        )
        assert replies == [b"OK"]
        assert sent[1] == ("n2:2", ["SET k v", "RAFT TOKEN"])
        assert seen.token == b"1/7"
        assert not seen.uncertain

    def test_a_read_on_a_lagging_node_falls_back_to_the_leader(self) -> None:
        reading, seen = self.reading()
        seen.note(b"1/7")
        late = NotAppliedError("behind the token")
        replies, sent = play(
            reading,
            led_by("n2:2"),
            [GET],
            [
                complete(b"OK", late, late, b"1/3", b"OK"),
                complete(b"OK", b"v", b"1/8", b"OK"),
            ],
        )
        assert replies == [b"v"]
        assert sent[1] == ("n2:2", linearizable("GET k", "RAFT TOKEN"))
        assert seen.token == b"1/8"

    def test_a_token_of_another_connection_than_the_write_counts_for_nothing(self) -> None:
        reading, seen = self.reading()
        answers = [
            complete(b"OK", NotAppliedError("shutting down")),
            complete(b"1/3"),
        ]
        replies, sent = play(reading, led_by(), [SET], answers)
        assert replies == [b"OK"]
        assert [words for _, words in sent] == [["SET k v", "RAFT TOKEN"], ["RAFT TOKEN"]]
        assert seen.uncertain
        assert seen.token is None
        _, sent = play(reading, led_by(), [GET], [complete(b"OK", b"v", b"1/8", b"OK")])
        assert sent == [("n1:1", linearizable("GET k", "RAFT TOKEN"))]
        assert not seen.uncertain

    def test_an_unknown_outcome_sends_the_next_read_to_the_leader(self) -> None:
        reading, seen = self.reading()
        unknown = OutcomeUnknownError("timeout")
        play(
            reading,
            led_by(),
            [SET],
            [complete(unknown, NotAppliedError("earlier command unknown"))],
        )
        assert seen.uncertain


@pytest.mark.parametrize(
    ("level", "bound_ms"), [("often", None), ("bounded", None), ("stale", 5), ("bounded", 0)]
)
def test_levels_that_do_not_exist_are_refused(level: Any, bound_ms: int | None) -> None:
    with pytest.raises(ValueError, match=r"lease|bound"):
        ReadOptions(level, bound_ms=bound_ms)


def test_requests_are_sent_as_they_are() -> None:
    assert words_of(encode_request(GET) + encode_request(SET)) == ["GET k", "SET k v"]
