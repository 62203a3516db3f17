"""Whose answers confirm a read, whom the gateway asks, and the bytes of both."""

import ast

import pytest
from msgspec.structs import replace

from raftkv.errors import ProtocolError
from raftkv.gateway.resume.read_quorum import (
    Overload,
    Respondent,
    choose_followers,
    latest_confirmed,
)
from raftkv.resp import gateway_frames as frames
from raftkv.resp import term_messages
from raftkv.resp.multiplexer import Multiplexer
from raftkv.types.term_report import TermReport
from tests.support.repo import GOLDEN


def leader_of(size):
    return TermReport("c", 5, "n1", "d1", tuple((f"n{n}", f"d{n}") for n in range(1, size + 1)))


def follower(number, **changes):
    return replace(TermReport("c", 5, f"n{number}", f"d{number}"), **changes)


def answered(report, question=9, response_s=0.001):
    one = Respondent(lambda _: None)
    one.begin_timing(question, 0.0)
    one.take_answer(question, report, response_s)
    return one


@pytest.mark.parametrize(("size", "needed"), [(2, 1), (3, 1), (4, 2), (5, 2), (7, 3)])
def test_the_leader_and_its_followers_must_form_a_quorum(size, needed):
    followers = [answered(follower(n), question=20 - n) for n in range(2, size + 1)]
    assert latest_confirmed(leader_of(size), followers[: needed - 1]) == 0
    assert latest_confirmed(leader_of(size), followers) == 19 - needed


@pytest.mark.parametrize(
    "report",
    [
        follower(2, term=6),
        follower(2, term=0),
        follower(2, cluster_id="other"),
        follower(2, disk_id="new"),
        follower(2, disk_id="d3"),
        follower(4),
        follower(1),
        replace(leader_of(3), term=6),
        replace(leader_of(3), term=0),
    ],
)
def test_no_other_term_cluster_disk_or_node_confirms(report):
    assert latest_confirmed(leader_of(3), [answered(report)]) == 0


def test_a_node_behind_two_addresses_counts_once():
    twice = [answered(follower(2)), answered(follower(2))]
    assert latest_confirmed(leader_of(5), twice) == 0
    assert choose_followers([answered(leader_of(5)), *twice]) == []


def test_a_leader_that_is_no_voter_does_not_count_itself():
    served = replace(leader_of(3), node_id="n9", disk_id="d9")
    assert latest_confirmed(served, [answered(follower(2))]) == 0
    assert latest_confirmed(served, [answered(follower(2)), answered(follower(3))]) == 9


def test_a_round_of_the_leader_confirms_by_itself():
    assert latest_confirmed(leader_of(5), [answered(leader_of(5))]) == 9


def test_the_quickest_followers_are_asked_unless_a_round_is_faster():
    times = {2: 0.030, 3: 0.001, 4: 0.002, 5: 0.003}
    followers = [answered(follower(n), response_s=took_s) for n, took_s in times.items()]
    chosen = choose_followers([answered(leader_of(5), response_s=0.004), *followers])
    assert [one.report.node_id for one in chosen] == ["n3", "n4"]
    assert choose_followers([answered(leader_of(5), response_s=0.001), *followers]) == []


@pytest.mark.parametrize(
    ("passes", "round_trip_s", "is_overloaded"),
    [
        ([(100, 0.003), (2, 0.0001)], 0.001, True),
        ([(100, 0.003), (2, 0.0001)], 0.050, False),
        ([(1, 0.050), (1, 0.00005)], 0.0001, False),
    ],
)
def test_confirming_ends_if_most_reads_wait_for_the_processor(passes, round_trip_s, is_overloaded):
    overload = Overload()
    assert any(overload.ends_with(*one, round_trip_s) for one in passes * 500) == is_overloaded


def test_the_frames_keep_their_format():
    gateway, node = Multiplexer(is_gateway=True), Multiplexer(is_gateway=False)
    gateway.send_message(term_messages.encode_question(300))
    node.send_message(term_messages.encode_answer(300, follower(2)))
    report = term_messages.encode_report(leader_of(3))
    golden = ast.literal_eval((GOLDEN / "gateway-reads-v9.txt").read_text())
    assert golden == {
        "question": gateway.take_output([]),
        "answer": node.take_output([]),
        "reads": frames.encode_batch(frames.READS, 1, 17, 1, 0, b"GET k\r\n"),
        "unconfirmed": frames.encode_frame(frames.UNCONFIRMED, 0, report),
    }
    for byte in golden["answer"]:
        assert gateway.receive(bytes([byte])) == []
    assert [*map(term_messages.decode_answer, gateway.messages)] == [(300, follower(2))]


@pytest.mark.parametrize("body", [b"\xc1", b"\x92\x01\x94\xa1\xff\x01\xa0\xa0", b"\x90"])
@pytest.mark.parametrize("name", ["question", "answer", "report"])
def test_a_malformed_message_is_a_protocol_error(name, body):
    with pytest.raises(ProtocolError):
        getattr(term_messages, f"decode_{name}")(body)
