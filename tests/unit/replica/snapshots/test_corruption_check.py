"""Nodes exchange hashes, and a node that a quorum outvotes stops."""

from __future__ import annotations

import json
from dataclasses import replace

import msgspec
import pytest

from raftkv.errors import DamagedDataError, ProtocolError
from raftkv.kv.snapshot.writer import FORMAT_VERSION
from raftkv.replica.snapshots.corruption_check import (
    ALARMS_MAX,
    REPORT_MS,
    REPORT_NAME,
    REPORTS_MAX,
    SNAPSHOT_HASHES_MAX,
    CorruptionCheck,
    StateReport,
    Verdict,
    check_not_diverged,
    decode,
)
from raftkv.storage.encryption_keys import KeyRing, make_key
from raftkv.types import Configuration, MemberRole, NodeId
from raftkv.types.peer_frames import PEER_STATE
from tests.support.fakes import FakeObserver
from tests.support.replica.fakes import FakeNetwork, members
from tests.support.storage.crashing_disk import CrashingDisk

MINE, OTHER, THIRD = b"m" * 16, b"o" * 16, b"t" * 16
A, B, C = NodeId("a"), NodeId("b"), NodeId("c")


THREE = members("a", "b", "c")


class Node:
    """The corruption check of node `a`, and the reports that it sends."""

    def __init__(self) -> None:
        self.disk = CrashingDisk()
        self.network = FakeNetwork()
        self.observer = FakeObserver()
        self.corruption_check = CorruptionCheck(
            node_id=A, disk=self.disk, network=self.network, observer=self.observer, now_ms=0
        )

    def sent(self) -> list[tuple[NodeId, StateReport]]:
        sent, self.network.sent = self.network.sent, []
        assert {kind for _, kind, _ in sent} <= {PEER_STATE}
        return [(node, decode(body)) for node, _, body in sent]

    def hears(self, node: NodeId, **fields: object) -> None:
        values = {
            "commit_index": 0,
            "index": 0,
            "state_hash": b"",
            "image_index": 0,
            "image_hash": b"",
            "image_format": FORMAT_VERSION,
            "wants_checkpoint": False,
            "is_answer": False,
            **fields,
        }
        self.corruption_check.received(node, msgspec.msgpack.encode(list(values.values())))


@pytest.fixture
def node() -> Node:
    return Node()


def test_all_peers_get_a_report_once_per_second(node: Node) -> None:
    node.corruption_check.note_applied(5, MINE)
    node.corruption_check.turn(REPORT_MS - 1, 5, THREE)
    assert node.sent() == []
    node.corruption_check.turn(REPORT_MS, 5, THREE)
    report = StateReport(0, 5, MINE, 0, b"", FORMAT_VERSION, False, False)
    assert node.sent() == [(B, report), (C, report)]
    node.corruption_check.turn(REPORT_MS + 1, 5, THREE)
    assert node.sent() == []


def test_a_new_hash_and_a_checkpoint_request_are_sent_at_once(node: Node) -> None:
    node.corruption_check.note_snapshot_hash(5, MINE)
    node.corruption_check.turn(1, 5, THREE)
    assert node.sent()[0][1].image_hash == MINE
    node.corruption_check.ask_for_checkpoint(True)
    node.corruption_check.turn(2, 5, THREE)
    assert node.sent()[0][1].wants_checkpoint
    node.corruption_check.ask_for_checkpoint(True)
    node.corruption_check.turn(3, 5, THREE)
    assert node.sent() == []


def test_node_that_differs_from_a_quorum_writes_a_report_and_stops(node: Node) -> None:
    node.corruption_check.note_applied(5, MINE)
    node.hears(B, index=5, state_hash=OTHER)
    node.corruption_check.turn(1, 5, THREE)
    assert node.observer.names() == ["state_differs"]
    node.hears(C, index=5, state_hash=OTHER)
    with pytest.raises(DamagedDataError, match="after index 5 this node's state differs"):
        node.corruption_check.turn(2, 5, THREE)
    file = node.disk.open(REPORT_NAME)
    report = json.loads(file.read(0, file.size()))
    assert (report["what"], report["index"], report["hash"]) == ("state", 5, MINE.hex())
    assert report["others"] == {"b": OTHER.hex(), "c": OTHER.hex()}
    with pytest.raises(DamagedDataError):
        check_not_diverged(node.disk)


