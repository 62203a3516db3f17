"""When a node announces a stall, for how long, and how much of it counts as announced."""

from __future__ import annotations

import pytest

from raftkv.encoding.framing import encode_frame
from raftkv.engine.ready import PeerBusy
from raftkv.errors import ProtocolError
from raftkv.kv.guard import GUARD
from raftkv.replica.runtime.stalls import (
    APPLY_MS_MAX,
    HOLD_MS_MAX,
    OTHER_MS_MAX,
    Stalls,
    decode_busy,
    encode_busy,
)
from raftkv.types.peer_frames import PEER_BUSY, PEER_RAFT
from tests.support.engine.harness import CoreCluster
from tests.support.fakes import FakeClock, FakeObserver
from tests.support.replica.fakes import FakeNetwork
from tests.support.repo import GOLDEN

TIMEOUT_MS = 300
GOLDEN_FILE = GOLDEN / "peer-busy-v5.txt"


class Busy:
    """The stalls of a leader."""

    def __init__(self, command_ms: int = 0) -> None:
        self.clock, self.network, self.observer = FakeClock(5000), FakeNetwork(), FakeObserver()
        core = CoreCluster.led_by_first()["A"].core
        self.stalls = Stalls(core, self.clock, self.network, self.observer, TIMEOUT_MS, command_ms)

    def work(self, duration_ms: int, tick_ms: int = 10) -> None:
        self.stalls.tick()
        for _ in range(duration_ms // tick_ms):
            self.clock.advance(tick_ms)
            self.stalls.tick()

    def holds(self) -> list[int]:
        return [decode_busy("A", body).hold_ms for _, body in self.network.announced]


@pytest.fixture
def busy() -> Busy:
    return Busy()


def test_the_bytes_of_a_frame_never_change() -> None:
    frames = [encode_busy(7, 1500, leads=True), encode_busy(1 << 40, 0, leads=False)]
    lines = GOLDEN_FILE.read_text(encoding="ascii").splitlines()[1:]
    assert [encode_frame(PEER_BUSY, body).hex() for body in frames] == lines


def test_a_frame_may_grow_but_not_ask_for_more_than_the_longest_hold() -> None:
    body = encode_busy(7, (1 << 32) - 1, leads=True)
    assert decode_busy("A", body + b"later") == PeerBusy("A", 7, HOLD_MS_MAX, leads=True)
    with pytest.raises(ProtocolError):
        decode_busy("A", body[:-1])


def test_short_work_and_idle_time_are_not_announced(busy: Busy) -> None:
    for _ in range(5):
        busy.work(10)
        busy.stalls.end()
        busy.clock.advance(1000)
    assert busy.holds() == []
    assert busy.stalls.take_ms() == 0


def test_the_hold_grows_with_the_stall_and_ends_with_it(busy: Busy) -> None:
    busy.work(300)
    assert busy.stalls.take_ms() == 300
    assert busy.holds() == [160, 560, 960, 1360, 1500, 1500, 0]
    assert busy.stalls.take_ms() == 0
    assert busy.network.sent == []
    assert busy.observer.events == []


def test_a_call_without_ticks_is_announced_beforehand(busy: Busy) -> None:
    with busy.stalls.announced():
        assert busy.holds() == [HOLD_MS_MAX]
        busy.clock.advance(900)
    assert busy.holds() == [HOLD_MS_MAX, 0]
    assert busy.stalls.take_ms() == 900


def test_time_in_which_the_peers_have_stopped_waiting_does_not_count(busy: Busy) -> None:
    busy.work(20)
    busy.clock.advance(5000)
    busy.work(100)
    assert busy.stalls.take_ms() == 20 + 160 + TIMEOUT_MS + 100
    assert busy.observer.events == [("busy", {"duration_ms": 5120})]


@pytest.mark.parametrize(("applying", "bound_ms"), [(False, OTHER_MS_MAX), (True, APPLY_MS_MAX)])
def test_past_the_bound_a_node_is_silent(busy: Busy, applying: bool, bound_ms: int) -> None:
    busy.stalls.is_applying = applying
    busy.work(bound_ms + 5000, tick_ms=100)
    assert busy.stalls.take_ms() == bound_ms + HOLD_MS_MAX + TIMEOUT_MS
    assert len(busy.holds()) == bound_ms // 100


@pytest.mark.parametrize("is_applying", [False, True], ids=["dry run", "apply"])
def test_the_bound_outlasts_the_time_limit_of_commands(monkeypatch, is_applying) -> None:
    busy = Busy(command_ms=100_000)
    busy.stalls.is_applying = is_applying
    monkeypatch.setattr(GUARD, "is_active", not is_applying)
    busy.work(150_000, tick_ms=100)
    assert busy.stalls.take_ms() == 150_000


def test_parsing_a_large_value_has_the_bound_of_commands(busy: Busy) -> None:
    busy.stalls.is_parsing = True
    busy.work(APPLY_MS_MAX + 5000, tick_ms=100)
    assert len(busy.holds()) == APPLY_MS_MAX // 100


def test_encoding_the_result_of_a_long_apply_has_its_own_bound(busy: Busy) -> None:
    busy.stalls.is_applying = True
    busy.work(30_000, tick_ms=100)
    busy.stalls.is_applying = False
    busy.work(9000, tick_ms=100)
    assert busy.stalls.take_ms() == 39_000


def test_followers_are_told_once_what_is_being_applied(busy: Busy) -> None:
    busy.work(100)
    busy.stalls.is_applying = True
    busy.work(300)
    assert [sent[:2] for sent in busy.network.sent] == [("B", PEER_RAFT), ("C", PEER_RAFT)]
    assert busy.network.flushes == 1


def test_a_frame_that_fails_is_reported_after_the_command_and_does_not_count(busy: Busy) -> None:
    def fail(_kind: int, _body: bytes) -> None:
        raise MemoryError

    busy.network.announce = fail
    busy.work(500)
    assert busy.observer.events == []
    assert busy.stalls.take_ms() == 0
    assert busy.observer.names() == ["unexpected_error"]


def test_a_stopped_node_announces_nothing(busy: Busy) -> None:
    busy.work(20)
    busy.stalls.close()
    busy.work(500)
    busy.stalls.end()
    assert busy.holds() == [160]


def test_long_commands_here_and_at_the_leader_are_counted_once() -> None:
    busy = Busy()
    core = CoreCluster.led_by_first()["B"].core
    stalls = busy.stalls = Stalls(core, busy.clock, busy.network, busy.observer, TIMEOUT_MS)

    def hear(node: str, hold_ms: int) -> None:
        stalls.note_peer(decode_busy(node, encode_busy(core.term, hold_ms, leads=True)))

    for node, hold_ms in (("A", 800), ("C", HOLD_MS_MAX)):
        for _ in range(3):
            hear(node, hold_ms)
            busy.clock.advance(50)
    busy.work(100)
    stalls.end()
    assert stalls.waited_ms == 0
    hear("A", HOLD_MS_MAX)
    busy.clock.advance(50)
    hear("A", HOLD_MS_MAX)
    busy.work(1000)
    assert stalls.waited_ms == 1050
    stalls.end()
    hear("A", 0)
    busy.clock.advance(500)
    hear("A", 0)
    assert stalls.waited_ms == 1050