@pytest.mark.parametrize(("theirs", "verdict"), [(MINE, Verdict.AGREED), (OTHER, Verdict.DIFFERS)])
def test_two_data_voters_decide_without_the_witness(node, theirs, verdict):
    mixed = Configuration(
        "", (*THREE.members[:2], replace(THREE.members[2], role=MemberRole.WITNESS))
    )
    node.corruption_check.note_snapshot_hash(5, MINE)
    for peer in (C, B):
        assert node.corruption_check.verdict(5, mixed) is not Verdict.AGREED
        node.hears(peer, image_index=5, image_hash=theirs)
        node.corruption_check.turn(1, 5, mixed)
    assert node.corruption_check.verdict(5, mixed) is verdict


def test_beside_encrypted_data_the_report_has_no_digest_of_it(node: Node) -> None:
    node.disk.keys = KeyRing([make_key(b"k" * 32)])
    node.corruption_check.note_applied(5, MINE)
    node.corruption_check.note_snapshot_hash(5, MINE)
    for peer in (B, C):
        node.hears(peer, index=5, state_hash=OTHER)
    with pytest.raises(DamagedDataError):
        node.corruption_check.turn(2, 5, THREE)
    file = node.disk.open(REPORT_NAME)
    text = file.read(0, file.size()).decode()
    assert MINE.hex() not in text
    assert OTHER.hex() not in text
    # The report still shows which nodes differ.
    report = json.loads(text)
    assert report["others"]["b"] == report["others"]["c"] != report["hash"]
    assert report["recent"] == {"5": report["hash"]}


def test_snapshot_hashes_are_compared_like_state_hashes(node: Node) -> None:
    node.hears(B, image_index=5, image_hash=OTHER)
    node.hears(C, image_index=5, image_hash=OTHER)
    node.corruption_check.turn(1, 9, THREE)
    node.corruption_check.note_snapshot_hash(5, MINE)
    with pytest.raises(DamagedDataError, match="this node's image differs"):
        node.corruption_check.turn(2, 9, THREE)


def test_without_a_quorum_no_node_stops_and_the_alarm_comes_once(node: Node) -> None:
    node.corruption_check.note_snapshot_hash(5, MINE)
    node.hears(B, image_index=5, image_hash=OTHER)
    node.hears(C, image_index=5, image_hash=THIRD)
    for now_ms in (1, 2, 3):
        node.corruption_check.turn(now_ms, 5, THREE)
        node.hears(B, image_index=5, image_hash=OTHER)
    assert node.observer.names() == ["state_differs"] * 2
    assert node.corruption_check.verdict(5, THREE) is Verdict.DIFFERS


def test_learners_have_no_say(node: Node) -> None:
    configuration = members("a", "b", "c", "d", learners="cd")
    node.corruption_check.note_snapshot_hash(5, MINE)
    node.hears(C, image_index=5, image_hash=OTHER)
    node.hears(NodeId("d"), image_index=5, image_hash=OTHER)
    node.corruption_check.turn(1, 5, configuration)
    assert node.corruption_check.verdict(5, configuration) is Verdict.DIFFERS
    node.hears(B, image_index=5, image_hash=MINE)
    assert node.corruption_check.verdict(5, configuration) is Verdict.AGREED


def test_a_verdict_holds_for_what_came_before(node: Node) -> None:
    assert node.corruption_check.verdict(1, THREE) is Verdict.OPEN
    node.corruption_check.note_snapshot_hash(5, MINE)
    assert node.corruption_check.verdict(5, THREE) is Verdict.OPEN
    node.hears(B, image_index=5, image_hash=MINE)
    assert node.corruption_check.verdict(3, THREE) is Verdict.AGREED
    assert node.corruption_check.verdict(6, THREE) is Verdict.OPEN
    # A later agreement resolves a difference that had no quorum, and vice versa.
    node.hears(C, image_index=7, image_hash=OTHER)
    node.corruption_check.note_snapshot_hash(7, MINE)
    assert node.corruption_check.verdict(3, THREE) is Verdict.AGREED
    assert node.corruption_check.verdict(6, THREE) is Verdict.DIFFERS
    node.corruption_check.forget()
    assert node.corruption_check.verdict(3, THREE) is Verdict.OPEN


def test_a_node_alone_agrees_with_itself(node: Node) -> None:
    node.corruption_check.note_snapshot_hash(5, MINE)
    assert node.corruption_check.verdict(5, members("a")) is Verdict.AGREED


def test_snapshot_hashes_of_another_format_are_not_compared(node: Node) -> None:
    node.corruption_check.note_snapshot_hash(5, MINE)
    for other in (B, C):
        node.hears(other, image_index=5, image_hash=OTHER, image_format=FORMAT_VERSION - 1)
    node.corruption_check.turn(1, 5, THREE)
    assert node.observer.names() == []
    assert node.corruption_check.verdict(5, THREE) is Verdict.OPEN


def test_late_peer_gets_the_earlier_snapshot_hash_without_a_reply_loop(node: Node) -> None:
    node.corruption_check.note_snapshot_hash(5, MINE)
    node.corruption_check.note_snapshot_hash(7, OTHER)
    node.hears(B, image_index=5, image_hash=MINE)
    assert node.sent() == [(B, StateReport(0, 0, b"", 5, MINE, FORMAT_VERSION, False, True))]
    node.hears(B, image_index=5, image_hash=MINE, is_answer=True)
    node.hears(B, image_index=7, image_hash=OTHER)
    node.hears(B, image_index=6, image_hash=OTHER)
    assert node.sent() == []


def test_checkpoint_request_is_kept_until_withdrawn_or_fulfilled(node: Node) -> None:
    node.hears(B, wants_checkpoint=True)
    node.hears(C)
    assert node.corruption_check.is_asked_for_checkpoint
    node.hears(B)
    assert not node.corruption_check.is_asked_for_checkpoint
    node.hears(B, wants_checkpoint=True)
    node.corruption_check.checkpoint_reached()
    assert not node.corruption_check.is_asked_for_checkpoint


@pytest.mark.slow
def test_memory_is_bounded(node: Node) -> None:
    for index in range(1, 2 * ALARMS_MAX):
        node.corruption_check.note_snapshot_hash(index, MINE)
        node.hears(B, index=index + 9000, state_hash=OTHER, image_index=index, image_hash=OTHER)
        node.corruption_check.turn(index, index, THREE)
    corruption_check = node.corruption_check
    assert len(corruption_check._snapshot_hashes.own) == SNAPSHOT_HASHES_MAX
    assert len(corruption_check._snapshot_hashes.reports) <= REPORTS_MAX
    assert len(corruption_check._states.reports) <= REPORTS_MAX
    assert len(corruption_check._alarmed) <= ALARMS_MAX


def test_the_commit_index_is_told_and_remembered(node: Node) -> None:
    node.corruption_check.note_applied(5, MINE)
    node.corruption_check.turn(REPORT_MS, 5, THREE, commit_index=8)
    assert {report.commit_index for _, report in node.sent()} == {8}
    assert node.corruption_check.commit_index_of(B) == 0
    node.hears(B, commit_index=7)
    node.hears(B, is_answer=True)
    assert node.corruption_check.commit_index_of(B) == 7
    assert node.corruption_check.commit_index_of(None) == 0


def test_a_whole_report_is_taken(node: Node) -> None:
    node.corruption_check.received(B, b"\x98\x00\x00\xc4\x00\x00\xc4\x00\x01\xc2\xc2")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        b"\x92\x01\xc4\x01x",
        b"\x98\x00\x05\xc4\x00\x00\xc4\x00\x01\xc2\xc2",
        b"\x98\x00\xff\xc4\x00\x00\xc4\x00\x01\xc2\xc2",
        b"\x98\xff\x00\xc4\x00\x00\xc4\x00\x01\xc2\xc2",
        b"\x98\x00\x00\xc4\x01x\x00\xc4\x00\x01\xc2\xc2",
        b"\x98\x00\x00\xc4\x00\x05\xc4\x00\x01\xc2\xc2",
    ],
)
def test_an_invalid_report_is_refused(node: Node, body: bytes) -> None:
    with pytest.raises(ProtocolError):
        node.corruption_check.received(B, body)


def test_a_peer_matches_from_an_equal_hash_until_a_different_one(node: Node) -> None:
    check = node.corruption_check
    check.note_applied(5, MINE)
    node.hears(B, index=5, state_hash=MINE)
    node.hears(C, index=6, state_hash=MINE)
    check.turn(1, 5, THREE)
    assert check.matches == {B: 5}
    check.note_applied(6, MINE)
    node.hears(B, index=6, state_hash=OTHER)
    check.turn(2, 6, THREE)
    assert check.matches == {C: 6}
